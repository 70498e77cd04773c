//! Starts and restarts the two parties to a VM rental: the renter (requester) and the host (bidder).
//!
//! Each party has an account on a local AT Protocol network, where it publishes records, and an in-memory API server,
//! where it stores its state. The two accounts *vouch* for (trust) each other. The requester's state of one rental is a
//! *contract*, and a `Source` is an event stream that announces new records.

use anyhow::Result;
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use atproto::Secret;
use atproto::xrpc::{self, Call};
use atproto_server::LocalNetwork;
use controller_runtime::Client;
use e2e::WAIT_TIMEOUT;
use e2e::gateway::PASSWORD;
use jiff::{SignedDuration, Timestamp};
use market::{
    Bidder, Bids, Contracts, Driver, DriverOptions, Kind, Network, Repository, Requester, Role, Source, Table, VmHost,
    trust,
};
use market_protocol::records::{Endpoint, Heartbeat, Relays, Resources, Vm};
use market_protocol::requester::{self, Spec, Step};
use market_protocol::{Message, Record, RecordType, bidder, rkey};
use runtime::{Shutdown, TaskSet};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use tokio::sync::Mutex;

/// Each requested VM has one CPU.
pub(crate) const BIDDER_CPUS: usize = 3;
/// The bidder panics whenever it checks a VM of this name.
pub(crate) const PANICS_IN_CHECK: &str = "panics-in-check";
/// The bidder panics at the first start of a VM of this name.
pub(crate) const PANICS_IN_START: &str = "panics-in-start";
/// The bidder refuses the first two invitations for a VM of this name, as it does while it loads its guest image.
pub(crate) const REFUSED_AT_FIRST: &str = "refused-at-first";
/// A polling interval that is longer than any test, so that polling cannot hide a lost message.
const NEVER: SignedDuration = SignedDuration::from_hours(1);

pub(crate) struct Fixture {
    pub(crate) servers: LocalNetwork,
    /// The client with which the next started party reads records and calls its peer.
    pub(crate) network: Network,
    /// The callback of the next started requester.
    pub(crate) callback: Option<String>,
    pub(crate) requester: Party,
    pub(crate) bidder: Party,
    vms: Arc<FakeVms>,
}

impl Fixture {
    pub(crate) async fn new() -> Result<Self> {
        let servers = LocalNetwork::in_memory(atproto_server::Options::for_tests()).await?;
        let (requester, bidder) =
            (Party::new(&servers, "requester.test").await?, Party::new(&servers, "bidder.test").await?);
        trust::vouch(&requester.repository, bidder.repository.did()).await?;
        trust::vouch(&bidder.repository, requester.repository.did()).await?;
        let network = Network::new(servers.resolver(), Some(links::testing::endpoint().await));
        Ok(Self { servers, network, callback: None, requester, bidder, vms: Arc::default() })
    }

    pub(crate) async fn start_bidder(&self, sources: &[Source]) -> Result<Running<Bidder>> {
        let capacity = Resources { cpus: BIDDER_CPUS.try_into()?, memory_mib: 1 << 20, disk_mib: 1 << 20 };
        let mut options = bidder::Options::new(capacity, "https://bidder.invalid".into());
        options.poll_interval = NEVER;
        let role = Bidder::open(self.bidder.repository.clone(), &*self.bidder.vault, options, self.vms.clone()).await?;
        self.start(role, &self.bidder, sources).await
    }

    pub(crate) async fn start_requester(&self, sources: &[Source]) -> Result<Running<Requester>> {
        self.start_requester_with(sources, |_| {}).await
    }

    pub(crate) async fn start_requester_with(
        &self,
        sources: &[Source],
        configure: impl FnOnce(&mut Requester),
    ) -> Result<Running<Requester>> {
        let mut role = self.requester_role(sources);
        configure(&mut role);
        self.start(role, &self.requester, sources).await
    }

    /// Starts a requester that shares the stored contracts with others, and holds no shard yet.
    pub(crate) fn start_replica(&self, sharding: Arc<dyn market::Sharding>) -> Running<Requester> {
        let (role, client) = (self.requester_role(&[]), self.requester.client.clone());
        Running::start(Driver::open_sharded(role, self.network.clone(), client, DriverOptions::default(), sharding))
    }

