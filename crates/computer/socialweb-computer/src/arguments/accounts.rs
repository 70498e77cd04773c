//! The server's command-line flags for the default limits of user accounts.

use super::units;
use api::account::{MonthlyLimits, Resources, parse_node_hours};
use applications::AccountLimits;
use clap::Args;
use server::config::UsageConfig;
use std::time::Duration;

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
    /// Maximum node-hours per account and calendar month [default: no limit]
    #[arg(long, value_name = "HOURS", value_parser = parse_node_hours)]
    account_max_node_hours: Option<u64>,
    /// Maximum traffic to and from an account's nodes per calendar month [default: no limit]
    #[arg(long, value_name = "SIZE", value_parser = units::mebibytes)]
    account_max_traffic: Option<u32>,
    /// Time between two measurements of an active account's storage and traffic, at most 1m
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = units::seconds)]
    usage_interval: u32,
}

impl AccountLimitFlags {
    pub(crate) fn usage_config(&self) -> anyhow::Result<UsageConfig> {
        let limits = MonthlyLimits {
            // The parser has converted the hours.
            node_seconds: self.account_max_node_hours,
            traffic_bytes: self.account_max_traffic.map(|mib| u64::from(mib) << 20),
        };
        UsageConfig::new(limits, Duration::from_secs(self.usage_interval.into()))
    }

    pub(crate) fn limits(&self) -> AccountLimits {
        // The integers of an API object are signed.
        let max_count = i64::MAX.cast_unsigned();
        AccountLimits {
            clusters: self.account_max_clusters.min(max_count),
            nodes: self.account_max_nodes.min(max_count),
            volume_mib: self.account_max_volume_size,
            stored_mib: self.account_max_stored_size,
            memory_mib: self.account_max_memory,
        }
    }
}
