//! Tests the events and secrets that the renter of a VM (the requester) exchanges with the agent in it, without a VM.
//!
//! The requester, the host (bidder) and the agent run in this process, and a directory stands in for each guest's file
//! system. The requester has neither a callback nor an event stream, and its regular polls are an hour apart.

mod agents;
mod foreign_secrets;
mod market_peer;
mod market_peer_stream;
mod opentunnel;
mod secret_changes;
mod webrtc;

use super::super::FakeProvider;
use super::{FakeVms, GuestRoot, Running};
use anyhow::{Context, Result, ensure};
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use atproto::Secret;
use controller_runtime::Client;
use e2e::gateway::{PASSWORD, block_on};
use e2e::market::{Account, Launch, LinkRelay, Network};
use e2e::{Artifacts, WAIT_TIMEOUT, until};
use futures_util::StreamExt;
use guest_agent::{Agent, ControlPlaneError};
use market::{Contracts, Repository};
use market_protocol::RecordType;
use market_protocol::guest_events::{GuestEvent, SUBSCRIBE_PATH, Sender};
use market_protocol::guest_secrets::{self, GET_SECRETS_PATH};
use market_protocol::records::guest::{
    AgentStart, R2Release, R2Released, Secrets, SecretsApplied, SecretsRequested, SecretsSource,
};
use market_protocol::records::{Event, OnNetwork, Resources, Vm};
use rental::{Phase, Rentals, Request, SecretFile};
use runtime::{Shutdown, TaskSet};
use serde_json::{Value, json};
use ssh_key::private::Ed25519Keypair;
use ssh_key::{LineEnding, PrivateKey};
use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::sync::Arc;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use vault::Vault;

const SECRET_PATH: &str = "/etc/app/token";
const SECRET: &str = "correct horse battery staple";

fn wait<T>(future: impl Future<Output = T>) -> Result<T> {
    Ok(block_on(async { tokio::time::timeout(WAIT_TIMEOUT, future).await })?)
}

async fn new_client() -> Result<Client> {
    let store = Arc::new(store::Memory::new(Default::default()));
    let definitions = [apimachinery::builtin::definitions(), market::definitions()].concat();
    let no_initial_objects = |_: &str| Vec::new();
    let builder =
        apiserver::ServerBuilder::open(store, definitions, no_initial_objects, Default::default(), Default::default());
    let admin = UserInfo { name: "admin".into(), groups: vec![GROUP_MASTERS.into()], ..UserInfo::default() };
    Ok(Client::new(Arc::new(builder.await?.build().local(admin)), "root"))
}

fn new_vault() -> Arc<dyn Vault> {
    Arc::new(vault::Embedded::new(Arc::new(store::Memory::new(Default::default()))))
}

/// A bidder's state that survives its restart.
struct Host {
    account: Account,
    listener: TcpListener,
    key: links::SecretKey,
    client: Client,
    vault: Arc<dyn Vault>,
    vms: Arc<FakeVms>,
}

struct Fixture {
    artifacts: Artifacts,
    network: Network,
    relay: LinkRelay,
    tenant: Account,
    host: Host,
    /// The bidder needs one to bid on the peer's node. All tickets name their relay, so no lookup is made.
    link_discovery: Option<atproto::Url>,
}

struct Guest {
    id: String,
    root: GuestRoot,
    agent: Agent,
}

impl Fixture {
    fn new() -> Result<Self> {
        let (artifacts, network) = (Artifacts::from_environment()?, Network::local()?);
        let relay = LinkRelay::start(&artifacts, Ipv4Addr::LOCALHOST.into(), &Launch::default())?;
        let (tenant, account) = (network.account("tenant.test")?, network.account("host.test")?);
        tenant.vouch_for(&account.did)?;
        account.vouch_for(&tenant.did)?;
        let (listener, key) = (TcpListener::bind("127.0.0.1:0")?, links::SecretKey::generate());
        listener.set_nonblocking(true)?;
        let host =
            Host { account, listener, key, client: block_on(new_client())?, vault: new_vault(), vms: Arc::default() };
        let link_discovery = Some(relay.url.parse()?);
        Ok(Self { artifacts, network, relay, tenant, host, link_discovery })
    }

    fn bind(&self, key: links::SecretKey) -> Result<links::Endpoint> {
        let guard = Some(atproto::Network::LOOPBACK.into());
        let options = links::Options {
            relays: vec![self.relay.url.parse()?],
            guard,
            discovery: self.link_discovery.clone(),
            ..links::Options::default()
        };
        let endpoint = block_on(links::Endpoint::bind(key, options))?;
        wait(endpoint.online())?;
        Ok(endpoint)
    }

