//! Divides clusters among the replicas of a server that share one store.
//!
//! Each cluster belongs to one of 64 *shards*. A [`Table`] in the store lists the replicas and the shards that each one
//! owns. The crate implements no consensus: every decision is a conditional transaction of the store.
//!
//! - A replica holds a *lease*, which it renews by writing a heartbeat. If the heartbeats stop for the lease duration,
//!   another replica removes it from the table and reassigns its shards. Durations are measured on the observer's
//!   monotonic clock, so the hosts' clocks need not agree.
//! - Each replica has a *fence key*. The store from [`Replica::store`] makes every transaction conditional on that key,
//!   and a transaction that takes a shard from the replica changes the key. A former owner therefore commits nothing.
//! - A [`Supervisor`] runs the controllers, and tells them when the replica's shards change. A late lease only pauses
//!   the replica. The controllers stop if another replica takes the shards, or the pause lasts too long.
//! - [`Admission`] tests a starting replica against those that are running.
//! - [`Machines`] records the replica that runs each VM, so that no VM is started twice.

mod admission;
mod arrivals;
mod coordinator;
mod error;
mod fence;
mod keys;
mod lease_thread;
mod machines;
mod options;
mod pause;
mod rebalancing;
mod replica;
mod shard;
mod state;
mod supervisor;
mod table;
#[cfg(test)]
mod tests;
mod watchdog;

pub use admission::{Admission, Requirement};
pub use error::Error;
pub use machines::Machines;
pub use options::Options;
pub use pause::PeerTables;
pub use replica::Replica;
pub use shard::{Shard, Shards};
pub use state::Route;
pub use supervisor::{Supervisor, Workload};
pub use table::{Member, Phase, Placement, Table};
