//! Arguments of the `cluster` commands.

use clap::{Args, Subcommand};
use std::path::PathBuf;

#[derive(Subcommand)]
pub(crate) enum ClusterCommand {
    /// Create a cluster and wait until it is Ready
    Create {
        /// Its name
        name: String,
        #[command(flatten)]
        nodes: NodeFlags,
    },
    /// List clusters
    #[command(visible_alias = "ls")]
    List,
    /// Show one cluster
    Get {
        /// Its name
        name: String,
    },
    /// Print a kubeconfig with a short-lived client certificate
    Kubeconfig {
        /// The cluster's name
        name: String,
        /// Write it here (mode 0600) instead of printing it
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        /// How long the certificate is valid, seconds
        #[arg(long, value_name = "SECONDS", default_value_t = 3600)]
        lifetime: u32,
    },
    /// Delete a cluster with everything in it, and wait until it is gone
    #[command(visible_alias = "rm")]
    Delete {
        /// Its name
        name: String,
        /// Return at once
        #[arg(long)]
        no_wait: bool,
    },
}

/// How a new cluster's nodes scale; what is left out is the server's default.
#[derive(Args, Clone, Default)]
pub(crate) struct NodeFlags {
    /// At most this many nodes; usually 10
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    pub(crate) max_nodes: Option<i32>,
    /// Pods that one node is asked to hold; usually 8
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    pub(crate) pods_per_node: Option<i32>,
    /// Seconds that it must be idle before its nodes go; usually as `serve` says, which is 120
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(i32).range(0..))]
    pub(crate) hold: Option<i32>,
    /// Virtual CPUs of a node; usually 1
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    pub(crate) cpus: Option<i32>,
    /// Memory of a node, MiB; usually 512
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(i32).range(128..))]
    pub(crate) memory: Option<i32>,
}