    fn repository(&self, account: &Account) -> Repository {
        Repository::password(self.network.local.resolver(), account.did.clone(), Secret::new(PASSWORD))
    }

    fn start_bidder(&self) -> Result<(links::Endpoint, TaskSet)> {
        self.start_bidder_with(|_| {}).map(|(_, running)| running)
    }

    fn start_bidder_with(
        &self,
        configure: impl FnOnce(&mut bidder::Options),
    ) -> Result<(Arc<bidder::Bidder>, (links::Endpoint, TaskSet))> {
        let (host, mut tasks) = (&self.host, TaskSet::new(Shutdown::new()));
        let endpoint = self.bind(host.key.clone())?;
        let capacity = Resources { cpus: 4, memory_mib: 4 << 10, disk_mib: 40 << 10 };
        let mut options = bidder::Options::new(capacity, format!("http://{}", host.listener.local_addr()?));
        let public_listener = block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))?;
        options.public_url = Some(format!("http://{}", public_listener.local_addr()?).parse()?);
        configure(&mut options);
        let dependencies = bidder::Dependencies {
            repository: self.repository(&host.account),
            sign_in: None,
            resolver: self.network.local.resolver(),
            endpoint: endpoint.clone(),
            guest_listener: block_on(async { tokio::net::TcpListener::from_std(host.listener.try_clone()?) })?,
            client: host.client.clone(),
            vault: host.vault.clone(),
            provider: Arc::<FakeProvider>::default(),
            check_host: Box::new(|_| Ok(())),
            general_vms: Some(bidder::GeneralVms { provider: host.vms.clone(), check_host: Box::new(|_| Ok(())) }),
        };
        let bidder = block_on(bidder::Bidder::start(dependencies, options, &mut tasks))?;
        block_on(async { bidder.serve_public(public_listener, &mut tasks) });
        self.network.wait_for_offering(&host.account.did)?;
        Ok((bidder, (endpoint, tasks)))
    }

    /// Starts a requester. Its guests can call it only if `is_reachable`.
    fn start_requester(&self, is_reachable: bool, tasks: &mut TaskSet) -> Result<Rentals> {
        self.start_requester_with(rental::Options::default(), is_reachable, tasks)
    }

    #[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
    fn start_requester_with(
        &self,
        mut options: rental::Options,
        is_reachable: bool,
        tasks: &mut TaskSet,
    ) -> Result<Rentals> {
        let mut role = market::Requester {
            accounts: Arc::new(self.repository(&self.tenant)),
            vault: new_vault(),
            options: Default::default(),
            relays: Vec::new(),
            bidders: vec![self.host.account.did.clone()],
        };
        role.options.poll_interval = jiff::SignedDuration::from_millis(500);
        role.options.held_poll_interval = jiff::SignedDuration::from_hours(1);
        let endpoint = self.bind(links::SecretKey::generate())?;
        options.ticket = is_reachable.then(|| endpoint.ticket().to_string());
        let listener = block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))?;
        options.public_url = is_reachable.then_some(format!("http://{}", listener.local_addr()?).parse()?);
        let peers = market::Network::new(self.network.local.resolver(), Some(endpoint.clone()));
        block_on(async {
            let contracts = Contracts::open(role, peers, new_client().await?, Default::default()).await?;
            contracts.start(tasks);
            let rentals = Rentals::start(contracts, new_vault(), options, tasks).await?;
            for alpn in [links::http::ALPN, links::dumbpipe::ALPN] {
                endpoint.serve(alpn, links::http::server(rentals.guest_api()));
            }
            runtime::spawn(axum::serve(listener, rentals.guest_api()).into_future());
            Ok(rentals)
        })
    }

    /// Rents a VM with one secret, and starts its agent.
    fn rent(&self, rentals: &Rentals, request: Request, tasks: &mut TaskSet) -> Result<Guest> {
        let guest = self.rent_without_agent(rentals, request)?;
        block_on(async { guest_agent::start_service(&guest.agent, tasks) });
        Ok(guest)
    }

    fn rent_without_agent(&self, rentals: &Rentals, request: Request) -> Result<Guest> {
        let secret = SecretFile { path: SECRET_PATH.into(), value: SECRET.into(), mode: Some("0400".into()) };
        let id = block_on(rentals.request(&self.tenant.did, request, vec![secret]))?.id;
        self.guest_of(rentals, id)
    }

    /// Waits for the VM of a rental, and writes its files.
    fn guest_of(&self, rentals: &Rentals, id: String) -> Result<Guest> {
        let rental = wait(rentals.wait_for(&id, |rental| rental.phase != Phase::Requesting))?.context("no rental")?;
        let receipt = rental.receipt.with_context(|| format!("{:?}", rental.end))?;
        let vm_id = compute_api::MachineId(receipt.rsplit('/').next().unwrap().into());
        until("the VM", WAIT_TIMEOUT, || Ok(self.host.vms.vms.lock().contains_key(&vm_id)))?;
        let root = GuestRoot::new(&self.artifacts, &self.host.vms.vms.lock()[&vm_id].0)?;
        let host_key = PrivateKey::from(Ed25519Keypair::from_seed(&atproto::random_bytes()));
        root.write("/etc/ssh/ssh_host_ed25519_key", &host_key.to_openssh(LineEnding::LF)?)?;
        root.write("/run/guest-fqdn", "iroh://ticket\n")?;
        let agent = Agent::open(&root.path("/")).map_err(anyhow::Error::from_boxed)?;
        Ok(Guest { id, root, agent })
    }

    /// Checks that the secret is in the guest once its rental is ready, and in no record.
    fn expect_secret(&self, rentals: &Rentals, guest: &Guest, via: SecretsSource) -> Result<()> {
        let rental = wait(rentals.wait_for(&guest.id, |rental| rental.phase >= Phase::Ready))?.context("no rental")?;
        ensure!(rental.phase == Phase::Ready, "{rental:?}");
        assert_eq!(fs::read_to_string(guest.root.path(SECRET_PATH))?, SECRET);
        assert_eq!(fs::metadata(guest.root.path(SECRET_PATH))?.permissions().mode() & 0o777, 0o400);
        let contract = rentals.contracts().get(&guest.id).context("no contract")?;
        assert_eq!(contract.state.guest_events().latest(), Some(SecretsApplied { via, count: Some(1) }));
        for collection in Sender::Requester.collections().chain(Sender::Guest.collections()).chain([Vm::NSID]) {
            let records = json!([self.tenant.records(collection)?, self.host.account.records(collection)?]);
            ensure!(!records.to_string().contains(SECRET), "{collection} holds the secret");
        }
        Ok(())
    }

    /// Calls `getSecrets` for the rental of `owner` with the token that `caller` uses for its own secrets.
    fn get_secrets(&self, caller: &Guest, owner: &Guest) -> Result<u16> {
        let config = fs::read(caller.root.path("/etc/socialweb-guest-agent/secrets.json"))?;
        let config: guest_secrets::Config = serde_json::from_slice(&config)?;
        let token = wait(caller.agent.control_plane().token(&config.audience))??;
        let request = http::Request::get(format!("{GET_SECRETS_PATH}/{}", owner.id))
            .header("authorization", format!("Bearer {}", token.expose()))
            .body(Default::default())?;
        let client = self.bind(links::SecretKey::generate())?.client(config.ticket.context("no ticket")?.parse()?);
        Ok(block_on(links::http::send(&client, links::http::ALPN, request, 1 << 10))?.status().as_u16())
    }
}

