//! Subcommands that rotate the token signing key and the certificate authorities.

use clap::{ArgGroup, Args, Subcommand, ValueEnum};

#[derive(Subcommand, Debug)]
pub(crate) enum PkiCommand {
    /// Show the trusted keys, and what still depends on an old one
    Status(KeySelection),
    /// Add a new key. The old one stays trusted until it is retired
    Rotate(KeySelection),
    /// Stop trusting the old key, and delete it
    Retire {
        #[command(flatten)]
        selection: KeySelection,
        /// Retire the key even if nodes, Pods, Secrets or kubeconfigs still depend on it
        #[arg(long, help_heading = "Key")]
        force: bool,
    },
}

/// Selects one key.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("owner").args(["cluster", "logical_cluster"])))]
pub(crate) struct KeySelection {
    /// The key
    #[arg(value_enum)]
    pub(crate) key: KeyKind,
    /// For client-ca: one of the operator's clusters
    #[arg(long, value_name = "NAME", help_heading = "Key")]
    pub(crate) cluster: Option<String>,
    /// For client-ca: any cluster by its status.logicalCluster, or `root` for the CA of admin.kubeconfig
    #[arg(long, value_name = "NAME", help_heading = "Key")]
    pub(crate) logical_cluster: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum KeyKind {
    /// Signs the ServiceAccount tokens of all clusters
    TokenKey,
    /// Signs the API server's TLS certificate
    ServingCa,
    /// Signs the client certificates of one cluster
    ClientCa,
}
