//! The store keys of this crate, and the encoding of their values.

use crate::Error;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use store::keys::KeyKind;
use store::{Condition, Entry, Op};

/// The prefix of the table, the heartbeats and the fence keys, which one range read returns together.
pub(crate) const LEASES_PREFIX: &str = KeyKind::ReplicaLease.prefix();
pub(crate) const TABLE: Bytes = Bytes::from_static(KeyKind::ShardTable.prefix().as_bytes());
pub(crate) const MACHINES_PREFIX: &str = KeyKind::MachineHost.prefix();

/// The value is the set of shards that have VMs on the replica's host.
pub(crate) fn heartbeat(replica: &str) -> Bytes {
    format!("{LEASES_PREFIX}heartbeats/{replica}").into()
}

/// Only the revision of this key matters.
pub(crate) fn fence(replica: &str) -> Bytes {
    format!("{LEASES_PREFIX}fences/{replica}").into()
}

/// The value names the replica that runs the VM.
pub(crate) fn machine(id: &str) -> Bytes {
    format!("{MACHINES_PREFIX}{id}").into()
}

/// A key that asks a replica to destroy one of its VMs. With an empty `id`, this is the prefix of all such keys.
pub(crate) fn release_request(replica: &str, id: &str) -> Bytes {
    KeyKind::ReleaseRequest.key(&format!("{replica}/{id}")).into()
}

pub(crate) fn put(key: Bytes, value: &impl Serialize) -> Op {
    Op::Put { key, value: serde_json::to_vec(value).expect("the records have only string keys").into() }
}

pub(crate) fn decode<T: DeserializeOwned>(entry: &Entry) -> Result<T, Error> {
    serde_json::from_slice(&entry.value)
        .map_err(|error| Error::Format { key: entry.key.escape_ascii().to_string(), reason: error.to_string() })
}

/// The condition that a key is still as it was read.
pub(crate) fn unchanged(entry: Option<&Entry>) -> Condition {
    entry.map_or(Condition::Absent, |entry| Condition::ModifiedAt(entry.modified))
}
