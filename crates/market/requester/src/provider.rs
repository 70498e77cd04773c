//! The `NodeProvider` that rents each node under the account of the cluster's owner. A machine's ID names its contract.

use crate::node_contract::{
    CLUSTER, JOINED_AT, LACKS_IMAGES, LACKS_VOLUMES, LOGICAL_CLUSTER, LOSS, NODE, NodeContract, OWNER, RELEASED_AT,
    SECRETS_PREFIX, secrets_path,
};
use crate::{Agent, Options, Timeouts, guest_api, kernel_support, rental, report, spec};
use api::account::{ROOT, workspace_of};
use api::market::REPLACES_ANNOTATION;
use api::{Cluster, NodeClaim, Workspace};
use async_trait::async_trait;
use atproto::Did;
use compute_api::{
    Accepted, Architecture, MachineId, MachineState, NodeExpiry, NodeProvider, NodeRequest, ProvisionError,
    ProvisionOptions,
};
use controller_runtime::{BoxError, Client, Informer, Informers, ListOptions, ObjectKey, Store};
use jiff::{SignedDuration, Timestamp};
use market::Contracts;
use market_protocol::{ErrorKind, RecordUri};
use parking_lot::Mutex;
use remote_nodes::{Deadline, Heartbeats};
use runtime::{TaskSet, error_chain};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use vault::{Expected, Vault};

/// How long `release` waits for the bidder. The contract continues to end in the background after this time.
const RELEASE_WAIT: Duration = Duration::from_secs(3);
/// An account with this many released contracts rents no further node. Their clean-up needs the owner's PDS, so the
/// owner can delay it.
const MAX_RELEASED_PER_ACCOUNT: usize = 64;
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The first free bid wins, so a bidder that offers less than this could otherwise win every replacement of its node.
const MIN_PREFERRED_LIFETIME: SignedDuration = SignedDuration::from_hours(12);
const ACCOUNT_INDEX: &str = "requester.account";

const NO_ATPROTO_ACCOUNT: &str = "renting needs an atproto account, but the cluster's owner signs in through an \
                                  issuer. Use local nodes (CLI: `--node-provider local`), or cloud nodes";
const NO_OWNER: &str = "this cluster has no owner, and nodes are rented under the owner's atproto account. Create the \
                        cluster after you sign in with such an account (CLI: `socialweb-computer login`), or use \
                        local nodes (CLI: `--node-provider local`)";

const SUSPENDED: &str =
    "the operator has suspended the renting of nodes (spec.components or spec.suspend of the MarketRequester)";

/// Rents nodes from the compute market.
pub struct Requester {
    contracts: Contracts,
    client: Client,
    workspaces: Informer<Workspace>,
    claims: Store<NodeClaim>,
    heartbeats: Heartbeats,
    status: report::StatusWriter,
    vault: Arc<dyn Vault>,
    options: Options,
    /// Replaces the agent in `options`. It is never empty.
    agents: Vec<Agent>,
    /// Replaces `options.timeouts`.
    timeouts: Mutex<Timeouts>,
    is_suspended: AtomicBool,
    default_source: Mutex<Option<api::market::NodeSource>>,
    reachability_check: Box<dyn Fn() -> bool + Send + Sync>,
}

impl Requester {
    /// Adopts the stored contracts and starts their tasks. `client` must have access to all clusters and workspaces.
    /// The caller starts the informers afterwards.
    pub async fn start(
        contracts: Contracts,
        client: Client,
        informers: &Informers,
        vault: Arc<dyn Vault>,
        options: Options,
        tasks: &mut TaskSet,
    ) -> Result<Self, BoxError> {
        let workspaces = informers.of::<Workspace>();
        workspaces.store().add_index(ACCOUNT_INDEX, |workspace| workspace.spec.cluster.iter().cloned().collect());
        contracts.delete_orphaned_secrets(vault.clone(), SECRETS_PREFIX).await?;
        contracts.start(tasks);
        let status = report::spawn(contracts.clone(), client.clone(), tasks);
        let heartbeats = Heartbeats::new(informers);
        let timeouts = Mutex::new(options.timeouts);
        let is_suspended = AtomicBool::new(false);
        let agents = vec![Agent::new(Architecture::Amd64, options.agent_url.clone(), options.agent_sha256.clone())];
        Ok(Self {
            contracts,
            client,
            workspaces,
            claims: informers.of().store().clone(),
            heartbeats,
            status,
            vault,
            options,
            agents,
            timeouts,
            is_suspended,
            default_source: Mutex::default(),
            reachability_check: Box::new(|| true),
        })
    }

