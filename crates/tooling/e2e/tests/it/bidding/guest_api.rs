//! Tests the API from which a rented VM (*guest*) obtains *workload tokens*, the JWTs that identify it to its renter.
//!
//! The VM's host (the *bidder*) and the renter run in this process, and the renter keeps one *contract* per VM. The VM
//! provider is a fake that records each VM's boot settings, with which the test acts as that guest: it *binds* an SSH
//! key with the secret from those settings, and logs in with it.

mod drain;
mod general_vms;

use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use atproto::http::{Request, Response};
use compute_api::{Accepted, MachineId, MachineState, NodeProvider, NodeRequest, ProvisionError};
use controller_runtime::{Client, FakeApi};
use e2e::gateway::{PASSWORD, block_on, outcome, output, send, string};
use e2e::market::Network;
use e2e::{WAIT_TIMEOUT, until};
use market::{Contracts, Repository};
use market_protocol::RecordType;
use market_protocol::records::{OnNetwork, Resources, TerminationReason, Vm};
use market_protocol::requester::{Contract, Spec, Step};
use node_api::{GuestBoot, JoinSecret, LinkBoot};
use parking_lot::Mutex;
use runtime::{Shutdown, TaskSet};
use serde_json::{Value, json};
use ssh_key::private::Ed25519Keypair;
use ssh_key::{HashAlg, LineEnding, PrivateKey};
use std::collections::BTreeMap;
use std::sync::Arc;
use transport::drain::Drain;
use vault::Vault;

const GRANTED_AUDIENCE: &str = "api://secrets?actx=test";

#[derive(Default)]
struct FakeProvider {
    machines: Mutex<BTreeMap<MachineId, NodeRequest>>,
    /// A test holds this lock to keep `provision` from returning.
    start_lock: tokio::sync::Mutex<()>,
}

#[async_trait]
impl NodeProvider for FakeProvider {
    async fn provision(
        &self,
        request: &NodeRequest,
        options: &compute_api::ProvisionOptions,
    ) -> Result<Accepted, ProvisionError> {
        options.select_architecture(&self.architectures())?;
        self.machines.lock().insert(request.id.clone(), request.clone());
        let _guard = self.start_lock.lock().await;
        Ok(Accepted { expiry: None })
    }

    async fn observe(&self, id: &MachineId) -> MachineState {
        let exists = self.machines.lock().contains_key(id);
        if exists { MachineState::Running } else { MachineState::Lost { reason: "it was removed".into() } }
    }

    async fn joined(&self, _: &MachineId) {}

    async fn release(&self, id: &MachineId) -> Result<(), String> {
        self.machines.lock().remove(id);
        Ok(())
    }

    async fn list(&self) -> Result<Vec<MachineId>, String> {
        Ok(self.machines.lock().keys().cloned().collect())
    }

    fn architectures(&self) -> Vec<compute_api::Architecture> {
        vec![compute_api::Architecture::NATIVE]
    }

    fn is_rented(&self, _: &MachineId) -> bool {
        false
    }

    async fn cloud_offerings(&self) -> Option<Vec<compute_api::pricing::Offering>> {
        None
    }

    fn bill(&self, _: &MachineId) -> Option<compute_api::pricing::Bill> {
        None
    }
}

struct Fixture {
    provider: Arc<FakeProvider>,
    bidder_vault: Arc<dyn Vault>,
    bidder_client: Client,
    drain: Drain,
    contracts: Contracts,
    tenant: atproto::Did,
    ticket: String,
    _tasks: TaskSet,
    network: Network,
}

impl Fixture {
    fn start() -> Result<Self> {
        Self::with_general_vms(None, links::testing::options())
    }