impl Guest {
    /// Acts as a guest on another implementation's bidder, where the requester's script fetches the secrets.
    fn run_fetch_script(&self) -> Result<Running> {
        let address = OnNetwork { address: "iroh://ticket".into(), ..OnNetwork::default() };
        wait(self.agent.control_plane().publish(&address))??;
        let (agent, login) =
            (self.root.path("/socialweb-guest-agent"), self.root.path("/usr/local/bin/guest-login.sh"));
        symlink(&self.root.program, &agent)?;
        let script = format!("#!/bin/sh\nexec '{}' \"$@\"\n", agent.display());
        fs::write(&login, script)?;
        fs::set_permissions(login, fs::Permissions::from_mode(0o755))?;
        let programs = self.root.path("/usr/local/bin");
        symlink(&self.root.program, programs.join("dumbpipe"))?;
        let mut command = std::process::Command::new("sh");
        command.env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH")?));
        command.arg(self.root.path("/usr/local/lib/fetch-secrets.sh")).env("no_proxy", "*");
        Ok(Running(command.env("SOCIALWEB_GUEST_ROOT", self.root.directory.path()).spawn()?))
    }

    /// Subscribes to the requester's events without the agent, and returns the first frame.
    fn first_frame(&self, token: &str, cursor: u64) -> Result<Value> {
        let address = self.agent.control_plane().address();
        let mut request = format!("ws://{address}{SUBSCRIBE_PATH}?cursor={cursor}").into_client_request()?;
        request.headers_mut().insert("authorization", format!("Bearer {token}").parse()?);
        wait(async {
            let stream = tokio::net::TcpStream::connect(address).await?;
            let (mut socket, _) = tokio_tungstenite::client_async(request, stream).await?;
            Ok(serde_json::from_str(socket.next().await.context("no frame")??.to_text()?)?)
        })?
    }
}