    /// Rents nodes for these agents instead of the one in the [`Options`]. The first has the default architecture.
    pub fn with_agents(self, agents: Vec<Agent>) -> Self {
        if agents.is_empty() { self } else { Self { agents, ..self } }
    }

    /// Adds a check of whether nodes can reach this process, besides that of its own link relay. While it returns false,
    /// time counts toward neither the grace period nor the join timeout. It must not block.
    pub fn with_reachability_check(self, check: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self { reachability_check: Box::new(check), ..self }
    }

    /// Stops or resumes the renting of further nodes. Existing contracts continue, and can be released.
    pub fn set_suspended(&self, suspended: bool) {
        self.is_suspended.store(suspended, Ordering::SeqCst);
    }

    /// Replaces the timeouts, also for the nodes that are already rented.
    pub fn set_timeouts(&self, timeouts: Timeouts) {
        *self.timeouts.lock() = timeouts;
    }

    /// Replaces the [default source](crate::ProviderRouter::default_source) of each router that uses this requester.
    pub fn set_default_source(&self, source: api::market::NodeSource) {
        *self.default_source.lock() = Some(source);
    }

    /// Returns the last value that was passed to [`set_default_source`](Self::set_default_source).
    pub fn default_source(&self) -> Option<api::market::NodeSource> {
        *self.default_source.lock()
    }

    fn timeouts(&self) -> Timeouts {
        *self.timeouts.lock()
    }

    /// Returns the HTTP routes that rented VMs call.
    pub fn guest_api(&self) -> axum::Router {
        guest_api::router(self.contracts.clone(), self.vault.clone())
    }

    /// Returns whether the account has a contract, including one that is ending. Ending it needs the OAuth session.
    pub fn has_contracts(&self, owner: &Did) -> bool {
        self.node_contracts().any(|contract| contract.owner() == owner.as_str())
    }

    fn node_contract(&self, id: &MachineId) -> Option<NodeContract> {
        self.contracts.get(&id.0).and_then(NodeContract::new)
    }

    fn accepted(&self, id: &MachineId) -> Accepted {
        let expiry = |contract: NodeContract| contract.expires_at().map_or(NodeExpiry::Unlimited, NodeExpiry::At);
        Accepted { expiry: self.node_contract(id).map(expiry) }
    }

    fn node_contracts(&self) -> impl Iterator<Item = NodeContract> + use<> {
        self.contracts.list().into_iter().filter_map(NodeContract::new)
    }

    /// Returns the logical cluster of a machine, unless its contract has ended.
    pub(crate) fn active_cluster_of(&self, id: &MachineId) -> Option<String> {
        let contract = self.node_contract(id).filter(NodeContract::is_active)?;
        Some(contract.logical_cluster().to_owned())
    }

    /// Forgets the heartbeats of the nodes whose contracts have moved to another process. Their silence starts again if
    /// they return.
    pub fn forget_moved_nodes(&self) {
        let clusters: BTreeSet<String> =
            self.node_contracts().map(|contract| contract.logical_cluster().to_owned()).collect();
        self.heartbeats.retain_clusters(&clusters);
    }

