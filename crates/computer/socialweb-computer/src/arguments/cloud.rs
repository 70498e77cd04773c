//! The `--cloud*` flags of `serve`, and the `cloud` commands.

use super::existing_file;
use anyhow::{Context, Result, anyhow};
use atproto::{Did, Url};
use clap::{Args, Subcommand};
use cloud::{Driver, DriverOptions, Limits};
use compute_api::Secret;
use compute_api::pricing::to_micros;
use server::config::CloudConfig;
use std::net::Ipv4Addr;
use std::path::{PathBuf, absolute};
use std::time::Duration;

const HEADING: &str = "Cloud";
/// The ranges are part of the user data, whose size the clouds limit.
const MAX_BLOCKED_RANGES: usize = 100;

#[derive(Subcommand, Debug)]
pub(crate) enum CloudCommand {
    /// Create one node, run a Pod that uses DNS and a volume, and delete both. This costs the price of one VM
    Check {
        /// The name that the Pod resolves [default: the gateway's host name]
        #[arg(long, value_name = "NAME", value_parser = parse_host_name, help_heading = HEADING)]
        resolve: Option<String>,
    },
    /// List the nodes' VMs. With --cloud, this needs no server
    List(AccessFlags),
    /// Delete all VMs of a server that no longer runs. A running server deletes its unused VMs itself
    Sweep(SweepOptions),
}

#[derive(Args, Debug)]
pub(crate) struct SweepOptions {
    /// The server whose VMs to delete, as `cloud list` shows it
    #[arg(long, value_name = "ID", requires = "cloud", help_heading = HEADING)]
    pub(crate) server: String,
    /// Delete the VMs. Without this flag, the command only lists them
    #[arg(long, help_heading = HEADING)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) access: AccessFlags,
}

/// The flags that select a cloud account.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = HEADING)]
pub(crate) struct AccessFlags {
    /// The cloud in which nodes can run: hetzner, digitalocean or command
    #[arg(long, value_name = "NAME")]
    cloud: Option<Driver>,
    /// A file with the cloud's API token. `serve` copies it to the vault, and then no longer needs this flag
    #[arg(long, value_name = "FILE", requires = "cloud", value_parser = existing_file)]
    cloud_token_file: Option<PathBuf>,
    /// The location of the VMs, such as fsn1 or fra1. Choose that of this server. With fsn1,nbg1, the second is a fallback
    #[arg(long, value_name = "REGION", requires = "cloud")]
    cloud_region: Option<String>,
    /// The program of `--cloud command`
    #[arg(long, value_name = "FILE", requires = "cloud", value_parser = existing_file)]
    cloud_command: Option<PathBuf>,
    /// The origin of the cloud's API [default: the vendor's]
    #[arg(long, value_name = "URL", requires = "cloud")]
    cloud_endpoint: Option<Url>,
}

impl AccessFlags {
    /// Returns `None` without `--cloud`.
    pub(crate) fn driver(&self) -> Result<Option<DriverOptions>> {
        let Some(driver) = self.cloud else { return Ok(None) };
        let mut options = DriverOptions::new(driver);
        options.region.clone_from(&self.cloud_region);
        options.endpoint.clone_from(&self.cloud_endpoint);
        options.program = self.cloud_command.as_ref().map(absolute).transpose()?;
        Ok(Some(options))
    }

    pub(crate) fn token(&self) -> Result<Option<Secret>> {
        let Some(path) = &self.cloud_token_file else { return Ok(None) };
        let content =
            std::fs::read(path).with_context(|| format!("cannot read --cloud-token-file {}", path.display()))?;
        let token = cloud::parse_token(&content);
        token.map(Some).map_err(|rule| anyhow!("--cloud-token-file {} is invalid: {rule}", path.display()))
    }
}

