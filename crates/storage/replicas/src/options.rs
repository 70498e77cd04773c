//! The configuration of a replica.

use crate::Placement;
use std::collections::BTreeMap;
use std::time::Duration;

/// The minimum number of heartbeats in one lease duration.
const HEARTBEATS_PER_LEASE: u32 = 5;
/// A replica also reads the table at each heartbeat, so this limits how long a handover takes if its watch fails.
const MAX_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// The identity and timing of a replica.
#[derive(Clone, Debug)]
pub struct Options {
    /// A name that is unique among the replicas and stays the same across restarts. It must not contain `/`.
    pub name: String,
    /// The `host:port` at which the other replicas reach this one.
    pub address: String,
    /// How long the replica keeps its shards without a heartbeat.
    pub lease_duration: Duration,
    /// How shards are distributed.
    pub placement: Placement,
    /// Values that must be equal on all replicas. Each key is the message that explains a mismatch.
    pub shared_settings: BTreeMap<String, String>,
    /// The values of flags that should be equal on all replicas, except during a rolling restart. A mismatch is logged.
    pub shared_flags: BTreeMap<String, String>,
    /// If set, the replica must be the only one, and this message explains why.
    pub exclusive: Option<String>,
    /// How long [`Replica::join`](crate::Replica::join) retries while the store fails.
    pub join_timeout: Duration,
    /// How long the controllers may take to stop before they are aborted.
    pub stop_timeout: Duration,
}

impl Options {
    /// The default options.
    pub fn new(name: impl Into<String>, address: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            address: address.into(),
            lease_duration: Duration::from_secs(5),
            placement: Placement::Spread,
            shared_settings: BTreeMap::new(),
            shared_flags: BTreeMap::new(),
            exclusive: None,
            join_timeout: Duration::from_secs(60),
            stop_timeout: Duration::from_millis(500),
        }
    }

    pub(crate) fn heartbeat_interval(&self) -> Duration {
        MAX_HEARTBEAT_INTERVAL.min(self.lease_duration / HEARTBEATS_PER_LEASE)
    }
}