    /// Lists the machines whose NodeClaim no longer exists.
    pub(crate) async fn unclaimed(&self) -> Result<Vec<MachineId>, BoxError> {
        let mut ids = Vec::new();
        for contract in self.node_contracts() {
            // This saves a request per node whenever a replica takes over a shard.
            let claim = self.claims.get(&ObjectKey::new(contract.workspace(), "", contract.node_name()));
            if claim.is_some_and(|claim| claim.metadata.uid.as_deref() == Some(contract.name())) {
                continue;
            }
            let claims =
                match self.client.cluster(contract.workspace()).list::<NodeClaim>("", &ListOptions::default()).await {
                    Err(error) if error.is_not_found() => Vec::new(),
                    claims => claims?,
                };
            if claims.iter().all(|claim| claim.metadata.uid.as_deref() != Some(contract.name())) {
                ids.push(MachineId(contract.name().to_owned()));
            }
        }
        Ok(ids)
    }

    async fn find_owner(&self, workspace: &str) -> Option<Did> {
        self.workspaces.synced().await;
        let (_, account) = self.workspaces.store().indexed(ACCOUNT_INDEX, &ROOT.into(), workspace).pop()?;
        account.did()?.parse().ok()
    }

    /// Whether the cluster's owner signs in through an issuer, and so cannot rent.
    pub(crate) async fn has_owner_from_issuer(&self, logical_cluster: &str) -> bool {
        let Some(account) = api::account::account_of(logical_cluster) else { return false };
        self.find_owner(account).await.is_some_and(|owner| owner.is_from_issuer())
    }

    async fn find_cluster(&self, logical_cluster: &str) -> Result<Cluster, ProvisionError> {
        let workspace = self.client.cluster(workspace_of(logical_cluster));
        let clusters: Vec<Cluster> = workspace.list("", &ListOptions::default()).await.map_err(failed)?;
        let cluster =
            clusters.into_iter().find(|cluster| cluster.status.logical_cluster.as_deref() == Some(logical_cluster));
        cluster.ok_or_else(|| ProvisionError::Failed("its cluster does not exist".to_owned()))
    }

    /// Lists the bidders that have recently lost a node of the cluster, whose latest node never joined it, or that
    /// have given one of its nodes a short lifetime.
    fn bidders_to_avoid(&self, cluster: &Cluster) -> Vec<Did> {
        // The status outlives the contracts, but can lag behind them.
        let mut rentals = cluster.status.rentals.clone();
        let logical_cluster = cluster.status.logical_cluster.as_deref();
        let contracts: Vec<_> =
            self.node_contracts().filter(|contract| Some(contract.logical_cluster()) == logical_cluster).collect();
        rentals.extend(contracts.iter().map(rental::summarize));
        let mut bidders = rental::bidders_that_failed_to_join(&rentals);
        let min_lifetime = MIN_PREFERRED_LIFETIME.min(self.contracts.role().options.lifetime / 2);
        let short = contracts.iter().filter(|contract| contract.lifetime().is_some_and(|time| time < min_lifetime));
        bidders.extend(short.filter_map(|contract| contract.winner().map(str::to_owned)));
        bidders.extend(rental::bidders_lost_since(&rentals, Timestamp::now() - self.timeouts().bidder_cooldown));
        bidders.iter().flat_map(|did| did.parse::<Did>()).collect()
    }

    /// Annotates the contract if its node reports that it cannot attach volumes or mount images.
    async fn record_kernel_support(&self, id: &MachineId) -> Result<(), BoxError> {
        let Some(contract) = self.node_contract(id).filter(|contract| !contract.lacks_volumes()) else { return Ok(()) };
        let Some(node) = self.heartbeats.node(contract.logical_cluster(), contract.node_name()) else { return Ok(()) };
        if kernel_support::cannot_attach_volumes(&node) {
            self.contracts.annotate(&id.0, LACKS_VOLUMES, "true".to_owned()).await?;
        } else if kernel_support::cannot_mount_images(&node) && !contract.lacks_images() {
            self.contracts.annotate(&id.0, LACKS_IMAGES, "true".to_owned()).await?;
        }
        Ok(())
    }

