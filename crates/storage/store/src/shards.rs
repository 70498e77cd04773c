//! Assigns the keys of API objects to 64 *shards*, so that a process can watch only the clusters that it owns.
//!
//! A key `r/<group>/<resource>/<cluster>/...` has the shard of its *tenant*: the account ID that ends the cluster's name,
//! or else the whole name. All other keys are *shared*, as are those of the cluster `root` and of an invalid name.
//!
//! The PostgreSQL driver computes the same function in SQL, and the crate `replicas` assigns clusters by it. Tests in
//! both compare the results.

use crate::{KeyRange, WatchItem, WatchStream};
use futures_util::TryStreamExt as _;

/// The prefix of all keys that have a shard.
pub const PREFIX: &str = "r/";
/// The longest cluster name whose keys have a shard.
pub const MAX_CLUSTER_BYTES: usize = 64;
const SHARD_COUNT: u8 = 64;
const CLUSTER_SEGMENT: usize = 3;
const ACCOUNT_ID_DIGITS: usize = 16;

/// A set of shards. Bit `n` stands for shard `n`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardMask(pub u64);

impl ShardMask {
    /// All shards.
    pub const ALL: Self = Self(u64::MAX);

    /// The shards in ascending order.
    pub fn iter(self) -> impl Iterator<Item = u8> {
        (0..SHARD_COUNT).filter(move |shard| self.contains(*shard))
    }

    /// Whether `key` is shared or belongs to one of the shards.
    pub fn selects(self, key: &[u8]) -> bool {
        of_key(key).is_none_or(|shard| self.contains(shard))
    }

    /// Removes the changes of other shards from a watch.
    pub fn filter(self, watch: WatchStream) -> WatchStream {
        if self == Self::ALL {
            return watch;
        }
        Box::pin(watch.try_filter_map(move |item| std::future::ready(Ok(self.filter_item(item)))))
    }

    fn filter_item(self, mut item: WatchItem) -> Option<WatchItem> {
        if let WatchItem::Changes { changes, .. } = &mut item {
            changes.retain(|change| self.selects(change.key()));
            if changes.is_empty() {
                return None;
            }
        }
        Some(item)
    }

    fn contains(self, shard: u8) -> bool {
        self.0 & (1 << shard) != 0
    }
}

/// The shard of a tenant: the low six bits of its CRC-32.
pub fn of_tenant(tenant: &[u8]) -> u8 {
    (crc32fast::hash(tenant) % u32::from(SHARD_COUNT)) as u8
}

/// The shard of a key, or `None` if the key is shared.
pub fn of_key(key: &[u8]) -> Option<u8> {
    if !key.starts_with(PREFIX.as_bytes()) {
        return None;
    }
    let cluster = key.split(|byte| *byte == b'/').nth(CLUSTER_SEGMENT)?;
    // PostgreSQL would escape any other byte when it converts the key to text.
    let is_plain_text = cluster.iter().all(|byte| byte.is_ascii() && !matches!(byte, 0 | b'\\'));
    if !is_plain_text || cluster.is_empty() || cluster.len() > MAX_CLUSTER_BYTES || cluster == b"root" {
        return None;
    }
    let suffix = cluster.rsplit(|byte| *byte == b'-').next()?;
    let is_account_id = suffix.len() == ACCOUNT_ID_DIGITS && suffix.iter().all(u8::is_ascii_hexdigit);
    Some(of_tenant(if is_account_id { suffix } else { cluster }))
}

/// Whether all keys of `range` belong to one resource of one cluster. They then have the shard of `range.start`.
pub fn is_in_one_cluster(range: &KeyRange) -> bool {
    if !range.start.starts_with(PREFIX.as_bytes()) {
        return false;
    }
    let mut separators = range.start.iter().enumerate().filter(|(_, byte)| **byte == b'/');
    let Some((last, _)) = separators.nth(CLUSTER_SEGMENT) else { return false };
    let cluster = KeyRange::prefix(range.start.slice(..=last));
    range.end.is_some() && range.end <= cluster.end
}
