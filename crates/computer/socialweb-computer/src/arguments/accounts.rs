//! The server's command-line flags for the default limits of user accounts.

use super::units;
use api::account::Resources;
use clap::Args;

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Account limits")]
pub(crate) struct AccountLimitFlags {
    /// Maximum number of clusters per account
    #[arg(long, value_name = "COUNT", default_value_t = Resources::DEFAULT_LIMITS.clusters)]
    account_max_clusters: u64,
    /// Maximum number of nodes per account, across its clusters
    #[arg(long, value_name = "COUNT", default_value_t = Resources::DEFAULT_LIMITS.nodes)]
    account_max_nodes: u64,
    /// Maximum total capacity of an account's persistent volumes and pushed images
    #[arg(long, value_name = "SIZE", default_value = "100Gi", value_parser = units::mebibytes)]
    account_max_volume_size: u32,
    /// Maximum total size of an account's stored API objects
    #[arg(long, value_name = "SIZE", default_value = "256Mi", value_parser = units::mebibytes)]
    account_max_stored_size: u32,
    /// Maximum memory that the server holds for an account's objects, requests and responses
    #[arg(long, value_name = "SIZE", default_value = "512Mi", value_parser = units::mebibytes)]
    account_max_memory: u32,
}

impl AccountLimitFlags {
    pub(crate) fn memory_bytes(&self) -> u64 {
        u64::from(self.account_max_memory) << 20
    }

    pub(crate) fn limits(&self) -> Resources {
        Resources {
            clusters: self.account_max_clusters,
            nodes: self.account_max_nodes,
            volume_bytes: u64::from(self.account_max_volume_size) << 20,
            stored_bytes: u64::from(self.account_max_stored_size) << 20,
        }
    }
}
