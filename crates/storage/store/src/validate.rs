//! Transaction validation shared by all drivers.

use crate::{Error, KeyRange, Op, Txn};
use bytes::Bytes;
use std::collections::BTreeSet;

/// A driver's size limits.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum combined size of a key and its value.
    pub entry_bytes: usize,
    /// Maximum total size of a transaction's keys and values.
    pub txn_bytes: usize,
}

/// Checks a transaction and returns its size in bytes.
///
/// # Errors
/// [`Error::Invalid`] if it is malformed, or [`Error::TooLarge`] if it exceeds `limits`.
pub fn validate(txn: &Txn, limits: Limits) -> Result<usize, Error> {
    let mut total_bytes = 0;
    let mut keys: BTreeSet<&Bytes> = BTreeSet::new();
    let mut ranges: Vec<&KeyRange> = Vec::new();
    for (key, _) in &txn.conditions {
        total_bytes += check_key(key, limits)?;
    }
    for op in &txn.ops {
        let key = match op {
            Op::Put { key, value } => {
                let bytes = key.len() + value.len();
                if bytes > limits.entry_bytes {
                    return Err(Error::TooLarge { bytes, limit: limits.entry_bytes });
                }
                total_bytes += value.len();
                key
            }
            Op::Delete { key } => key,
            Op::DeleteRange { range } => {
                total_bytes += range.start.len() + range.end.as_ref().map_or(0, Bytes::len);
                if !range.is_empty() {
                    ranges.push(range);
                }
                continue;
            }
        };
        total_bytes += check_key(key, limits)?;
        if !keys.insert(key) {
            return Err(changed_twice(key));
        }
    }
    check_ranges(&keys, ranges)?;
    if total_bytes > limits.txn_bytes {
        return Err(Error::TooLarge { bytes: total_bytes, limit: limits.txn_bytes });
    }
    Ok(total_bytes)
}

fn check_key(key: &Bytes, limits: Limits) -> Result<usize, Error> {
    if key.is_empty() {
        return Err(Error::Invalid("a key is empty".into()));
    }
    if key.len() > limits.entry_bytes {
        return Err(Error::TooLarge { bytes: key.len(), limit: limits.entry_bytes });
    }
    Ok(key.len())
}

/// Deleted ranges must not touch a changed key or each other.
fn check_ranges(keys: &BTreeSet<&Bytes>, mut ranges: Vec<&KeyRange>) -> Result<(), Error> {
    ranges.sort_by(|a, b| a.start.cmp(&b.start));
    for pair in ranges.windows(2) {
        if pair[0].end.as_ref().is_none_or(|end| *end > pair[1].start) {
            return Err(changed_twice(&pair[1].start));
        }
    }
    for range in ranges {
        if let Some(key) = keys.range::<Bytes, _>(&range.start..).next()
            && range.contains(key)
        {
            return Err(changed_twice(key));
        }
    }
    Ok(())
}

fn changed_twice(key: &Bytes) -> Error {
    Error::Invalid(format!("key {} is changed by two operations", key.escape_ascii()))
}