    fn requester_role(&self, sources: &[Source]) -> Requester {
        let mut options = requester::Options::default();
        (options.bid_window, options.held_poll_interval) = (NEVER, NEVER);
        options.callback.clone_from(&self.callback);
        // Without a stream, only polling finds a reply that takes longer than the call.
        if !sources.is_empty() {
            options.poll_interval = NEVER;
        }
        Requester {
            accounts: Arc::new(self.requester.repository.clone()),
            vault: self.requester.vault.clone(),
            options,
            relays: vec![self.servers.relay_url().clone()],
            bidders: vec![self.bidder.repository.did().clone()],
        }
    }

    async fn start<R: Role>(&self, role: R, party: &Party, sources: &[Source]) -> Result<Running<R>> {
        let options = DriverOptions { sources: sources.into(), public_url: None };
        Ok(Running::start(Driver::open(role, self.network.clone(), party.client.clone(), options).await?))
    }

    /// Serves the bidder's methods on a peer-to-peer endpoint, and publishes the records that let requesters find it.
    pub(crate) async fn advertise(&self, bids: &Bids) -> Result<links::Endpoint> {
        let endpoint = links::testing::endpoint().await;
        endpoint.serve(links::dumbpipe::ALPN, links::http::server(bids.router()));
        let address = Endpoint { kind: "iroh".into(), address: endpoint.ticket().to_string() };
        let offering = self.bidder.publish(&bids.role().options().offering(vec![address], Timestamp::now())).await?;
        self.bidder.publish(&Heartbeat { offering: offering.uri }).await?;
        Ok(endpoint)
    }

    pub(crate) async fn request(&self, contracts: &Contracts, name: &str) -> Result<()> {
        let vm = Vm { role: name.into(), user_data: "#cloud-config\n".into(), cpus: Some(1), ..Vm::default() };
        let mut spec = Spec::new(name.into(), vm);
        spec.wait_for_network = false;
        Ok(contracts.request(self.requester.repository.did(), spec, BTreeMap::new()).await?)
    }

    pub(crate) async fn wait_for_vms(&self, count: usize) -> Result<()> {
        until(&format!("{count} VMs"), async || Ok(self.vms.running.lock().await.len() == count)).await
    }

    /// Counts the requester's records of type `T`.
    pub(crate) async fn count_records<T: RecordType>(&self) -> Result<usize> {
        let pds = xrpc::Client::new(e2e::gateway::http_client(), self.servers.pds_url().clone());
        let list = Call::query("com.atproto.repo.listRecords").param("repo", self.requester.repository.did());
        let output: Value = pds.call(&list.param("collection", T::NSID)).await?;
        Ok(output["records"].as_array().map_or(0, Vec::len))
    }
}

/// The account and the storage of one party, which outlive its restarts.
pub(crate) struct Party {
    pub(crate) repository: Repository,
    pub(crate) client: Client,
    vault: Arc<vault::Embedded>,
}

impl Party {
    async fn new(servers: &LocalNetwork, handle: &str) -> Result<Self> {
        let did = servers.ensure_account(handle, PASSWORD).await?.did;
        let store = Arc::new(store::Memory::new(Default::default()));
        let definitions = [apimachinery::builtin::definitions(), market::definitions()].concat();
        let no_initial_objects = |_: &str| Vec::new();
        let server = apiserver::ServerBuilder::open(
            store.clone(),
            definitions,
            no_initial_objects,
            Default::default(),
            Default::default(),
        )
        .await?
        .build();
        let admin = UserInfo { name: "admin".into(), groups: vec![GROUP_MASTERS.into()], ..UserInfo::default() };
        Ok(Self {
            repository: Repository::password(servers.resolver(), did, Secret::new(PASSWORD)),
            client: Client::new(Arc::new(server.local(admin)), "root"),
            vault: Arc::new(vault::Embedded::new(store)),
        })
    }

