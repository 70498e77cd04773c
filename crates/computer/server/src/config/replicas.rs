//! The configuration of a replica.

use anyhow::{Context, Result, anyhow};
use api::NodeClaim;
use apiserver::routing::{Route, Router, StreamHandler};
use compute_api::MachineId;
use controller_runtime::{Client, ListOptions};
use durable_files::AtomicFile;
use replicas::{Machines, Phase, Replica, Shard, Shards, Supervisor, Table};
use runtime::{BoxError, TaskPolicy, TaskSet};
use serde::{Deserialize, Serialize};
use server_base::files;
use server_base::peers::Services;
use server_base::providers::NodeHost;
use server_base::tasks::spawn_until_shutdown;
use server_base::vaults::Vaults;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use store::Store;

/// The configuration of one replica.
pub struct ReplicaConfig {
    /// The host and port at which other replicas reach this one. The default is the listen address.
    pub address: Option<String>,
    /// How long a replica keeps its clusters after its last heartbeat.
    pub lease_duration: Duration,
    /// The address of a TCP load balancer in front of all replicas.
    pub control_plane_endpoint: Option<SocketAddr>,
}