    fn with_general_vms(general_vms: Option<bidder::GeneralVms>, link_options: links::Options) -> Result<Self> {
        let bind_endpoint = || block_on(links::Endpoint::bind(links::SecretKey::generate(), link_options.clone()));
        let network = Network::local()?;
        let (tenant, host) = (network.account("tenant.test")?, network.account("host.test")?);
        tenant.vouch_for(&host.did)?;
        host.vouch_for(&tenant.did)?;
        let resolver = network.local.resolver();
        let repository = |did| Repository::password(resolver.clone(), did, atproto::Secret::new(PASSWORD));
        let new_client = || Client::new(Arc::new(FakeApi::default()), "root");
        let new_vault = || Arc::new(vault::Embedded::new(Arc::new(store::Memory::new(Default::default()))));
        let (provider, bidder_vault) = (Arc::<FakeProvider>::default(), new_vault());
        let mut tasks = TaskSet::new(Shutdown::new());

        let guest_listener = block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))?;
        let capacity = Resources { cpus: 4, memory_mib: 8 << 10, disk_mib: 20 << 10 };
        let options = bidder::Options::new(capacity, format!("http://{}", guest_listener.local_addr()?));
        let drain = options.drain.clone();
        let bidder_client = new_client();
        let dependencies = bidder::Dependencies {
            repository: repository(host.did.clone()),
            sign_in: None,
            resolver: resolver.clone(),
            endpoint: bind_endpoint()?,
            guest_listener,
            client: bidder_client.clone(),
            vault: bidder_vault.clone(),
            provider: provider.clone(),
            check_host: Box::new(|_| Ok(())),
            general_vms,
        };
        block_on(bidder::Bidder::start(dependencies, options, &mut tasks))?;
        network.wait_for_offering(&host.did)?;

        let mut role = market::Requester {
            accounts: Arc::new(repository(tenant.did.clone())),
            vault: new_vault(),
            options: Default::default(),
            relays: Vec::new(),
            bidders: vec![host.did],
        };
        role.options.held_poll_interval = role.options.poll_interval;
        let endpoint = bind_endpoint()?;
        let (ticket, peers) = (endpoint.ticket().to_string(), market::Network::new(resolver, Some(endpoint)));
        let contracts = block_on(Contracts::open(role, peers, new_client(), Default::default()))?;
        block_on(async { contracts.start(&mut tasks) });
        Ok(Self {
            provider,
            bidder_vault,
            bidder_client,
            drain,
            contracts,
            tenant: tenant.did,
            ticket,
            _tasks: tasks,
            network,
        })
    }

    /// Requests a VM of the default size, which is half of the bidder's capacity.
    fn request(&self, name: &str) -> Result<()> {
        let user_data = node_api::cloud_config::render(
            &LinkBoot {
                version: LinkBoot::VERSION,
                ticket: self.ticket.clone(),
                contract: name.into(),
                audience: GRANTED_AUDIENCE.into(),
                agent_url: "https://gateway.test/agent".into(),
                agent_sha256: "0".repeat(64),
                relay_ca_pem: None,
            },
            node_api::Architecture::Amd64,
        )?;
        let mut spec = Spec::new(name.into(), Vm { role: name.into(), user_data, ..Vm::default() });
        spec.token_audiences.push(GRANTED_AUDIENCE.into());
        Ok(block_on(self.contracts.request(&self.tenant, spec, BTreeMap::new()))?)
    }

    fn rent(&self, name: &str) -> Result<Guest> {
        self.request(name)?;
        // The bidder confirms a rental with a receipt record, whose key (`rkey`) is the VM's ID.
        let contract = self.wait_for(name, |contract| contract.step() == Step::Receipt)?;
        let id = MachineId(contract.winner.and_then(|winner| winner.receipt).unwrap().uri.rkey.to_string());
        until("the VM", WAIT_TIMEOUT, || Ok(block_on(self.provider.observe(&id)) == MachineState::Running))?;
        let request = self.provider.machines.lock()[&id].clone();
        Ok(Guest {
            boot: serde_json::from_str(&request.boot_config)?,
            bind_secret: serde_json::from_str::<JoinSecret>(request.join_secret.expose())?.token,
            key: Ed25519Keypair::from_seed(&atproto::random_bytes()).into(),
            request,
        })
    }

    fn wait_for(&self, name: &str, predicate: impl Fn(&Contract) -> bool) -> Result<Contract> {
        let current = || self.contracts.get(name).map(|object| object.state.clone()).context("no contract");
        until(name, WAIT_TIMEOUT, || Ok(predicate(&current()?))).with_context(|| format!("{:?}", current()))?;
        current()
    }
}

#[derive(Clone)]
struct Guest {
    request: NodeRequest,
    boot: GuestBoot,
    bind_secret: String,
    key: PrivateKey,
}

impl Guest {
    fn post(&self, path: &str, body: Value) -> Result<Request> {
        Ok(Request::post(
            format!("{}/v1/{path}", self.boot.control_plane).parse()?,
            "application/json",
            body.to_string(),
        ))
    }

    fn sign(&self, message: &str) -> Result<String> {
        Ok(self.key.sign("prove-sshd", HashAlg::Sha512, message.as_bytes())?.to_pem(LineEnding::LF)?)
    }

    fn bind(&self) -> Result<Response> {
        let body = json!({
            "role": self.boot.role,
            "bind_secret": self.bind_secret,
            "host_key": format!("{} root@guest\n", self.key.public_key().to_openssh()?),
            "signature": self.sign(&self.bind_secret)?,
        });
        send(self.post("auth/sshsig/bind", body)?)
    }

    fn request_challenge(&self) -> Result<Response> {
        send(self.post("auth/sshsig/challenge", json!({"role": self.boot.role}))?)
    }

    fn answer(&self, challenge: &Response) -> Result<Response> {
        let challenge = string(&output(challenge)?["data"]["challenge"])?;
        let body = json!({"role": self.boot.role, "challenge": challenge, "signature": self.sign(&challenge)?});
        send(self.post("auth/sshsig/login", body)?)
    }

    fn log_in(&self) -> Result<String> {
        output(&self.bind()?)?;
        string(&output(&self.answer(&self.request_challenge()?)?)?["auth"]["client_token"])
    }

