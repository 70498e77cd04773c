//! Tests `requester::Requester`, the `NodeProvider` that rents VMs, in this process against a bidder with simulated machines.
//!
//! The requester keeps its state, one *contract* per VM, in memory. It rents for the account `tenant`. The VMs boot but
//! cannot reach it, so they never join a cluster.

use super::*;
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use async_trait::async_trait;
use compute_api::conformance::{self, Harness};
use compute_api::{MachineId, MachineState, NodeProvider, NodeRequest, ProvisionError, Secret};
use controller_runtime::{Client, FakeApi, InformerOptions, Informers};
use market::{Contracts, DriverOptions, Repository, TokenIssuer};
use requester::{Requester, Timeouts};
use runtime::{Shutdown, TaskSet};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;
use vault::Vault;

const ACCOUNT_ID: &str = "0123456789abcdef";
/// The server's unique name for the cluster `test`. It ends with the ID of the owner's account.
const LOGICAL_CLUSTER: &str = "test-01234567-0123456789abcdef";

struct Fixture<'a> {
    network: &'a atproto_server::LocalNetwork,
    tenant: &'a atproto::Did,
    /// The API and the machines of the first bidder.
    bidder: Option<(Kubectl, e2e::SimulatedHost)>,
    /// Holds the account and its Cluster.
    client: Client,
    /// Holds the contracts.
    api_server: apiserver::Server,
    vault: Arc<dyn Vault>,
    endpoint: links::Endpoint,
    join_timeout: Duration,
    /// The state and the tasks of the most recently opened requester.
    running: Mutex<Option<(Contracts, TaskSet)>>,
}

impl<'a> Fixture<'a> {
    async fn new(market: &'a Market) -> Result<Self> {
        let client = Client::wildcard(Arc::new(FakeApi::default()));
        let mut workspace = api::Workspace::for_account(market.tenant.did.as_str());
        workspace.spec.cluster = Some(ACCOUNT_ID.into());
        client.cluster("root").create(&workspace).await?;
        let mut cluster = api::Cluster::default();
        cluster.metadata.name = Some("test".into());
        let mut cluster = client.cluster(ACCOUNT_ID).create(&cluster).await?;
        cluster.status.logical_cluster = Some(LOGICAL_CLUSTER.into());
        client.cluster(ACCOUNT_ID).update_status(&cluster).await?;
        let store = Arc::new(store::Memory::new(Default::default()));
        let definitions = [apimachinery::builtin::definitions(), market::definitions()].concat();
        let no_initial_objects = |_: &str| Vec::new();
        let builder = apiserver::ServerBuilder::open(
            store.clone(),
            definitions,
            no_initial_objects,
            Default::default(),
            Default::default(),
        )
        .await?;
        let link_options = links::Options { relays: vec![market.relay.url.parse()?], ..links::testing::options() };
        Ok(Self {
            network: &market.network.local,
            tenant: &market.tenant.did,
            bidder: market.bidders.first().map(|bidder| (bidder.kubectl(), bidder.simulated_host().unwrap().clone())),
            client,
            api_server: builder.build(),
            vault: Arc::new(vault::Embedded::new(store)),
            endpoint: links::Endpoint::bind(links::SecretKey::generate(), link_options).await?,
            join_timeout: Duration::from_secs(3600),
            running: Mutex::default(),
        })
    }

    async fn contract(&self, id: &MachineId) -> Option<market_protocol::requester::Contract> {
        Some(self.running.lock().await.as_ref()?.0.get(&id.0)?.state.clone())
    }

    /// Returns the bidder's VM for a machine.
    fn vm(&self, id: &MachineId) -> Option<e2e::Machine> {
        let (kubectl, host) = self.bidder.as_ref()?;
        let bids = kubectl.list(&["bids"]).unwrap();
        let bid = bids.iter().map(Value::to_string).find(|bid| bid.contains(&format!("node-{id}")))?;
        host.machines().unwrap().into_iter().find(|vm| bid.contains(&vm.id()))
    }
}

