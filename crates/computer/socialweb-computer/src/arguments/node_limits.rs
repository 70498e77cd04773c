//! The flags of `serve` that limit the size of nodes.

use clap::Args;
use socialweb::arguments::cluster::{parse_node_disk, parse_node_memory};

/// The operator's limits on the size of nodes.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Clusters")]
pub(crate) struct NodeLimits {
    /// Maximum virtual CPUs of a node in a cluster that does not set --cpus
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=255))]
    pub(crate) max_node_cpus: u32,
    /// Maximum memory of a node in a cluster that does not set --memory
    #[arg(long, value_name = "SIZE", default_value = "8Gi", value_parser = parse_node_memory)]
    pub(crate) max_node_memory: u32,
    /// Maximum disk of a node in any cluster
    #[arg(long, value_name = "SIZE", default_value = "200Gi", value_parser = parse_node_disk)]
    pub(crate) max_node_disk: u32,
}