    /// Lists the bidders whose nodes cannot mount the host's images, if the requested node is for a wake or replaces such
    /// a node. They remain the last resort, because their nodes may be able to pull the images.
    async fn bidders_without_needed_images(
        &self,
        cluster: &Cluster,
        request: &NodeRequest,
    ) -> Result<Vec<Did>, ProvisionError> {
        let logical_cluster: &str = &request.cluster;
        let lacks_images = |name: &str| {
            self.heartbeats.node(logical_cluster, name).is_some_and(|node| kernel_support::cannot_mount_images(&node))
        };
        let mut bidders = kernel_support::bidders_without_images(&cluster.status.rentals, Timestamp::now());
        for contract in self.node_contracts().filter(|contract| contract.logical_cluster() == logical_cluster) {
            if contract.lacks_images() || lacks_images(contract.node_name()) {
                bidders.extend(contract.winner().map(str::to_owned));
            }
        }
        if !bidders.is_empty() && cluster.status.sleep.is_none() {
            let workspace = self.client.cluster(workspace_of(logical_cluster));
            let claim = workspace.get::<NodeClaim>("", &request.node_name).await.map_err(failed)?;
            let annotations = claim.and_then(|claim| claim.metadata.annotations).unwrap_or_default();
            if !annotations.get(REPLACES_ANNOTATION).is_some_and(|replaced| lacks_images(replaced)) {
                bidders.clear();
            }
        }
        Ok(bidders.iter().flat_map(|did| did.parse::<Did>()).collect())
    }

    /// Lists the bidders whose nodes could run none of the cluster's waiting Pods, because these have volumes.
    async fn bidders_without_needed_volumes(
        &self,
        cluster: &Cluster,
        logical_cluster: &str,
    ) -> Result<BTreeSet<String>, ProvisionError> {
        let mut bidders = kernel_support::bidders_without_volumes(&cluster.status.rentals, Timestamp::now());
        // The scaler can see a new Node before its contract and the status do.
        for contract in self.node_contracts().filter(|contract| contract.logical_cluster() == logical_cluster) {
            let node = self.heartbeats.node(logical_cluster, contract.node_name());
            if node.is_some_and(|node| kernel_support::cannot_attach_volumes(&node)) {
                bidders.extend(contract.winner().map(str::to_owned));
            }
        }
        if !bidders.is_empty() {
            let pods = self.client.cluster(logical_cluster).list("", &ListOptions::default()).await.map_err(failed)?;
            if !kernel_support::next_node_needs_volumes(&pods) {
                bidders.clear();
            }
        }
        Ok(bidders)
    }

    /// Returns an explanation if the node has missed the deadline for joining or for its next heartbeat.
    fn check_deadlines(&self, contract: &NodeContract) -> Option<String> {
        let bidder = contract.winner()?;
        let Timeouts { join, grace_period, .. } = self.timeouts();
        let deadline = match contract.time(JOINED_AT) {
            Some(_) => Deadline::Heartbeat { grace_period },
            None => Deadline::Join { started_at: contract.confirmed_at(), timeout: join },
        };
        let is_reachable = !self.contracts.network().is_link_relay_down() && (self.reachability_check)();
        let problem =
            self.heartbeats.check(contract.logical_cluster(), contract.node_name(), deadline, is_reachable)?;
        Some(format!("the VM on bidder {bidder} {problem}"))
    }

    /// Returns whether this host can reach neither party's PDS. It is then more likely to be offline than the node.
    /// This detects an outage of the network in which the link relay, on the same host, stays connected.
    async fn is_network_down(&self, contract: &NodeContract) -> bool {
        let Some(winner) = &contract.state().winner else { return false };
        tokio::join!(self.is_unreachable(&winner.accept.uri), self.is_unreachable(&winner.bid.reference.uri))
            == (true, true)
    }