#[async_trait]
impl Harness for Fixture<'_> {
    type Provider = Requester;

    async fn open(&self) -> Requester {
        let mut running = self.running.lock().await;
        if let Some((_, tasks)) = running.take() {
            tasks.shutdown().trigger();
            tasks.join(WAIT_TIMEOUT).await.unwrap();
        }
        let (local, password) = (self.network, atproto::Secret::new(e2e::gateway::PASSWORD));
        let mut role = market::Requester {
            accounts: Arc::new(Repository::password(local.resolver(), self.tenant.clone(), password)),
            vault: self.vault.clone(),
            options: Default::default(),
            relays: vec![local.relay_url().clone()],
            bidders: Vec::new(),
        };
        role.options.held_poll_interval = role.options.poll_interval;
        let network = market::Network::new(local.resolver(), Some(self.endpoint.clone()));
        let admin = UserInfo { name: "admin".into(), groups: vec![GROUP_MASTERS.into()], ..UserInfo::default() };
        let root = Client::new(Arc::new(self.api_server.local(admin)), "root");
        let contracts = Contracts::open(role, network, root, DriverOptions::default()).await.unwrap();
        let options = requester::Options {
            ticket: self.endpoint.ticket().to_string(),
            relay_ca_pem: None,
            agent_url: "https://unused.invalid".into(),
            agent_sha256: "0".repeat(64),
            timeouts: Timeouts { join: self.join_timeout, grace_period: WAIT_TIMEOUT, bidder_cooldown: Duration::ZERO },
        };
        let (informers, mut tasks) =
            (Informers::new(&self.client, InformerOptions::default()), TaskSet::new(Shutdown::new()));
        let requester = Requester::start(
            contracts.clone(),
            self.client.clone(),
            &informers,
            self.vault.clone(),
            options,
            &mut tasks,
        )
        .await;
        informers.start(&mut tasks);
        *running = Some((contracts, tasks));
        requester.unwrap()
    }

    fn request(&self, id: &MachineId) -> NodeRequest {
        let fields = [
            "server",
            "cluster",
            "nodeName",
            "certificateAuthority",
            "podCidr",
            "clusterCidr",
            "serviceCidr",
            "clusterDns",
            "clusterDomain",
        ];
        NodeRequest {
            id: id.clone(),
            cluster: LOGICAL_CLUSTER.into(),
            node_name: id.0.clone(),
            cpus: 1,
            memory_mib: 512,
            boot_config: json!(BTreeMap::from(fields.map(|field| (field, "")))).to_string(),
            join_secret: Secret::new(format!("the secret of {id}")),
        }
    }

    fn bad_request(&self, id: &MachineId) -> NodeRequest {
        NodeRequest { cpus: 0, ..self.request(id) }
    }

    async fn destroy(&self, id: &MachineId) {
        until("a VM to kill", WAIT_TIMEOUT, || Ok(self.vm(id).is_some_and(|vm| vm.kill().is_ok()))).unwrap();
    }

    /// Lists the secrets, contract and VM that remain of a machine. Releasing is asynchronous, so this waits for the
    /// cleanup of a contract that has ended.
    async fn traces(&self, id: &MachineId) -> Vec<String> {
        let started = Instant::now();
        loop {
            let contract = self.contract(id).await;
            let mut traces = self.vault.list(&format!("requester/join/{id}")).await.unwrap();
            traces.extend(contract.iter().map(|contract| format!("a contract at step {:?}", contract.step())));
            traces.extend(self.vm(id).map(|vm| vm.id()));
            if traces.is_empty()
                || contract.is_some_and(|contract| contract.outcome.is_none())
                || started.elapsed() > WAIT_TIMEOUT
            {
                return traces;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// How long the conformance suite waits for a state change.
    fn state_timeout(&self) -> Duration {
        WAIT_TIMEOUT
    }
}

/// Provisions a machine, and returns its first state other than `Starting`.
fn rent(fixture: &Fixture<'_>, requester: &Requester, id: &MachineId) -> Result<MachineState> {
    block_on(requester.provision(&fixture.request(id), &Default::default()))?;
    until("the auction's result", WAIT_TIMEOUT, || Ok(block_on(requester.observe(id)) != MachineState::Starting))?;
    Ok(block_on(requester.observe(id)))
}

#[test]
fn only_the_token_of_the_node_itself_obtains_its_secrets() -> Result<()> {
    let market = Market::simulated(1, &[])?;
    let (tenant, bidder) = (&market.tenant.did, &market.bidders[0]);
    // With the bidder's key, the test can sign the same tokens that the bidder issues to its VMs.
    bidder.stop()?;
    let issuer = block_on(TokenIssuer::open(&open_vault(&bidder.state())?))?;
    bidder.start()?;
    let fixture = block_on(Fixture::new(&market))?;
    let requester = block_on(fixture.open());
    let [own, other] = &["own", "other"].map(|name| MachineId(name.into()));
    for id in [own, other] {
        assert_eq!(rent(&fixture, &requester, id)?, MachineState::Running);
    }
    let sign = |issuer: &TokenIssuer, id, audience: &str| {
        let contract = block_on(fixture.contract(id)).unwrap();
        let identity = contract.winner.unwrap().bid.identity.unwrap();
        issuer.sign(&identity.issuer_uri, &identity.subject_for(tenant, &contract.spec.vm.role), audience)
    };
    let (server, guest) = (block_on(links::testing::endpoint()), block_on(links::testing::endpoint()));
    server.serve(links::http::ALPN, links::http::server(requester.guest_api()));
    let get_secrets = |token: &atproto::Secret| {
        let request = http::Request::get("/xrpc/com.publicdomainrelay.temp.compute.secrets.getSecrets/own")
            .header("authorization", format!("Bearer {}", token.expose()))
            .body(Default::default())?;
        let response =
            block_on(links::http::send(&guest.client(server.ticket()), links::http::ALPN, request, 1 << 20))?;
        anyhow::Ok((response.status().as_u16(), serde_json::from_slice::<Value>(response.body())?))
    };

    let audience = format!("api://ATProto?actx={tenant}");
    let unrelated_issuer = block_on(TokenIssuer::open(&*fixture.vault))?;
    for (case, token) in [
        ("another node", sign(&issuer, other, &audience)),
        ("another audience", sign(&issuer, own, "api://other")),
        ("another key", sign(&unrelated_issuer, own, &audience)),
        ("not a JWT", atproto::Secret::new("text")),
    ] {
        let (status, body) = get_secrets(&token)?;
        assert_eq!((status, &body["error"]), (401, &json!("Unauthorized")), "{case}: {body}");
    }
    let token = sign(&issuer, own, &audience);
    let (status, files) = get_secrets(&token)?;
    assert_eq!((status, &files[1]["value"]), (200, &json!("the secret of own")), "{files}");
    assert!(!(public_records(&market.tenant)? + &public_records(&bidder.account)?).contains("the secret of"));
    block_on(requester.joined(own));
    assert_eq!(get_secrets(&token)?.0, 404, "the secrets are deleted once the node has joined");

    // The bidder's operator ends both VMs with kubectl.
    let operator = bidder.kubectl();
    until("two ComputeVMs", WAIT_TIMEOUT, || Ok(operator.list(&["computevms"])?.len() == 2))?;
    let vms = operator.list(&["computevms"])?;
    let [first, second] = [string(&vms[0]["metadata"]["name"])?, string(&vms[1]["metadata"]["name"])?];
    operator.run_ok(&["delete", "computevm", &first])?;
    assert_eq!(bidder.machines()?.iter().filter(|vm| vm.id() == first).count(), 0, "the deletion waits for the VM");
    operator.run_ok(&["patch", "computevm", &second, "--type=merge", r#"--patch={"spec":{"release":true}}"#])?;
    until("the loss of both machines", WAIT_TIMEOUT, || {
        Ok([own, other].iter().all(|id| matches!(block_on(requester.observe(id)), MachineState::Lost { .. })))
    })?;

    for id in [own, other] {
        assert_eq!(block_on(requester.release(id)), Ok(()));
        assert_eq!(block_on(fixture.traces(id)), [""; 0]);
    }
    drop(fixture);
    teardown(market)
}

#[test]
fn an_outage_of_the_link_relay_is_named_and_makes_the_scaler_back_off() -> Result<()> {
    let market = Market::simulated(0, &[])?;
    let fixture = block_on(Fixture::new(&market))?;
    let requester = block_on(fixture.open());
    // Bidders that share the relay stop their heartbeats, so the market looks empty.
    market.relay.crash();
    block_on(fixture.endpoint.offline());
    let result = block_on(requester.provision(&fixture.request(&MachineId("node".into())), &Default::default()));
    let expected = format!("its own link relay {}", market.relay.url);
    assert!(matches!(&result, Err(ProvisionError::Declined(reason)) if reason.contains(&expected)), "{result:?}");
    drop(fixture);
    market.teardown()
}

mod extended {
    use super::*;

    #[test]
    fn a_bidder_that_gave_a_node_a_short_lifetime_is_avoided() -> Result<()> {
        let bidders = vec![Launch::with_flags(&["--max-lifetime=1h"]); 2];
        let market = Market::with_options(MarketOptions { bidders, ..MarketOptions::simulated(2) })?;
        let fixture = block_on(Fixture::new(&market))?;
        let requester = block_on(fixture.open());
        let ids = ["first", "second"].map(|name| MachineId(name.into()));
        let mut winners = Vec::new();
        for id in &ids {
            assert_eq!(rent(&fixture, &requester, id)?, MachineState::Running);
            let contract = block_on(fixture.contract(id)).context("no contract")?;
            assert!(contract.invited.iter().all(|bidder| !winners.contains(bidder)), "{:?}", contract.invited);
            winners.push(contract.winner.context("no winner")?.bid.bidder().clone());
        }
        for id in &ids {
            assert_eq!(block_on(requester.release(id)), Ok(()));
            assert_eq!(block_on(fixture.traces(id)), [""; 0]);
        }
        drop(fixture);
        teardown(market)
    }
}

mod long {
    use super::*;

    #[test]
    fn the_requester_passes_the_conformance_suite() -> Result<()> {
        let market = Market::simulated(1, &[])?;
        block_on(conformance::run(&block_on(Fixture::new(&market))?));
        teardown(market)
    }

    #[test]
    fn a_bidder_whose_vm_does_not_join_is_avoided_even_after_the_cooldown() -> Result<()> {
        let market = Market::simulated(2, &[])?;
        let fixture = Fixture { join_timeout: Duration::ZERO, ..block_on(Fixture::new(&market))? };
        let requester = block_on(fixture.open());
        let mut remaining: Vec<_> = market.bidders.iter().map(|bidder| bidder.account.did.clone()).collect();
        for id in ["first", "second"].map(|name| MachineId(name.into())) {
            let state = rent(&fixture, &requester, &id)?;
            let contract = block_on(fixture.contract(&id)).context("no contract")?;
            assert!(contract.invited.iter().all(|bidder| remaining.contains(bidder)), "{:?}", contract.invited);
            let winner = contract.winner.context("no winner")?.bid.bidder().clone();
            assert_eq!(
                state,
                MachineState::Lost { reason: format!("the VM on bidder {winner} did not join the cluster within 0s") }
            );
            remaining.retain(|bidder| *bidder != winner);
            assert_eq!(block_on(requester.release(&id)), Ok(()));
            until("the end of the contract", WAIT_TIMEOUT, || Ok(!requester.is_rented(&id)))?;
        }
        drop(fixture);
        teardown(market)
    }

    #[test]
    fn an_account_with_many_unfinished_releases_rents_no_further_node() -> Result<()> {
        let market = Market::simulated(0, &[])?;
        let fixture = block_on(Fixture::new(&market))?;
        block_on(async {
            let requester = fixture.open().await;
            // Without its tasks, the requester finishes no clean-up, as when the account's server is down.
            let (_, tasks) = fixture.running.lock().await.take().context("the requester is not running")?;
            let ids: Vec<_> = (0..64).map(|index| MachineId(format!("node{index}"))).collect();
            requester.provision(&fixture.request(&ids[0]), &Default::default()).await?;
            tasks.shutdown().trigger();
            tasks.join(WAIT_TIMEOUT).await?;
            for id in &ids {
                requester.provision(&fixture.request(id), &Default::default()).await?;
            }
            let releases = futures_util::future::try_join_all(ids.iter().map(|id| requester.release(id)));
            releases.await.map_err(anyhow::Error::msg)?;
            let error = requester
                .provision(&fixture.request(&MachineId("next".into())), &Default::default())
                .await
                .unwrap_err();
            assert!(error.to_string().contains("64 released nodes"), "{error}");
            anyhow::Ok(())
        })?;
        drop(fixture);
        market.teardown()
    }
}
