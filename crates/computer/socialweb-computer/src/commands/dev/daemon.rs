//! The background process: the local atproto network, a server whose gateway uses it, and a compute market.
//!
//! `dev up` starts this process so that developers can sign in to the gateway (the public API and web console) offline.
//! The AT Protocol network consists of an identity directory (PLC), an account server (PDS) and an event relay. The
//! `Record` is the file `dev.json`, which keeps their ports and the sample accounts across restarts.

use super::environment::{Environment, Record};
use super::{ingress_relay, market, process};
use crate::arguments::ServeOptions;
use crate::paths::private_directory;
use crate::serve;
use anyhow::{Context, Result};
use applications::{MarketNetworkSpec, NetworkProfile, Root, Runtime, names};
use atproto::Url;
use atproto_server::{Listener, Listeners, LocalNetwork};
use clap::Parser;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::ExitCode;

pub(super) const SAMPLE_HANDLES: [&str; 2] = ["first.test", "second.test"];

#[derive(Parser)]
#[command(args_override_self = true)]
struct ServeArguments {
    #[command(flatten)]
    options: ServeOptions,
}

/// Parses the server's flags. A later flag overrides an earlier one.
fn parse_serve_flags(flags: &[String]) -> Result<ServeOptions, clap::Error> {
    let prefix = [
        "socialweb-computer dev up --",
        "--ssh-listen=127.0.0.1:0",
        "--atproto-allow-network=127.0.0.1/32",
        // The sample accounts are the developer's own.
        "--allow-unconfined-vms",
    ];
    let arguments = prefix.into_iter().chain(flags.iter().map(String::as_str));
    Ok(ServeArguments::try_parse_from(arguments)?.options)
}

/// Serves until SIGINT or SIGTERM.
pub(super) async fn run(
    environment: &Environment,
    guest_image: Option<PathBuf>,
    serve_flags: Vec<String>,
) -> Result<ExitCode> {
    let _lock = process::register(environment)?;
    let previous =
        environment.read_record()?.unwrap_or_else(|| Record { password: new_password(), ..Record::default() });
    let guest_image = Some(guest_image.map_or_else(|| environment.server_paths.guest_image(), Ok)?);
    let mut record = Record { serve_flags, guest_image, ..previous };
    // Persist the password before any account uses it.
    environment.write_record(&record)?;
    let network = start_network(environment, &mut record).await.context("cannot start the atproto network")?;
    let link_relay = market::start_link_relay(&mut record.link_relay).await?;
    let ingress_relay = ingress_relay::start(&mut record.ingress_relay, record.network.plc.parse()?).await?;
    environment.write_record(&record)?;

    let flags = parse_serve_flags(&[record.network_flags(), record.serve_flags.clone()].concat())?;
    let mut config = serve::server_config(&environment.server_paths, flags)?;
    config.renting.ingress_relay.get_or_insert_with(|| ingress_relay.url().clone());
    // Unless the flags set a sign-in policy, allow the local network's accounts.
    if !config.gateway.sign_in.has_policy() {
        config.gateway.sign_in.accounts = record.accounts.iter().map(|account| account.did.clone().into()).collect();
    }
    let application = declare_network(&config, &record);
    application.report_address(names::INGRESS_RELAY, ingress_relay.local_addr());
    let [first_bidder, second_bidder] = market::BIDDER_HANDLES.map(|handle| {
        Box::pin(market::run_bidder(environment, &record, handle, config.machines.clone(), &application))
    });
    let server = Box::pin(server::run(config, application.clone()));
    let result = tokio::try_join!(server, first_bidder, second_bidder);
    ingress_relay.shutdown().await;
    link_relay.shutdown().await;
    network.shutdown().await;
    result.map(|_| ExitCode::SUCCESS)
}

/// Returns the runtime of the server's roots and of the MarketNetwork that contains them.
fn declare_network(config: &server::Config, record: &Record) -> Runtime {
    let profile = NetworkProfile { bidders: market::BIDDER_HANDLES.map(String::from).into() };
    let mut roots = config.roots();
    roots.push(Root::Network(MarketNetworkSpec { suspend: false, profile }));
    let application = Runtime::new(roots, None);
    for (exposure, url) in [
        (names::PLC, &record.network.plc),
        (names::PDS, &record.network.pds),
        (names::RELAY, &record.network.relay),
        (names::LINK_RELAY, &record.link_relay),
    ] {
        application.report_address(exposure, url.trim_start_matches("http://").trim_end_matches('/'));
    }
    for bidder in market::BIDDER_HANDLES.into_iter().filter_map(|handle| application.component(handle)) {
        bidder.report_health(applications::Health::Starting);
    }
    application
}

/// Exits with a usage error if the daemon would reject these server flags.
pub(super) fn check_serve_flags(flags: &[String]) {
    // Some flags require `--link-relay`, the relay through which rented VMs connect. Its port is not known yet.
    let placeholder = "--link-relay=http://127.0.0.1:0".to_owned();
    parse_serve_flags(&[&[placeholder], flags].concat()).unwrap_or_else(|error| error.exit());
}

/// The password is random, because all users of the host can reach the loopback ports.
fn new_password() -> String {
    format!("{:016x}", u64::from_ne_bytes(atproto::random_bytes()))
}

/// Starts the network, and updates the addresses and accounts in `record`.
async fn start_network(environment: &Environment, record: &mut Record) -> Result<LocalNetwork> {
    let directory = environment.directory.join("atproto");
    private_directory(&directory)?;
    let store = server_base::encryption::open_store(&directory, None, store::embedded::Options::default()).await?;
    let urls = &mut record.network;
    let listeners = Listeners {
        plc: bind(&mut urls.plc).await?,
        pds: bind(&mut urls.pds).await?,
        relay: bind(&mut urls.relay).await?,
    };
    let network = LocalNetwork::start(store, listeners, atproto_server::Options::default()).await?;
    for handle in SAMPLE_HANDLES {
        network.ensure_account(handle, &record.password).await?;
    }
    record.accounts = network.accounts().await?;
    record.accounts.retain(|account| !market::BIDDER_HANDLES.contains(&account.handle.as_str()));
    record.bidders = market::create_bidder_accounts(&network, record).await?;
    Ok(network)
}

/// Binds the port of `url` if possible, or else a free port, and updates `url`.
async fn bind(url: &mut String) -> Result<Listener> {
    let port = Url::parse(url).ok().and_then(|url| url.port()).unwrap_or(0);
    let listener = match Listener::loopback(port).await {
        Err(error) if error.kind() == ErrorKind::AddrInUse => Listener::loopback(0).await?,
        listener => listener?,
    };
    *url = atproto::http::origin(&listener.url);
    Ok(listener)
}