#[test]
fn a_guest_fetches_only_its_own_secrets() -> Result<()> {
    let (fixture, mut tasks) = (Fixture::new()?, TaskSet::new(Shutdown::new()));
    let (_bidder, rentals) = (fixture.start_bidder()?, fixture.start_requester(true, &mut tasks)?);
    // The first two have the same public name, and so the same token subject.
    let mut guests = Vec::new();
    for name in ["a", "b"] {
        let mut request = Request::new(name);
        request.vm_name = Some("web".into());
        guests.push(fixture.rent(&rentals, request, &mut tasks)?);
    }
    guests.push(fixture.rent_without_agent(&rentals, Request::new("c"))?);
    let _script = guests[2].run_fetch_script()?;
    guests.iter().try_for_each(|guest| fixture.expect_secret(&rentals, guest, SecretsSource::GetSecrets))?;
    for (caller, owner, status) in [(0, 0, 200), (0, 1, 401), (0, 2, 401), (2, 0, 401)] {
        assert_eq!(fixture.get_secrets(&guests[caller], &guests[owner])?, status, "{caller} calls for {owner}");
    }
    assert_eq!(fixture.tenant.records(Secrets::NSID)?.len(), 0);
    fixture.relay.teardown()
}

#[test]
fn sealed_secrets_and_events_reach_a_guest_across_a_restart_of_the_bidder() -> Result<()> {
    let (fixture, mut tasks) = (Fixture::new()?, TaskSet::new(Shutdown::new()));
    let ((endpoint, bidder_tasks), rentals) = (fixture.start_bidder()?, fixture.start_requester(false, &mut tasks)?);
    let mut request = Request::new("sealed");
    let error = fixture.rent(&rentals, request.clone(), &mut tasks).map(drop).unwrap_err();
    ensure!(error.to_string().contains("allow sealed secrets"), "{error}");
    request.sealed_secrets = true;
    let guest = fixture.rent(&rentals, request, &mut tasks)?;
    fixture.expect_secret(&rentals, &guest, SecretsSource::Sealed)?;

    let (contracts, control_plane) = (rentals.contracts(), guest.agent.control_plane());
    let (mut events, mut other_feature) = block_on(async { (guest.agent.events(), guest.agent.events()) });
    wait(events.next_of::<Secrets>())?;
    block_on(contracts.send_guest_event(&guest.id, &AgentStart {}))?;
    let started = wait(events.next())?;
    assert_eq!(started.parse(), Some(AgentStart {}));

    bidder_tasks.shutdown().trigger();
    block_on(bidder_tasks.join(WAIT_TIMEOUT))?;
    block_on(endpoint.close());
    let _bidder = fixture.start_bidder()?;
    // The requester's first call can wait for its connection to the old bidder to time out. The event stays queued.
    let sent = block_on(contracts.send_guest_event(&guest.id, &R2Release {}));
    ensure!(sent.as_ref().err().is_none_or(market::Error::is_retryable), "{sent:?}");
    let release = wait(events.next())?;
    assert_eq!((release.seq, release.parse()), (started.seq + 1, Some(R2Release {})));
    wait(other_feature.next_of::<R2Release>())?;
    let reply = R2Released { ok: true, message: None };
    wait(control_plane.publish(&reply))??;
    let latest_reply = || contracts.get(&guest.id)?.state.guest_events().latest::<R2Released>();
    until("the guest's reply", WAIT_TIMEOUT, || Ok(latest_reply().as_ref() == Some(&reply)))?;

    let token = wait(control_plane.token(&guest.agent.config().audience))??;
    assert_eq!(serde_json::from_value::<GuestEvent>(guest.first_frame(token.expose(), started.seq)?)?, release);
    assert_eq!(guest.first_frame(token.expose(), release.seq + 1)?["error"], "FutureCursor");
    let error = guest.first_frame(&format!("{}x", token.expose()), 0).unwrap_err();
    ensure!(error.to_string().contains("401"), "{error}");
    let refusal = wait(control_plane.publish(&R2Release {}))?.unwrap_err();
    ensure!(matches!(&refusal, ControlPlaneError::Rejected { status, .. } if *status == 400), "{refusal}");
    ensure!(block_on(contracts.send_guest_event(&guest.id, &SecretsRequested {})).is_err());

    block_on(rentals.release(&guest.id))?;
    until("the deletion of the requester's events", WAIT_TIMEOUT, || {
        let collections = Sender::Requester.collections().chain([Event::NSID]);
        Ok(collections.map(|nsid| fixture.tenant.records(nsid)).collect::<Result<Vec<_>>>()?.concat().is_empty())
    })?;
    fixture.relay.teardown()
}
