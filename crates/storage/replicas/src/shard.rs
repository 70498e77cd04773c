//! Maps clusters and their objects to shards.
//!
//! The API server stores objects in isolated partitions, called *logical clusters*. `root` holds the operator's
//! `Cluster` objects and one `Workspace` per account. All logical clusters of an account share a shard, because the
//! owner enforces the account's limits in memory.

use api::account::{ROOT, account_of};
use api::{Cluster, NodeClaim, Workspace};
use serde::{Deserialize, Serialize};
use std::any::Any;
use std::ops::{BitAnd, BitOr, Sub};

/// A group of clusters that moves between replicas as a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "u8")]
pub struct Shard(u8);

impl Shard {
    /// The number of shards. The stored format depends on it.
    pub const COUNT: u8 = 64;
    /// The shard of `root`. Its owner is the *leader*, which also runs the tasks that exist once per store.
    pub const ROOT: Self = Self(0);

    /// The shard of a logical cluster. All versions must compute the same result.
    pub fn of(logical_cluster: &str) -> Self {
        if logical_cluster == ROOT {
            return Self::ROOT;
        }
        let tenant = account_of(logical_cluster).unwrap_or(logical_cluster);
        Self((crc32fast::hash(tenant.as_bytes()) % u32::from(Self::COUNT)) as u8)
    }

    /// The shard whose owner reconciles an object. A `Cluster`, `NodeClaim` or `Workspace` belongs to the shard of the
    /// logical cluster that it describes.
    pub fn of_object(logical_cluster: &str, object: &dyn Any) -> Self {
        let described = if logical_cluster != ROOT {
            None
        } else if let Some(cluster) = object.downcast_ref::<Cluster>() {
            cluster.status.logical_cluster.as_deref()
        } else if let Some(claim) = object.downcast_ref::<NodeClaim>() {
            Some(claim.spec.logical_cluster.as_str())
        } else {
            object.downcast_ref::<Workspace>().and_then(|workspace| workspace.spec.cluster.as_deref())
        };
        Self::of(described.unwrap_or(logical_cluster))
    }

    /// The shard's number, which is less than [`Self::COUNT`].
    pub fn index(self) -> usize {
        self.0.into()
    }
}

impl From<Shard> for u8 {
    fn from(shard: Shard) -> Self {
        shard.0
    }
}

impl TryFrom<u8> for Shard {
    type Error = &'static str;

    fn try_from(number: u8) -> Result<Self, Self::Error> {
        if number < Self::COUNT { Ok(Self(number)) } else { Err("no such shard") }
    }
}

/// A set of shards. It is serialized as a list of numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<Shard>", into = "Vec<Shard>")]
pub struct Shards(u64);

impl Shards {
    /// The empty set.
    pub const NONE: Self = Self(0);
    /// All shards.
    pub const ALL: Self = Self(u64::MAX);

    /// Whether the set contains `shard`.
    pub fn contains(self, shard: Shard) -> bool {
        self.0 & Self::from(shard).0 != 0
    }

    /// The set as a bit mask, in which bit `n` stands for shard `n`.
    pub fn mask(self) -> u64 {
        self.0
    }

    /// The number of shards in the set.
    pub fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    /// Whether the set is empty.
    pub fn is_empty(self) -> bool {
        self == Self::NONE
    }

    /// The shards in ascending order.
    pub fn iter(self) -> impl DoubleEndedIterator<Item = Shard> {
        (0..Shard::COUNT).map(Shard).filter(move |shard| self.contains(*shard))
    }

    pub(crate) fn is_subset(self, other: Self) -> bool {
        (self - other).is_empty()
    }

    pub(crate) fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

impl BitOr for Shards {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitAnd for Shards {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl Sub for Shards {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }
}

impl From<Shard> for Shards {
    fn from(shard: Shard) -> Self {
        Self(1 << shard.0)
    }
}

impl FromIterator<Shard> for Shards {
    fn from_iter<I: IntoIterator<Item = Shard>>(shards: I) -> Self {
        shards.into_iter().fold(Self::NONE, |set, shard| set | shard.into())
    }
}

impl From<Vec<Shard>> for Shards {
    fn from(shards: Vec<Shard>) -> Self {
        shards.into_iter().collect()
    }
}

impl From<Shards> for Vec<Shard> {
    fn from(shards: Shards) -> Self {
        shards.iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::account::logical_cluster_name;

    #[test]
    fn the_hash_is_stable() {
        // The CRC-32 of this string is 0xCBF43926.
        assert_eq!(Shard::of("123456789").index(), 0x26);
    }

    #[test]
    fn an_account_has_one_shard_and_the_operators_clusters_use_all() {
        let account = "0123456789abcdef";
        let shards = |account| -> Shards {
            (0..1000).map(|uid| Shard::of(&logical_cluster_name(account, "web", &uid.to_string()))).collect()
        };
        assert_eq!(shards(Some(account)), Shard::of(account).into());
        assert_eq!(shards(None), Shards::ALL);
    }

    #[test]
    fn the_keys_of_a_cluster_have_its_shard() {
        let shard_of_key = |cluster: &str| store::shards::of_key(format!("r/core/pods/{cluster}/_/web").as_bytes());
        for length in 1..100 {
            let account = format!("{length:016x}");
            let name = "w".repeat(length);
            let of_operator = logical_cluster_name(None, &name, "uid");
            for cluster in [of_operator, logical_cluster_name(Some(&account), &name, "uid"), account] {
                assert_eq!(shard_of_key(&cluster), Some(Shard::of(&cluster).into()), "{cluster}");
            }
        }
        assert_eq!(shard_of_key(ROOT), None, "every replica watches `root`");
    }

    #[test]
    fn objects_in_root_follow_the_cluster_that_they_describe() {
        let name = "123456789";
        let (mut cluster, mut claim, mut workspace) = (Cluster::default(), NodeClaim::default(), Workspace::default());
        cluster.status.logical_cluster = Some(name.to_owned());
        claim.spec.logical_cluster = name.to_owned();
        workspace.spec.cluster = Some(name.to_owned());
        for object in [&cluster as &dyn Any, &claim, &workspace] {
            assert_eq!(Shard::of_object(ROOT, object), Shard::of(name));
        }
        assert_eq!(Shard::of_object(ROOT, &"any other kind"), Shard::ROOT);
    }
}