/// The flags of `serve`.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = HEADING)]
pub(crate) struct CloudFlags {
    #[command(flatten)]
    access: AccessFlags,
    /// Maximum number of cloud VMs of all clusters. --cloud needs this flag or --cloud-max-hourly-cost
    #[arg(long, value_name = "N", requires = "cloud", value_parser = clap::value_parser!(u32).range(0..=i64::from(cloud::MAX_NODES)))]
    cloud_max_nodes: Option<u32>,
    /// Maximum sum of the VMs' hourly prices, in the cloud's currency, such as 0.05
    #[arg(long, value_name = "AMOUNT", requires = "cloud", value_parser = parse_amount)]
    cloud_max_hourly_cost: Option<u64>,
    /// Use only these machine types [default: all that the region sells]
    #[arg(long = "cloud-type", value_name = "TYPE", value_delimiter = ',', requires = "cloud")]
    cloud_types: Vec<String>,
    /// The cloud's name for a Debian image with cloud-init [default: its Debian 13]
    #[arg(long, value_name = "IMAGE", requires = "cloud")]
    cloud_image: Option<String>,
    /// Let the clusters of this account use the cloud, at the operator's expense
    #[arg(long = "cloud-account", value_name = "DID", value_delimiter = ',', requires = "cloud", value_parser = parse_did)]
    cloud_accounts: Vec<Did>,
    /// Let the clusters of all accounts use the cloud, at the operator's expense
    #[arg(long, requires = "cloud", conflicts_with = "cloud_accounts")]
    cloud_all_accounts: bool,
    /// An IPv4 range that Pods on cloud nodes must not reach, besides the link-local and private ones
    #[arg(long = "cloud-block-network", value_name = "CIDR", requires = "cloud", value_parser = parse_range)]
    cloud_blocked_ranges: Vec<String>,
    /// How long a cloud VM may take to boot and join its cluster
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = super::renting::parse_timeout)]
    cloud_join_timeout: u32,
    /// How long a cloud node may be unreachable before it is replaced
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = super::renting::parse_timeout)]
    cloud_grace_period: u32,
    /// For tests: the time between two lists of the VMs, of which the provider's other periods are multiples
    #[cfg(feature = "test-util")]
    #[arg(long, hide = true, value_name = "DURATION", value_parser = super::units::seconds)]
    test_cloud_poll_interval: Option<u32>,
}

impl CloudFlags {
    /// Returns `None` without `--cloud`.
    pub(crate) fn config(&self) -> Result<Option<CloudConfig>> {
        let Some(mut driver) = self.access.driver()? else { return Ok(None) };
        driver.image.clone_from(&self.cloud_image);
        let limits = Limits::new(self.cloud_max_nodes, self.cloud_max_hourly_cost);
        let limits =
            limits.context("--cloud spends money, so it needs --cloud-max-nodes or --cloud-max-hourly-cost")?;
        anyhow::ensure!(
            self.cloud_blocked_ranges.len() <= MAX_BLOCKED_RANGES,
            "--cloud-block-network may be given at most {MAX_BLOCKED_RANGES} times"
        );
        let mut nodes = cloud::Options::new(limits);
        nodes.types.clone_from(&self.cloud_types);
        nodes.blocked_ranges.extend(self.cloud_blocked_ranges.iter().cloned());
        nodes.join_timeout = Duration::from_secs(self.cloud_join_timeout.into());
        nodes.grace_period = Duration::from_secs(self.cloud_grace_period.into());
        #[cfg(feature = "test-util")]
        if let Some(seconds) = self.test_cloud_poll_interval {
            nodes.poll_interval = Duration::from_secs(seconds.max(1).into());
        }
        Ok(Some(CloudConfig {
            driver,
            token: self.access.token()?,
            nodes,
            accounts: self.cloud_accounts.clone(),
            allows_all_accounts: self.cloud_all_accounts,
        }))
    }
}

fn parse_amount(text: &str) -> Result<u64, &'static str> {
    text.parse().ok().and_then(to_micros).ok_or("must be a number from 0 to 1000000 without a currency, such as 0.05")
}

fn parse_host_name(text: &str) -> Result<String, &'static str> {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len()) && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let name = text.strip_suffix('.').unwrap_or(text);
    if name.len() > 253 || !name.split('.').all(is_label) || name.parse::<Ipv4Addr>().is_ok() {
        return Err("must be a DNS name, such as example.com");
    }
    Ok(name.to_owned())
}

fn parse_did(text: &str) -> Result<Did, &'static str> {
    text.parse().map_err(|_| "must be a DID, because a handle can pass to someone else; `admin account list` shows it")
}

fn parse_range(text: &str) -> Result<String, &'static str> {
    let invalid = "must be an IPv4 range, such as 203.0.113.0/24";
    let (address, prefix) = text.split_once('/').ok_or(invalid)?;
    let address: Ipv4Addr = address.parse().map_err(|_| invalid)?;
    let prefix: u8 = prefix.parse().ok().filter(|prefix| *prefix <= 32).ok_or(invalid)?;
    Ok(format!("{address}/{prefix}"))
}
