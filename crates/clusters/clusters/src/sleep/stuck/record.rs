//! Stores the stuck objects of a sleep at the end of its fingerprint, where they survive restarts and hibernation.

use api::Cluster;
use std::collections::HashMap;

/// Limits the size of the Cluster's status.
pub(super) const MAX_ENTRIES: usize = 100;
/// Precedes each entry.
const SEPARATOR: char = '~';

/// The version of each object's wait, by the checksum of its UID.
pub(super) struct Record(HashMap<u32, u32>);

impl Record {
    pub(super) fn read(cluster: &Cluster) -> Self {
        let fingerprint = cluster.status.sleep.as_ref().map_or("", |sleep| sleep.fingerprint.as_str());
        Self(fingerprint.split(SEPARATOR).skip(1).filter_map(parse_entry).collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn version_of(&self, uid: &str) -> Option<u32> {
        self.0.get(&crc32fast::hash(uid.as_bytes())).copied()
    }
}

fn parse_entry(entry: &str) -> Option<(u32, u32)> {
    let (id, version) = entry.split_once(':')?;
    Some((u32::from_str_radix(id, 16).ok()?, u32::from_str_radix(version, 16).ok()?))
}

/// Appends UIDs and versions to the fingerprint, if the cluster has one.
pub(super) fn write<'a>(cluster: &mut Cluster, entries: impl Iterator<Item = (&'a str, u32)>) {
    let Some(sleep) = &mut cluster.status.sleep else { return };
    for (uid, version) in entries.take(MAX_ENTRIES) {
        sleep.fingerprint.push_str(&format!("{SEPARATOR}{:x}:{version:x}", crc32fast::hash(uid.as_bytes())));
    }
}

/// Restores the fingerprint that a decision compares.
pub(crate) fn remove(cluster: &mut Cluster) {
    if let Some(sleep) = &mut cluster.status.sleep
        && let Some(start) = sleep.fingerprint.find(SEPARATOR)
    {
        sleep.fingerprint.truncate(start);
    }
}
