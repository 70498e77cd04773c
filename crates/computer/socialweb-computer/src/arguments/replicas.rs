//! Flags for running several *replicas* of `serve` on one external store.

use super::units;
use clap::{Args, ValueEnum};
use server::config::ReplicaCheck;
use std::net::SocketAddr;

/// A shorter lease would expire during a leader election of the store.
const MIN_LEASE_SECONDS: u32 = 2;
const MAX_LEASE_SECONDS: u32 = 300;

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Replicas")]
pub(crate) struct ReplicaFlags {
    /// Address at which other replicas on the same --store reach this one [default: that of --listen]
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    pub(crate) replica_address: Option<String>,
    /// How long a replica keeps its clusters after its last heartbeat
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_lease)]
    pub(crate) replica_lease: u32,
    /// Address of a TCP load balancer in front of all replicas, for nodes, Pods and new kubeconfigs
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = units::address)]
    pub(crate) control_plane_endpoint: Option<SocketAddr>,
    /// Start although this check of a replica fails. Use `flags` to change a flag on one replica after the other
    #[arg(long = "skip-replica-check", value_name = "CHECK", value_delimiter = ',')]
    skipped_checks: Vec<Check>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Check {
    Flags,
    Address,
    Migration,
}

impl ReplicaFlags {
    pub(crate) fn skipped_checks(&self) -> Vec<ReplicaCheck> {
        let convert = |check: &Check| match check {
            Check::Flags => ReplicaCheck::Flags,
            Check::Address => ReplicaCheck::Address,
            Check::Migration => ReplicaCheck::Migration,
        };
        self.skipped_checks.iter().map(convert).collect()
    }
}

#[derive(Args, Clone, Debug)]
pub(crate) struct DrainOptions {
    /// How long to wait for the other replicas to take the clusters
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = units::seconds, help_heading = "Replicas")]
    pub(crate) timeout: u32,
}

fn parse_address(text: &str) -> Result<String, String> {
    match text.parse::<http::uri::Authority>() {
        Ok(address) if address.port().is_some() && !address.host().is_empty() && !text.contains('@') => {
            Ok(text.to_owned())
        }
        _ => Err("expected a host and a port, such as 10.0.0.1:6443".to_owned()),
    }
}

fn parse_lease(text: &str) -> Result<u32, String> {
    Some(units::seconds(text)?)
        .filter(|seconds| (MIN_LEASE_SECONDS..=MAX_LEASE_SECONDS).contains(seconds))
        .ok_or_else(|| format!("expected between {MIN_LEASE_SECONDS} and {MAX_LEASE_SECONDS} seconds"))
}