    async fn is_unreachable(&self, uri: &RecordUri) -> bool {
        tokio::time::timeout(PROBE_TIMEOUT, self.contracts.network().is_unreachable(uri)).await.unwrap_or(true)
    }

    /// Deletes the node's join credential, and stores the current time in `annotation` unless it has a value.
    async fn close_joining(&self, id: &MachineId, annotation: &str) -> Result<(), BoxError> {
        let Some(contract) = self.node_contract(id) else { return Ok(()) };
        let deleted = self.vault.delete(&secrets_path(&id.0), Expected::Any).await;
        // A join is reported only once, and a node without the annotation is replaced after the join timeout. It is
        // therefore recorded even if the vault is unavailable. The release deletes the credential in that case.
        if (deleted.is_ok() || annotation == JOINED_AT) && contract.time(annotation).is_none() {
            self.contracts.annotate(&id.0, annotation, Timestamp::now().to_string()).await?;
        }
        Ok(deleted.map(drop)?)
    }

    /// Starts to end the machine's contract, without waiting for the bidder.
    pub(crate) async fn begin_release(&self, id: &MachineId) -> Result<(), BoxError> {
        let Some(contract) = self.node_contract(id) else { return Ok(()) };
        self.close_joining(id, RELEASED_AT).await?;
        // Write the failure to the Cluster's status now, so that the request for a replacement node avoids a bidder
        // that has just lost this one.
        if rental::failure(&contract).is_some()
            && let Err(error) = self.status.write(&contract, rental::summarize(&contract)).await
        {
            tracing::warn!(%id, %error, "cannot report a failed rental");
        }
        self.heartbeats.remove(contract.logical_cluster(), contract.node_name());
        Ok(self.contracts.release(&id.0).await?)
    }
}

fn failed(error: impl std::error::Error + 'static) -> ProvisionError {
    ProvisionError::Failed(error_chain(&error))
}

#[async_trait]
impl NodeProvider for Requester {
    async fn provision(&self, request: &NodeRequest, options: &ProvisionOptions) -> Result<Accepted, ProvisionError> {
        if self.is_rented(&request.id) {
            return Ok(self.accepted(&request.id));
        }
        if self.is_suspended.load(Ordering::SeqCst) {
            return Err(ProvisionError::Declined(SUSPENDED.to_owned()));
        }
        let architecture = options.select_architecture(&self.architectures())?;
        let agent = self.agents.iter().find(|agent| agent.architecture == architecture).expect("it is offered");
        let owner = self.find_owner(api::account::account_of(&request.cluster).unwrap_or(ROOT)).await;
        let owner = owner.ok_or_else(|| ProvisionError::Declined(NO_OWNER.to_owned()))?;
        if owner.is_from_issuer() {
            return Err(ProvisionError::Declined(NO_ATPROTO_ACCOUNT.to_owned()));
        }
        let released =
            self.node_contracts().filter(|contract| contract.is_released() && contract.owner() == owner.as_str());
        if released.count() >= MAX_RELEASED_PER_ACCOUNT {
            return Err(ProvisionError::Declined(format!(
                "{MAX_RELEASED_PER_ACCOUNT} released nodes of {owner} are still being cleaned up. The clean-up deletes \
                 records on the account's server (PDS); check that it is reachable, and sign in again"
            )));
        }
        options.check_server_load()?;
        let cluster = self.find_cluster(&request.cluster).await?;
        let mut settings = cluster.spec.market.clone();
        settings.denied_bidders.extend(self.bidders_without_needed_volumes(&cluster, &request.cluster).await?);
        let mut spec =
            spec::build(&self.options, agent, &owner, &settings, request, options).map_err(ProvisionError::Declined)?;
        spec.avoided_bidder_dids.extend(self.bidders_to_avoid(&cluster));
        spec.avoided_bidder_dids.extend(self.bidders_without_needed_images(&cluster, request).await?);
        let annotations = [
            (OWNER, owner.as_str()),
            (CLUSTER, cluster.metadata.name.as_deref().unwrap_or_default()),
            (LOGICAL_CLUSTER, &request.cluster),
            (NODE, &request.node_name),
        ];
        let annotations = annotations.map(|(key, value)| (key.to_owned(), value.to_owned())).into();

        let path = secrets_path(&request.id.0);
        let files = node_api::rented::secret_files(&request.boot_config, request.join_secret.expose());
        self.vault.put(&path, &serde_json::to_vec(&files).map_err(failed)?, Expected::Any).await.map_err(failed)?;
        let Err(error) = self.contracts.request(&owner, spec, annotations).await else {
            return Ok(self.accepted(&request.id));
        };
        self.vault.delete(&path, Expected::Any).await.map_err(failed)?;
        Err(match error.kind {
            ErrorKind::Forbidden => ProvisionError::Declined(rental::sign_in_required(owner.as_str())),
            // The scaler backs off only after a refusal. Without that, it would flood a relay or PDS that is failing.
            ErrorKind::Unavailable => ProvisionError::Declined(error.message),
            _ => failed(error),
        })
    }