    fn request_token(&self, login_token: &str, audience: &str) -> Result<Response> {
        let hash = data_encoding::HEXLOWER.encode(&atproto::sha256(audience)[..8]);
        let url = format!("{}/v1/identity/oidc/token/guest-{}-{hash}", self.boot.control_plane, self.boot.role);
        send(Request::get(url.parse()?).header("x-vault-token".parse()?, login_token))
    }

    fn token(&self, audience: &str) -> Result<String> {
        string(&output(&self.request_token(&self.log_in()?, audience)?)?["data"]["token"])
    }

    fn events_audience(&self) -> String {
        format!("api://guest-kcp?actx={}", self.boot.role)
    }

    fn report_address(&self, token: &str, address: &str) -> Result<String> {
        let record = json!({"$type": OnNetwork::NSID, "address": address});
        let body = json!({"acceptUri": self.boot.accept_uri, "acceptCid": self.boot.accept_cid, "record": record});
        Ok(outcome(&send(self.post("events", body)?.header(http::header::AUTHORIZATION, format!("Bearer {token}")))?))
    }
}

fn expect_forbidden(response: Response, expected: &str) -> Result<()> {
    let body: Value = response.json().unwrap_or_default();
    ensure!(response.status == 403 && string(&body["errors"][0])?.contains(expected), "{expected}: {body}");
    Ok(())
}

#[test]
fn a_guest_obtains_only_its_own_granted_tokens() -> Result<()> {
    let fixture = Fixture::start()?;
    let (own, other) = (fixture.rent("own")?, fixture.rent("other")?);
    assert_ne!(own.request.cluster, other.request.cluster, "rented VMs must not share a network");

    expect_forbidden(own.answer(&own.request_challenge()?)?, "has not bound a key")?;
    expect_forbidden(Guest { bind_secret: other.bind_secret.clone(), ..own.clone() }.bind()?, "secret is wrong")?;
    let login_token = own.log_in()?;
    let with_other_key = Guest { key: other.key.clone(), ..own.clone() };
    expect_forbidden(with_other_key.bind()?, "already been used")?;
    let challenge = own.request_challenge()?;
    expect_forbidden(with_other_key.answer(&challenge)?, "does not match")?;
    expect_forbidden(own.answer(&challenge)?, "used or expired")?;

    expect_forbidden(own.request_token(&other.log_in()?, GRANTED_AUDIENCE)?, "log in again")?;
    for audience in ["api://other?actx=test", &other.events_audience()] {
        expect_forbidden(own.request_token(&login_token, audience)?, "not granted")?;
    }

    let (token, events_token) = (own.token(GRANTED_AUDIENCE)?, own.token(&own.events_audience())?);
    assert_eq!(own.report_address(&token, "iroh://own")?, "401 InvalidToken");
    assert_eq!(other.report_address(&events_token, "iroh://own")?, "401 InvalidToken");
    assert_eq!(own.report_address(&events_token, "not a ticket")?, "400 InvalidRequest");
    assert_eq!(own.report_address(&events_token, "iroh://own")?, "200");
    // The contract becomes `Held` when the renter has received the VM's address.
    let contract = fixture.wait_for("own", |contract| contract.step() == Step::Held)?;
    block_on(fixture.contracts.network().verify_workload_token(&token, &contract, GRANTED_AUDIENCE))?;
    let winner = contract.winner.unwrap();
    assert_eq!(winner.address(), Some("iroh://own"));
    assert_eq!(winner.host_keys[0].fingerprint, own.key.fingerprint(HashAlg::Sha256).to_string());

    ensure!((0..1000).any(|_| own.request_challenge().unwrap().status == 429), "the guest is not rate-limited");
    other.log_in().map(drop)
}

#[test]
fn an_exited_vm_frees_its_capacity_and_loses_its_credentials() -> Result<()> {
    let fixture = Fixture::start()?;
    let (exiting, _running) = (fixture.rent("exiting")?, fixture.rent("running")?);
    let login_token = exiting.log_in()?;
    fixture.request("excess")?;
    let declined = fixture.wait_for("excess", |contract| !contract.declined.is_empty())?.declined;
    ensure!(declined.values().all(|error| error.kind == market::ErrorKind::CapacityExceeded), "{declined:?}");
    block_on(fixture.contracts.release("excess"))?;

    let without_contract = NodeRequest { id: MachineId("orphan".into()), ..exiting.request.clone() };
    block_on(fixture.provider.provision(&without_contract, &Default::default()))?;
    block_on(fixture.provider.release(&exiting.request.id)).unwrap();
    let winner = fixture.wait_for("exiting", |contract| contract.outcome.is_some())?.winner.unwrap();
    assert_eq!(winner.termination.unwrap().reason, TerminationReason::VmmExited);
    expect_forbidden(exiting.request_token(&login_token, GRANTED_AUDIENCE)?, "no VM has this role")?;
    assert_eq!(block_on(fixture.bidder_vault.list("bidder/guests/"))?.len(), 1);
    until("the orphan's removal", WAIT_TIMEOUT, || Ok(fixture.provider.machines.lock().len() == 1))?;
    fixture.rent("replacement").map(drop)
}
