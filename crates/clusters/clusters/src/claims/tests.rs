//! Tests of the request and the release of a claim, and of the labels of a rented Node.

use super::*;
use api::market::{Rental, RentalStep, rented_node_labels};
use compute_api::Accepted;
use controller_runtime::{ClientCredential, FakeApi, InformerOptions, Informers, LogicalClusterError};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use runtime::{Shutdown, TaskSet};

/// A provider that declines new machines and cannot destroy any, in a server that issues only join tokens.
pub(crate) struct UnreachableHost;

#[async_trait]
impl NodeProvider for UnreachableHost {
    async fn provision(&self, _: &NodeRequest, options: &ProvisionOptions) -> Result<Accepted, ProvisionError> {
        options.check_server_load()?;
        Err(ProvisionError::Declined("there is no bid".to_owned()))
    }
    async fn observe(&self, _: &MachineId) -> MachineState {
        MachineState::Running
    }
    async fn joined(&self, _: &MachineId) {}
    async fn release(&self, _: &MachineId) -> Result<(), String> {
        Err("the host does not answer".to_owned())
    }
    async fn list(&self) -> Result<Vec<MachineId>, String> {
        unreachable!()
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

#[async_trait]
impl LogicalClusters for UnreachableHost {
    async fn ready(&self, _: &str) -> Result<bool, LogicalClusterError> {
        unreachable!()
    }
    async fn purge(&self, _: &str) -> Result<(), LogicalClusterError> {
        unreachable!()
    }
    async fn issue_credential(
        &self,
        _: &str,
        _: &str,
        _: &[String],
        _: Duration,
    ) -> Result<ClientCredential, LogicalClusterError> {
        unreachable!()
    }
    async fn issue_join_token(&self, _: &str, _: &str, _: Duration) -> Result<String, LogicalClusterError> {
        Ok("token".to_owned())
    }
    fn certificate_authority(&self) -> String {
        String::new()
    }
}

/// Stores the claim `n` of a rented node in `root`, and its Node, without labels, in `dev`.
pub(crate) async fn joined_node() -> Client {
    let workspace = Client::new(Arc::new(FakeApi::default()), "root");
    let mut claim =
        NodeClaim { api_version: api::API_VERSION.into(), kind: "NodeClaim".into(), ..NodeClaim::default() };
    (claim.metadata.name, claim.metadata.finalizers) = (Some("n".into()), Some(vec![NODE_CLAIM_FINALIZER.into()]));
    (claim.spec.logical_cluster, claim.spec.node_name) = ("dev".into(), "n".into());
    let mut claim = workspace.create(&claim).await.unwrap();
    let steps = vec![RentalStep { name: "Confirmed".into(), time: MicroTime(jiff::Timestamp::UNIX_EPOCH) }];
    claim.status.rental = Some(Rental { winner: Some("did:plc:bidder".into()), steps, ..Rental::default() });
    claim.status.phase = NodeClaimPhase::Joined;
    workspace.update_status(&claim).await.unwrap();
    let mut node = Node::default();
    node.metadata.name = Some("n".into());
    workspace.cluster("dev").create(&node).await.unwrap();
    workspace
}

fn new_reconciler(client: &Client, informers: &Informers) -> NodeClaimReconciler {
    NodeClaimReconciler {
        client: client.clone(),
        claims: informers.of(),
        nodes: informers.of(),
        clusters: Store::new(),
        suspender: None,
        logical_clusters: Arc::new(UnreachableHost),
        provider: Arc::new(UnreachableHost),
        events: EventRecorder::channel(1).0,
        options: Arc::default(),
        defaults: Defaults::fixed(&Options::default()),
    }
}

async fn reconcile(client: &Client) -> Result<Action, BoxError> {
    let (informers, mut tasks) = (Informers::new(client, InformerOptions::default()), TaskSet::new(Shutdown::new()));
    let reconciler = new_reconciler(client, &informers);
    informers.start(&mut tasks);
    reconciler.claims.synced().await;
    reconciler.nodes.synced().await;
    reconciler.reconcile(&ObjectKey::new("root", "", "n")).await
}

#[tokio::test]
async fn a_node_is_revoked_even_if_its_machine_cannot_be_destroyed() {
    let workspace = joined_node().await;
    workspace.delete::<NodeClaim>("", "n", &DeleteOptions::default()).await.unwrap();
    assert_eq!(reconcile(&workspace).await.unwrap_err().to_string(), "the host does not answer");
    assert_eq!(workspace.get::<NodeClaim>("", "n").await.unwrap().unwrap().status.phase, NodeClaimPhase::Releasing);
}

#[tokio::test]
async fn a_pending_claim_of_a_deleted_cluster_gets_no_machine() {
    let workspace = joined_node().await;
    let mut claim = workspace.get::<NodeClaim>("", "n").await.unwrap().unwrap();
    claim.spec.cluster_name = "dev".into();
    let mut claim = workspace.update(&claim).await.unwrap();
    claim.status.phase = NodeClaimPhase::Pending;
    workspace.update_status(&claim).await.unwrap();

    reconcile(&workspace).await.unwrap();

    let claim = workspace.get::<NodeClaim>("", "n").await.unwrap().unwrap();
    assert!(claim.metadata.deletion_timestamp.is_some());
}

#[tokio::test]
async fn a_claim_stays_pending_while_the_server_is_overloaded() {
    let workspace = joined_node().await;
    let mut cluster = Cluster { api_version: api::API_VERSION.into(), kind: "Cluster".into(), ..Cluster::default() };
    cluster.metadata.name = Some("dev".into());
    let mut cluster = workspace.create(&cluster).await.unwrap();
    cluster.status.logical_cluster = Some("dev".into());
    workspace.update_status(&cluster).await.unwrap();
    let mut claim = workspace.get::<NodeClaim>("", "n").await.unwrap().unwrap();
    claim.status.phase = NodeClaimPhase::Pending;
    workspace.update_status(&claim).await.unwrap();
    claim.spec.cluster_name = "dev".into();
    let reconciler = new_reconciler(&workspace, &Informers::new(&workspace, InformerOptions::default()));
    let id = MachineId("machine".to_owned());

    let overloaded = Load { queue_delay: Duration::from_secs(1), ..Load::default() };
    let action = reconciler.provision(&workspace, &claim, &id, overloaded).await.unwrap();
    assert!(matches!(action, Action::After(delay) if delay == OVERLOAD_RETRY_DELAY));
    let status = workspace.get::<NodeClaim>("", "n").await.unwrap().unwrap().status;
    assert_eq!((status.phase, status.declined), (NodeClaimPhase::Pending, false));
    assert_eq!(status.conditions[0].reason, "ServerOverloaded");

    reconciler.provision(&workspace, &claim, &id, Load::default()).await.unwrap();
    let status = workspace.get::<NodeClaim>("", "n").await.unwrap().unwrap().status;
    assert_eq!((status.phase, status.message.as_deref()), (NodeClaimPhase::Failed, Some("there is no bid")));
}

#[tokio::test]
async fn a_rented_node_that_removed_its_labels_gets_them_back() {
    let workspace = joined_node().await;
    reconcile(&workspace).await.unwrap();
    let node = workspace.cluster("dev").get::<Node>("", "n").await.unwrap().unwrap();
    assert_eq!(node.metadata.labels, Some(rented_node_labels("did:plc:bidder")));
}

#[test]
fn a_cluster_accepts_only_its_own_claims_until_its_deletion() {
    let mut claim = NodeClaim::default();
    claim.spec.logical_cluster = "first".into();
    let mut cluster = Cluster::default();
    cluster.status.logical_cluster = Some("second".into());
    assert!(!accepts_claim(&cluster, &claim));
    cluster.status.logical_cluster = Some("first".into());
    assert!(accepts_claim(&cluster, &claim));
    cluster.metadata.deletion_timestamp = Some(Time(jiff::Timestamp::UNIX_EPOCH));
    assert!(!accepts_claim(&cluster, &claim));
}

#[test]
fn only_a_rented_node_gets_ten_minutes_to_flush() {
    let at_minute = |minute: i64| jiff::Timestamp::from_second(minute * 60).unwrap();
    let mut claim = NodeClaim::default();
    claim.metadata.deletion_timestamp = Some(Time(at_minute(0)));
    assert!(!may_keep_flushing(&claim, at_minute(1)));
    claim.status.rental = Some(Default::default());
    assert!(may_keep_flushing(&claim, at_minute(9)));
    assert!(!may_keep_flushing(&claim, at_minute(10)));
}

#[test]
fn the_time_to_join_starts_when_the_machine_is_accepted() {
    let mut claim = NodeClaim::default();
    claim.metadata.creation_timestamp = Some(Time(jiff::Timestamp::from_second(100).unwrap()));
    assert_eq!(started_at(&claim), 100);
    let accepted_at = jiff::Timestamp::from_second(190).unwrap();
    claim.status.conditions.push(::conditions::new("Accepted", "True", "Accepted", "", accepted_at));
    assert_eq!(started_at(&claim), 190);
}