    fn architectures(&self) -> Vec<Architecture> {
        self.agents.iter().map(|agent| agent.architecture).collect()
    }

    async fn observe(&self, id: &MachineId) -> MachineState {
        let Some(contract) = self.node_contract(id).filter(|contract| !contract.is_released()) else {
            return MachineState::Lost { reason: "the machine has no contract".to_owned() };
        };
        if let Some((_, reason)) = rental::failure(&contract) {
            return MachineState::Lost { reason };
        }
        if contract.state().outcome.is_some() {
            return MachineState::Lost { reason: "the operator has ended its contract".to_owned() };
        }
        if let Some(reason) = self.check_deadlines(&contract) {
            if Box::pin(self.is_network_down(&contract)).await {
                tracing::warn!(%id, "keeping a silent node, because this host cannot reach any PDS either");
                self.heartbeats.excuse(contract.logical_cluster(), contract.node_name());
                return MachineState::Running;
            }
            return match self.contracts.annotate(&id.0, LOSS, reason.clone()).await {
                Ok(()) => MachineState::Lost { reason },
                Err(error) => MachineState::Unknown { reason: error.message },
            };
        }
        if contract.confirmed_at().is_some() { MachineState::Running } else { MachineState::Starting }
    }

    fn is_rented(&self, id: &MachineId) -> bool {
        self.node_contract(id).is_some()
    }

    async fn joined(&self, id: &MachineId) {
        if let Err(error) = self.record_kernel_support(id).await {
            tracing::warn!(%id, error = error_chain(&*error), "cannot record the kernel features of a rented node");
        }
        if let Err(error) = self.close_joining(id, JOINED_AT).await {
            tracing::warn!(%id, error = error_chain(&*error), "cannot record that a rented node has joined");
        }
    }

    /// Succeeds once the release is stored, because an unreachable bidder must not delay the node's replacement.
    async fn release(&self, id: &MachineId) -> Result<(), String> {
        let mut changes = self.contracts.changes();
        self.begin_release(id).await.map_err(|error| error_chain(&*error))?;
        let finished = async {
            while self.node_contract(id).is_some_and(|contract| contract.loss().is_none()) {
                let _ = changes.recv().await;
            }
        };
        let _ = tokio::time::timeout(RELEASE_WAIT, finished).await;
        Ok(())
    }

    async fn list(&self) -> Result<Vec<MachineId>, String> {
        let contracts = self.node_contracts().filter(|contract| !contract.is_released());
        Ok(contracts.map(|contract| MachineId(contract.name().to_owned())).collect())
    }

    async fn cloud_offerings(&self) -> Option<Vec<compute_api::pricing::Offering>> {
        None
    }

    fn bill(&self, _: &MachineId) -> Option<compute_api::pricing::Bill> {
        None
    }
}
