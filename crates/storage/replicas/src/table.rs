//! The table of replicas and their shards, and the pure functions that decide how it changes.
//!
//! Any replica may assign a shard that has no owner. Only the owner may hand over a shard that has one. A replica
//! *pins* the shards that have VMs on its host, because only it can observe and suspend those VMs.

#[cfg(test)]
mod tests;

use crate::{Shard, Shards};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The pinned shards of each replica, by name.
pub(crate) type Pins = BTreeMap<String, Shards>;

/// How shards are distributed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// Each replica owns about the same number of shards.
    Spread,
    /// One replica owns all shards, and the others are standbys.
    Together,
}

/// The stage of a replica's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// It keeps the shards of its previous run, and receives no others yet.
    Starting,
    /// It receives shards.
    Ready,
    /// It is shutting down. It keeps only its pinned shards, in case it restarts before its lease expires.
    Leaving,
}

/// A replica in the table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Member {
    /// A random ID of the process.
    pub process: String,
    /// The `host:port` at which other replicas reach it.
    pub address: String,
    /// Its lease duration, in milliseconds.
    pub lease_millis: u64,
    /// Its stage.
    pub phase: Phase,
    /// The shards that it owns.
    pub shards: Shards,
    /// See [`Options::shared_settings`](crate::Options::shared_settings).
    pub shared_settings: BTreeMap<String, String>,
    /// See [`Options::shared_flags`](crate::Options::shared_flags).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub shared_flags: BTreeMap<String, String>,
    /// See [`Options::exclusive`](crate::Options::exclusive).
    pub exclusive: Option<String>,
}

impl Member {
    /// Returns each flag that the other replica has with another value, and that value.
    pub(crate) fn differing_flags<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (&'a String, &'a String)> {
        other.shared_flags.iter().filter(|(flag, value)| self.shared_flags.get(*flag).is_some_and(|own| own != *value))
    }

    /// Explains why two replicas cannot run together, or returns `None` if they can.
    pub(crate) fn conflict_with<'a>(&'a self, other: &'a Self) -> Option<&'a str> {
        let mut names = self.shared_settings.keys().chain(other.shared_settings.keys());
        let mismatch = names.find(|name| self.shared_settings.get(*name) != other.shared_settings.get(*name));
        self.exclusive.as_ref().or(other.exclusive.as_ref()).or(mismatch).map(String::as_str)
    }
}

/// The version of the stored format. Decoding any other version fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Format {
    #[default]
    V1,
}

/// All replicas of a server. No shard has more than one owner.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    format: Format,
    /// The replicas, by name.
    pub members: BTreeMap<String, Member>,
}

impl Table {
    /// The name and record of a shard's owner.
    pub fn owner(&self, shard: Shard) -> Option<(&str, &Member)> {
        self.members.iter().find(|(_, member)| member.shards.contains(shard)).map(|(name, member)| (&**name, member))
    }

    pub(crate) fn shards_of(&self, name: &str) -> Shards {
        self.members.get(name).map_or(Shards::NONE, |member| member.shards)
    }

    /// The shards of the replicas in `earlier` that are gone, and had not announced that they would leave.
    pub(crate) fn orphaned_since(&self, earlier: &Self) -> Shards {
        let mut orphaned = Shards::NONE;
        for (name, member) in &earlier.members {
            if member.phase != Phase::Leaving && !self.members.contains_key(name) {
                orphaned = orphaned | member.shards;
            }
        }
        orphaned
    }

    /// Assigns the shards that have no owner, and hands over those that the replica `name` should not keep. Unless
    /// `may_even_out` is set, no shard moves only because this replica has more than another.
    pub(crate) fn rebalance(&mut self, name: &str, pins: &Pins, placement: Placement, may_even_out: bool) {
        match placement {
            Placement::Spread => {
                self.spread_unowned(pins);
                self.hand_over_some(name, pins, may_even_out);
            }
            Placement::Together => {
                self.assign_unowned_together(pins);
                self.hand_over_all(name, pins);
            }
        }
    }

    fn spread_unowned(&mut self, pins: &Pins) {
        for shard in self.unowned().iter() {
            if let Some(target) = self.pinning(shard.into(), pins).or_else(|| self.least_loaded()) {
                self.assign(shard.into(), &target);
            }
        }
    }

    fn hand_over_some(&mut self, name: &str, pins: &Pins, may_even_out: bool) {
        let Some(phase) = self.phase_of(name).filter(|phase| *phase != Phase::Starting) else { return };
        let movable = self.shards_of(name) - pinned_by(pins, name);
        for shard in movable.iter() {
            if let Some(target) = self.pinning(shard.into(), pins) {
                self.assign(shard.into(), &target);
            }
        }
        // Descending order keeps the shard of `root`, and therefore the leader, in place for as long as possible.
        for shard in (self.shards_of(name) - pinned_by(pins, name)).iter().rev() {
            let Some(target) = self.least_loaded() else { return };
            let has_too_many = self.shards_of(name).len() > self.shards_of(&target).len() + 1;
            if phase == Phase::Leaving || (may_even_out && has_too_many) {
                self.assign(shard.into(), &target);
            }
        }
    }

    fn assign_unowned_together(&mut self, pins: &Pins) {
        let current = self.members.iter().find(|(_, member)| !member.shards.is_empty()).map(|(name, _)| name.clone());
        if let Some(target) = current.or_else(|| self.pinning(Shards::ALL, pins)).or_else(|| self.least_loaded()) {
            self.assign(self.unowned(), &target);
        }
    }

    fn hand_over_all(&mut self, name: &str, pins: &Pins) {
        let target = match self.phase_of(name).filter(|_| pinned_by(pins, name).is_empty()) {
            Some(Phase::Ready) => self.pinning(Shards::ALL, pins),
            Some(Phase::Leaving) => self.pinning(Shards::ALL, pins).or_else(|| self.least_loaded()),
            Some(Phase::Starting) | None => None,
        };
        if let Some(target) = target {
            self.assign(self.shards_of(name), &target);
        }
    }

    fn phase_of(&self, name: &str) -> Option<Phase> {
        self.members.get(name).map(|member| member.phase)
    }

    fn unowned(&self) -> Shards {
        self.members.values().fold(Shards::ALL, |unowned, member| unowned - member.shards)
    }

    fn ready(&self) -> impl Iterator<Item = (&String, &Member)> {
        self.members.iter().filter(|(_, member)| member.phase == Phase::Ready)
    }

    /// A ready replica that pins one of `shards`.
    fn pinning(&self, shards: Shards, pins: &Pins) -> Option<String> {
        self.ready().find(|(name, _)| pinned_by(pins, name).intersects(shards)).map(|(name, _)| name.clone())
    }

    /// The ready replica with the fewest shards.
    fn least_loaded(&self) -> Option<String> {
        self.ready().min_by_key(|(_, member)| member.shards.len()).map(|(name, _)| name.clone())
    }

    fn assign(&mut self, shards: Shards, target: &str) {
        for (name, member) in &mut self.members {
            member.shards = if name == target { member.shards | shards } else { member.shards - shards };
        }
    }
}

fn pinned_by(pins: &Pins, name: &str) -> Shards {
    pins.get(name).copied().unwrap_or_default()
}