    /// Returns the stored states of a kind.
    pub(crate) async fn objects(&self, kind: Kind) -> Result<Vec<Value>> {
        Ok(Table::new(self.client.clone(), kind).list().await?.into_iter().map(|object| object.state).collect())
    }

    /// Stores a message, as the party does when it cannot decide on one at once.
    pub(crate) async fn store_message(&self, message: &Message) -> Result<()> {
        let hash = atproto::sha256(format!("{} ", message.id()));
        let name = format!("message-{}", data_encoding::HEXLOWER.encode(&hash[..12]));
        let state = json!({"type": "Message", "message": message, "receivedAt": Timestamp::now()});
        Ok(Table::new(self.client.clone(), Kind::StateSync).put(&market::Object::new(name, state)).await?)
    }

    /// Causes unrelated events until the party has stored its position in a stream.
    pub(crate) async fn wait_for_cursor(&self) -> Result<()> {
        until("a stored cursor", async || {
            self.publish(&Relays { relays: Vec::new() }).await?;
            Ok(self.objects(Kind::StateSync).await?.iter().any(|state| state["type"] == "Cursor"))
        })
        .await
    }

    async fn publish(&self, fields: &impl RecordType) -> Result<Record> {
        let record = Record::new(self.repository.did(), rkey::singleton(), fields, Timestamp::now())?;
        self.repository.put(&record).await?;
        Ok(record)
    }
}

/// A started party.
pub(crate) struct Running<R: Role> {
    driver: Driver<R>,
    tasks: TaskSet,
}

impl<R: Role> Running<R> {
    fn start(driver: Driver<R>) -> Self {
        let mut tasks = TaskSet::new(Shutdown::new());
        driver.start(&mut tasks);
        Self { driver, tasks }
    }

    /// Cancels the party's tasks. As in a crash, they save nothing.
    pub(crate) async fn stop(self) -> Result<()> {
        self.tasks.shutdown().trigger();
        Ok(self.tasks.join(WAIT_TIMEOUT).await?)
    }
}

impl Running<Requester> {
    pub(crate) async fn wait_for_step(&self, name: &str, step: Step) -> Result<()> {
        let reached =
            until(&format!("{step:?}"), async || Ok(self.get(name).is_some_and(|object| object.state.step() == step)))
                .await;
        reached.map_err(|error| error.context(format!("the contract is {:?}", self.get(name))))
    }
}

impl<R: Role> std::ops::Deref for Running<R> {
    type Target = Driver<R>;

    fn deref(&self) -> &Driver<R> {
        &self.driver
    }
}

#[derive(Default)]
struct FakeVms {
    running: Mutex<BTreeSet<String>>,
    has_panicked: AtomicBool,
    refusals: AtomicUsize,
}

#[async_trait::async_trait]
impl VmHost for FakeVms {
    fn check(&self, vm: &Vm) -> Result<(), bidder::HostRefusal> {
        assert_ne!(vm.role, PANICS_IN_CHECK, "a deliberate panic");
        if vm.role == REFUSED_AT_FIRST && self.refusals.fetch_add(1, Ordering::SeqCst) < 2 {
            return Err(bidder::HostRefusal::Declined("the guest image is loading; try again in a few seconds".into()));
        }
        Ok(())
    }

    async fn start(&self, id: &str, bid: &bidder::Bid) -> market::Result<()> {
        if bid.vm.role == PANICS_IN_START {
            assert!(self.has_panicked.swap(true, Ordering::SeqCst), "a deliberate panic");
        }
        self.running.lock().await.insert(id.into());
        Ok(())
    }

    async fn destroy(&self, id: &str) -> market::Result<()> {
        self.running.lock().await.remove(id);
        Ok(())
    }
}

/// Polls `condition` until it holds.
pub(crate) async fn until(description: &str, condition: impl AsyncFn() -> Result<bool>) -> Result<()> {
    let wait = test_support::Wait::new(description);
    while !condition().await? {
        let interval = wait.next_interval(&false)?;
        tokio::time::sleep(interval).await;
    }
    Ok(())
}
