//! The flags of `serve` for the nodes of all clusters.

use super::units;
use api::scaling::Scaling;
use clap::Args;
use socialweb::arguments::cluster::{parse_node_disk, parse_node_memory};

/// The operator's defaults and limits for nodes.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Clusters")]
pub(crate) struct ScalingFlags {
    /// How long an unneeded node is kept, in clusters that do not set --hold
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = units::seconds)]
    hold: u32,
    /// Maximum virtual CPUs of a node in a cluster that does not set --cpus
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=255))]
    max_node_cpus: u32,
    /// Maximum memory of a node in a cluster that does not set --memory
    #[arg(long, value_name = "SIZE", default_value = "8Gi", value_parser = parse_node_memory)]
    max_node_memory: u32,
    /// Maximum disk of a node in any cluster
    #[arg(long, value_name = "SIZE", default_value = "200Gi", value_parser = parse_node_disk)]
    max_node_disk: u32,
}

impl ScalingFlags {
    pub(crate) fn get(&self) -> Scaling {
        Scaling {
            hold_seconds: self.hold,
            max_node_cpus: self.max_node_cpus,
            max_node_memory_mib: self.max_node_memory,
            max_node_disk_mib: self.max_node_disk,
        }
    }
}
