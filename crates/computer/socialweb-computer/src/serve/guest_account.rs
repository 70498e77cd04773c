//! `run guest-account`: hosts the AT Protocol account with which a rented VM (the *guest*) rents further VMs.
//!
//! The account's server runs in the guest, and is public through an ingress relay. The account declares that it is an
//! *agent* of the guest's owner, and the owner's gateway confirms that with an *association* record. `vm run` in
//! the guest then rents as this account. When the owner releases the guest, the account's DID is tombstoned.

use crate::commands::vm::guest::{self, Account};
use crate::paths::private_directory;
use anyhow::{Context, Result, bail};
use atproto::{Did, HandleResolution, HttpClient, HttpOptions, Resolver, ResolverOptions, Url};
use bidder_server::{LocalRepository, LocalRepositoryConfig};
use durable_files::AtomicFile;
use guest_agent::Agent;
use jiff::Timestamp;
use market::{Network, trust};
use market_protocol::bidder::guest::CONFIG_DIRECTORY;
use market_protocol::guest_services::ASSOCIATION_FILE_NAME;
use market_protocol::records::guest::{R2Release, R2Released, RequesterDid};
use market_protocol::records::{Association, AssociationRequest};
use market_protocol::{Record, RecordUri, rkey};
use rental::GuestAccountConfig;
use runtime::{Backoff, BackoffOptions, logging};
use server_base::{encryption, relay_exposure};
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

/// An account needs a user name. This one does not resolve, so other parties use the account's ID (DID).
const HANDLE: &str = "guest.test";
const ASSOCIATION_POLL: BackoffOptions =
    BackoffOptions { initial: Duration::from_millis(250), max: Duration::from_secs(5), factor: 1.5, jitter: 0.0 };
/// Exists once the account has tried to release its VMs, and so is no longer needed.
const RELEASED_PATH: &str = "/var/lib/socialweb-computer/account-released";
/// Exists once the attempts to tombstone the DID have ended.
const RETIRED_PATH: &str = "/var/lib/socialweb-computer/account-retired";
/// An unavailable PLC directory must not delay the guest's release for long.
const TOMBSTONE_TIMEOUT: Duration = Duration::from_secs(15);
const FILE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Serves the account until the process is killed. With `release`, it only releases the account's VMs, and waits
/// for the serving process to tombstone the DID.
pub(crate) async fn run(release: bool) -> Result<ExitCode> {
    logging::init(logging::Format::Human, &logging::filter_from_env(None))?;
    let Some(config) = guest::read_config()? else {
        bail!("this command runs only in a VM that was rented with `vm run --allow-renting`");
    };
    if release {
        let result = guest::release_all().await;
        private_directory(Path::new(guest::STATE_DIRECTORY))?;
        AtomicFile::new(RELEASED_PATH).write("")?;
        if tokio::time::timeout(TOMBSTONE_TIMEOUT, wait_for_file(RETIRED_PATH)).await.is_err() {
            tracing::warn!("the account's service has not tombstoned its DID");
        }
        return result.map(|()| ExitCode::SUCCESS);
    }
    if Path::new(RETIRED_PATH).try_exists()? {
        // A restart must not register another DID.
        return std::future::pending().await;
    }
    let agent = Agent::open(Path::new("/")).map_err(anyhow::Error::from_boxed)?;
    let (servers, ingress_relay) = (&config.servers, config.ingress_relay.to_string().parse()?);
    let urls = servers.relays.iter().chain(&servers.jetstreams).chain(&servers.handle_resolver);
    let _forwarders = agent.forward_loopback(urls.chain([&servers.plc_url, &ingress_relay]));

    let relay = Some(config.ingress_relay.clone());
    let addresses = LocalRepositoryConfig { listen: (Ipv4Addr::LOCALHOST, 0).into(), url: None, relay };
    addresses.validate(&servers.plc_url)?;
    let allowed_networks: Vec<atproto::Network> =
        guest::allowed_network(&config).map(str::parse).into_iter().collect::<Result<_, _>>()?;
    let directory = Path::new(guest::STATE_DIRECTORY).join("account");
    private_directory(&directory)?;
    let store = encryption::open_store(&directory, None, store::embedded::Options::default()).await?;
    let vault = vault::Embedded::new(store.clone());
    let local = LocalRepository::start(&addresses, &allowed_networks, HANDLE, store, &vault, &mut 0).await?;
    let http = HttpClient::new(HttpOptions { allowed_networks, ..HttpOptions::default() });
    let resolver =
        Resolver::new(http.clone(), ResolverOptions::new(servers.plc_url.clone(), HandleResolution::DnsAndHttps));

    let did = local.repository.did();
    request_association(&agent, &config, &local, &resolver).await?;
    wait_for_association(&Network::new(resolver, None), &config.principal, did).await?;
    let link_relays = agent.config().link_relays.clone();
    Account { did: did.clone(), link_relays }.write(&local.password, agent.config().link_relay_ca_pem.as_deref())?;
    tracing::info!(%did, principal = %config.principal, "this VM can rent further VMs");

    // The owner sends this event before it releases the guest.
    agent.events().next_of::<R2Release>().await;
    if Path::new(CONFIG_DIRECTORY).join(ASSOCIATION_FILE_NAME).try_exists()? {
        // The guest agent handles the release, because it must first stop the nested requester.
        wait_for_file(RELEASED_PATH).await;
        retire(&local, &http, &servers.plc_url).await?;
    } else {
        let message = guest::release_all().await.err().map(|error| format!("{:.256}", format!("{error:#}")));
        retire(&local, &http, &servers.plc_url).await?;
        agent.control_plane().publish(&R2Released { ok: message.is_none(), message }).await?;
    }
    std::future::pending().await
}

