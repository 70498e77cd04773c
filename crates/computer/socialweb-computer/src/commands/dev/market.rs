//! The compute market of the development environment: two *bidders*, which rent out VMs to the sample accounts, and the
//! *link relay* through which those VMs reach the server. All of them run in the daemon's process.
//!
//! The default policies require that the two parties to a rental *vouch* for each other with a public record. The
//! `Record` is the environment's file `dev.json`.

use super::daemon::SAMPLE_HANDLES;
use super::environment::{Environment, Record};
use crate::arguments::bidder::BidderOptions;
use crate::commands::bidder::{connect, read_status};
use crate::paths::{Paths, private_directory};
use crate::serve;
use anyhow::{Context, Result, ensure};
use atproto::{Secret, Url};
use atproto_server::{Account, LocalNetwork};
use bidder_server::{GuestImageConfig, manifest_version};
use clap::Parser;
use durable_files::AtomicFile;
use links::relay::{self, Relay};
use market::{Repository, trust};
use server_base::machines::MachineConfig;
use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

pub(super) const BIDDER_HANDLES: [&str; 2] = ["bidder1.test", "bidder2.test"];

#[derive(Parser)]
struct BidderArguments {
    #[command(flatten)]
    options: BidderOptions,
}

/// Returns the paths of a bidder, whose state directory is named after its handle.
pub(super) fn bidder_paths(environment: &Environment, handle: &str) -> Paths {
    environment.server_paths.with_state(environment.directory.join(handle))
}

/// Starts the link relay on the port of `url` if possible, or else on a free port, and updates `url`.
pub(super) async fn start_link_relay(url: &mut String) -> Result<Relay> {
    let start = |port: u16| Relay::start(relay::Options::new((Ipv4Addr::LOCALHOST, port).into()));
    let relay = match start(Url::parse(url).ok().and_then(|url| url.port()).unwrap_or(0)).await {
        Ok(relay) => relay,
        Err(_) => start(0).await.context("cannot start the link relay")?,
    };
    *url = atproto::http::origin(&relay.url());
    Ok(relay)
}

/// Creates the bidders' accounts. Vouches are written only for a new bidder, so that a developer can remove them.
pub(super) async fn create_bidder_accounts(network: &LocalNetwork, record: &Record) -> Result<Vec<Account>> {
    let repository = |account: &Account| {
        Repository::password(network.resolver(), account.did.clone(), Secret::new(&record.password))
    };
    let is_sample = |account: &&Account| SAMPLE_HANDLES.contains(&account.handle.as_str());
    let tenants: Vec<_> = record.accounts.iter().filter(is_sample).map(repository).collect();
    let mut accounts = Vec::new();
    for handle in BIDDER_HANDLES {
        let account = network.ensure_account(handle, &record.password).await?;
        if !record.bidders.contains(&account) {
            let bidder = repository(&account);
            for tenant in &tenants {
                tokio::try_join!(trust::vouch(tenant, bidder.did()), trust::vouch(&bidder, tenant.did()))?;
            }
        }
        accounts.push(account);
    }
    Ok(accounts)
}

/// Runs a bidder until SIGINT or SIGTERM. It shares the server's VM settings, and thus its cached guest image.
pub(super) async fn run_bidder(
    environment: &Environment,
    record: &Record,
    handle: &str,
    mut machines: MachineConfig,
    network: &applications::Runtime,
) -> Result<()> {
    let paths = bidder_paths(environment, handle);
    let password_file = paths.state()?.join("password");
    private_directory(&paths.state()?)?;
    AtomicFile::new(&password_file).write_if_changed(&record.password)?;

    let fixed = "bidder --cpus=8 --memory=8Gi --disk=160Gi --atproto-allow-network=127.0.0.1/32";
    let mut words: Vec<OsString> = fixed.split(' ').map(OsString::from).collect();
    words.extend(record.network_flags().into_iter().map(OsString::from));
    words.extend(["--account".into(), handle.into(), "--password-file".into(), password_file.into()]);
    let flags = BidderArguments::try_parse_from(words)?.options;
    if let Some(relay) = &record.ingress_relay {
        machines.egress.host_ports.push(relay.port());
    }
    // A VM that rents further VMs uses the AT Protocol servers.
    for url in [&record.network.plc, &record.network.pds, &record.network.relay] {
        machines.egress.host_ports.push(Url::parse(url)?.port().with_context(|| format!("{url} has no port"))?);
    }
    let config = bidder_server::Config {
        // The sample accounts are the developer's own.
        machines: MachineConfig { allow_unconfined: true, prepare: false, ..machines },
        guest_image: record.guest_image.clone().map(|directory| GuestImageConfig {
            directory,
            sha256: None,
            reload: true,
        }),
        webrtc_address: Some(Ipv4Addr::LOCALHOST),
        ..serve::bidder::bidder_config(&paths, flags)?
    };
    let member = network.component(handle).with_context(|| format!("the MarketNetwork has no Component {handle}"))?;
    bidder_server::run(&config, Some(member)).await.with_context(|| format!("the bidder {handle} failed"))
}

/// Returns the absolute path of the directory of a guest image. `path` is that directory or its manifest.
pub(super) fn find_guest_image(path: &Path) -> Result<PathBuf> {
    let path = std::path::absolute(path)?;
    let directory = path.parent().filter(|_| path.is_file()).unwrap_or(&path);
    ensure!(
        manifest_version(directory).is_some(),
        "{} has no guest image; create one with `socialweb-computer bidder image build`",
        directory.display()
    );
    Ok(directory.into())
}

/// Fails while a bidder is starting.
pub(super) async fn check_bidders(environment: &Environment) -> Result<()> {
    for Account { handle, .. } in environment.read_record()?.unwrap_or_default().bidders {
        let status = read_status(&connect(&bidder_paths(environment, handle.as_str())).await?).await?;
        ensure!(status.phase != bidder::Phase::Starting, "{handle} is starting");
    }
    Ok(())
}
