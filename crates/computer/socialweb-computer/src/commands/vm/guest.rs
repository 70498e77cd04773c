//! Selects the account and the servers when `vm run` runs in a VM that was rented with `--allow-renting`.
//!
//! A service in that VM (`run guest-account`) creates an account for it, and writes the files that this module reads.

use super::standalone::Standalone;
use crate::arguments::preset::is_public_ingress_relay;
use crate::arguments::vm::{BackendFlags, VmFlags};
use crate::paths::Paths;
use anyhow::{Context, Result, ensure};
use atproto::{Did, Secret};
use clap::Parser;
use durable_files::AtomicFile;
use rental::{GuestAccountConfig, Phase};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use socialweb::commands::vm::backend::Backend;
use socialweb::commands::vm::lifecycle;
use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, Instant};

/// Holds the account and its rentals. It is fixed, so that the service finds the rentals of every command.
pub(crate) const STATE_DIRECTORY: &str = "/var/lib/socialweb-computer";
const ACCOUNT_PATH: &str = "/var/lib/socialweb-computer/account.json";
const PASSWORD_PATH: &str = "/var/lib/socialweb-computer/password";
const RELAY_CA_PATH: &str = "/var/lib/socialweb-computer/link-relay-ca.pem";

const ACCOUNT_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The VM's account, once its owner has confirmed it.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Account {
    pub(crate) did: Did,
    /// The link relays of the VM's host.
    pub(crate) link_relays: Vec<String>,
}

#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    paths: Paths,
    #[command(flatten)]
    backend: BackendFlags,
}

impl Account {
    /// Makes the account available to commands.
    pub(crate) fn write(&self, password: &Secret, relay_ca_pem: Option<&str>) -> Result<()> {
        AtomicFile::new(PASSWORD_PATH).write_if_changed(password.expose())?;
        relay_ca_pem.map(|pem| AtomicFile::new(RELAY_CA_PATH).write_if_changed(pem)).transpose()?;
        Ok(AtomicFile::new(ACCOUNT_PATH).write_if_changed(serde_json::to_string(self)?)?)
    }

    async fn wait() -> Result<Self> {
        let deadline = Instant::now() + ACCOUNT_TIMEOUT;
        loop {
            if let Some(account) = read_json(ACCOUNT_PATH)? {
                return Ok(account);
            }
            ensure!(
                Instant::now() < deadline,
                "this VM's owner has not confirmed its account; see `journalctl -u socialweb-guest-account`"
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn arguments(&self, config: &GuestAccountConfig) -> Result<Arguments> {
        let servers = &config.servers;
        let mut words = vec![
            "request".to_owned(),
            format!("--state={STATE_DIRECTORY}"),
            format!("--account={}", self.did),
            format!("--password-file={PASSWORD_PATH}"),
            format!("--plc-url={}", servers.plc_url),
        ];
        words.extend(servers.handle_resolver.iter().map(|url| format!("--handle-resolver={url}")));
        words.extend(servers.relays.iter().map(|url| format!("--market-relay={url}")));
        words.extend(servers.jetstreams.iter().map(|url| format!("--market-jetstream={url}")));
        words.extend(self.link_relays.iter().map(|url| format!("--link-relay={url}")));
        words.extend(Path::new(RELAY_CA_PATH).exists().then(|| format!("--link-relay-ca={RELAY_CA_PATH}")));
        words.extend(allowed_network(config).map(|network| format!("--atproto-allow-network={network}")));
        Ok(Arguments::try_parse_from(words)?)
    }
}

/// Returns `None` unless this machine is a VM that may rent.
pub(crate) fn read_config() -> Result<Option<GuestAccountConfig>> {
    read_json(GuestAccountConfig::PATH)
}

/// Returns the private network that the market's servers are in. A development market runs on the loopback interface.
pub(crate) fn allowed_network(config: &GuestAccountConfig) -> Option<&'static str> {
    config.ingress_relay.is_localhost().then_some("127.0.0.1/32")
}

/// In a VM that may rent, replaces `flags` with those of the VM's account, and returns the paths of its state.
///
/// Does nothing if the user has selected an account, a requester or a gateway.
pub(super) async fn apply(flags: &mut BackendFlags, vm: Option<&mut VmFlags>) -> Result<Option<Paths>> {
    if flags.requester || flags.account.is_some() || flags.remote.selected_gateway()?.is_some() {
        return Ok(None);
    }
    let Some(config) = read_config()? else { return Ok(None) };
    let Arguments { paths, backend } = Account::wait().await?.arguments(&config)?;
    *flags = backend;
    if let Some(vm) = vm {
        if is_public_ingress_relay(&config.ingress_relay) {
            vm.default_to_opentunnel();
        } else if vm.ingress_relay.is_none() {
            vm.ingress_relay = Some(config.ingress_relay.to_string().parse()?);
        }
        if vm.bidders.is_empty() && config.servers.relays.is_empty() {
            vm.bidders = config.servers.bidders.into_iter().map(Into::into).collect();
        }
    }
    Ok(Some(paths))
}

/// Releases all VMs that this VM has rented, and finishes the releases that other commands have begun. The account is
/// retired afterwards, so no later command could continue them.
pub(crate) async fn release_all() -> Result<()> {
    let config = read_config()?.context("this VM may not rent")?;
    // No command can rent before this file exists.
    let Some(account) = read_json::<Account>(ACCOUNT_PATH)? else { return Ok(()) };
    let Arguments { paths, backend } = account.arguments(&config)?;
    let backend = Standalone::open(&paths, &backend, &account.did.into()).await?;
    let unfinished = backend.list().await?.into_iter().filter(|rental| rental.phase != Phase::Ended);
    let releases = unfinished.map(|rental| lifecycle::release(&backend, rental, true));
    let results = futures_util::future::join_all(releases).await;
    let settled = backend.settle_all_slots().await;
    backend.close().await;
    results.into_iter().try_for_each(|result| result.map(drop))?;
    settled
}

fn read_json<T: DeserializeOwned>(path: &str) -> Result<Option<T>> {
    match std::fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {path}; only root can rent in this VM")),
        Ok(bytes) => serde_json::from_slice(&bytes).with_context(|| format!("{path} is invalid")),
    }
}