/// Tombstones the account's DID. Bidders then also end the VMs that the account has failed to release.
async fn retire(local: &LocalRepository, http: &HttpClient, plc_url: &Url) -> Result<()> {
    let did = local.repository.did();
    let attempts = runtime::retry(
        BackoffOptions::default(),
        || local.tombstone(http, plc_url),
        |error, _| {
            tracing::warn!(%did, "cannot tombstone the DID: {error:#}");
            true
        },
    );
    match tokio::time::timeout(TOMBSTONE_TIMEOUT, attempts).await {
        Ok(Ok(())) => tracing::info!(%did, "tombstoned the account's DID"),
        _ => tracing::warn!(%did, "the account's DID stays registered"),
    }
    Ok(AtomicFile::new(RETIRED_PATH).write("")?)
}

async fn wait_for_file(path: &str) {
    while !Path::new(path).exists() {
        tokio::time::sleep(FILE_POLL_INTERVAL).await;
    }
}

/// Publishes the account and its side of the association, and reports its DID to the owner.
async fn request_association(
    agent: &Agent,
    GuestAccountConfig { principal, servers, .. }: &GuestAccountConfig,
    local: &LocalRepository,
    resolver: &Resolver,
) -> Result<()> {
    if let Some(client) = &local.relay_client {
        relay_exposure::first_registration(client).await?;
    }
    let (repository, did) = (&local.repository, local.repository.did().clone());
    trust::set_agent_of(&Network::new(local.resolver.clone(), None), repository, principal, true, None).await?;
    local.register(resolver.http(), &servers.plc_url).await?;

    let contract = serde_json::from_value(agent.control_plane().contract()?["accept"].take())?;
    let request = AssociationRequest { principal: principal.clone(), contract, nonce: atproto::random_token() };
    let key = rkey::subject(principal).context("the owner's DID is not a valid record key")?;
    repository.put(&Record::new(&did, key, &request, Timestamp::now())?).await?;
    Ok(agent.control_plane().publish(&RequesterDid { did }).await?)
}

async fn wait_for_association(network: &Network, principal: &Did, agent: &Did) -> Result<()> {
    let key = rkey::subject(agent).context("the account's DID is not a valid record key")?;
    let (uri, mut backoff) = (RecordUri::new::<Association>(principal, key), Backoff::new(ASSOCIATION_POLL));
    loop {
        match network.record(&uri).await {
            Ok(Some(_)) => return Ok(()),
            Ok(None) => {}
            Err(error) => tracing::warn!(%error, "cannot read the owner's association"),
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}
