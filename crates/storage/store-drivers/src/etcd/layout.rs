//! Maps the store's keys and revisions to etcd's.
//!
//! | etcd key | Value |
//! | --- | --- |
//! | `/<prefix>/format` | The *marker*: the format version and the store's first revision, such as `1 0` |
//! | `/<prefix>/data/<key>` | The value of `<key>`, unchanged |
//!
//! etcd's revision cannot be set, so the two differ by a constant: the store's first revision corresponds to the etcd
//! revision at which the marker was written. A new store thus starts at zero, and a migrated one above its source.

use super::messages::KeyValue;
use crate::backend::{FORMAT, unknown_format};
use bytes::Bytes;
use store::{Entry, Error, KeyRange, Revision};

pub(super) struct Layout {
    pub(super) marker_key: Vec<u8>,
    data_prefix: Vec<u8>,
    pub(super) first_revision: Revision,
    /// The etcd revision that corresponds to `first_revision`.
    marker_revision: i64,
}

pub(super) fn marker_key(prefix: &str) -> Vec<u8> {
    format!("/{prefix}/format").into()
}

pub(super) fn encode_marker(first_revision: Revision) -> Vec<u8> {
    format!("{FORMAT} {first_revision}").into()
}

impl Layout {
    pub(super) fn new(prefix: &str, marker: &[u8], marker_revision: i64) -> Result<Self, Error> {
        let marker = String::from_utf8_lossy(marker);
        let mut fields = marker.split(' ').map(|field| field.parse::<u64>().ok());
        let first_revision = match (fields.next().flatten(), fields.next().flatten()) {
            (Some(format), _) if format != u64::from(FORMAT) => return Err(unknown_format(format)),
            (Some(_), Some(revision)) => Revision(revision),
            _ => {
                return Err(Error::Failed(format!(
                    "another program uses the key /{prefix}/format; choose another prefix"
                )));
            }
        };
        let data_prefix = format!("/{prefix}/data/").into();
        Ok(Self { marker_key: marker_key(prefix), data_prefix, first_revision, marker_revision })
    }

    pub(super) fn key(&self, key: &[u8]) -> Vec<u8> {
        [&self.data_prefix, key].concat()
    }

    /// Returns the start and the exclusive end of `range` in etcd.
    pub(super) fn range(&self, range: &KeyRange) -> (Vec<u8>, Vec<u8>) {
        let end = match &range.end {
            Some(end) => self.key(end.max(&range.start)),
            // `0` is the byte after `/`.
            None => [&self.data_prefix[..self.data_prefix.len() - 1], b"0"].concat(),
        };
        (self.key(&range.start), end)
    }

    /// Converts a key-value pair, or returns `None` if it is not part of the store's data.
    pub(super) fn entry(&self, found: &KeyValue) -> Option<Entry> {
        Some(Entry {
            key: Bytes::copy_from_slice(found.key.strip_prefix(&self.data_prefix[..])?),
            value: Bytes::copy_from_slice(&found.value),
            created: self.revision(found.create_revision),
            modified: self.revision(found.mod_revision),
        })
    }

    pub(super) fn revision(&self, etcd_revision: i64) -> Revision {
        Revision(self.first_revision.0.saturating_add_signed(etcd_revision - self.marker_revision))
    }

    /// Converts a revision. One that precedes the store becomes -1, at which no key was modified.
    pub(super) fn etcd_revision(&self, revision: Revision) -> i64 {
        let distance = revision.0.checked_sub(self.first_revision.0);
        distance.map_or(-1, |distance| self.marker_revision.saturating_add_unsigned(distance))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revisions_are_offset_by_the_marker() {
        let layout = Layout::new("p", &encode_marker(Revision(100)), 7).unwrap();
        assert_eq!([7, 9].map(|revision| layout.revision(revision).0), [100, 102]);
        assert_eq!(
            [99, 100, 102, u64::MAX].map(|revision| layout.etcd_revision(Revision(revision))),
            [-1, 7, 9, i64::MAX]
        );
    }

    #[test]
    fn other_markers_are_rejected() {
        for (marker, expected) in [("2 0 more", "has format 2"), ("{}", "another program"), ("1", "another program")] {
            let error = Layout::new("p", marker.as_bytes(), 1).err().unwrap().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
