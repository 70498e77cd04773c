//! Tests of the decisions that the scaler makes from the informers' caches.

use super::fake_cluster::{affinity, object, pvc_volume, spec};
use super::*;
use crate::Options;
use crate::defaults::Defaults;
use crate::observe::{Caches, POD_READS, observe};
use crate::scaler::simulation::new_node;
use crate::scaler::{Accounts, Scaler, plan};
use api::{Cluster, NodeClaim, NodeClaimPhase};
use controller_runtime::{
    ApiResource, Client, DeleteOptions, EventOptions, EventRecorder, FakeApi, InformerOptions, Informers, ObjectKey,
    Reconciler,
};
use rand::prelude::*;
use serde_json::{Value, json};
use std::collections::HashSet;

const NOW: i64 = 1000;

/// A cluster in an API server, and caches that the test updates itself.
struct Fixture {
    workspace: Client,
    tenant: Client,
    informers: Informers,
    caches: Caches,
    key: ObjectKey,
    settings: Settings,
}

impl Fixture {
    /// The nodes are named `n0`, `n1` and so on.
    async fn new(node_count: usize) -> Self {
        let workspace = Client::new(Arc::new(FakeApi::default()), "root");
        let informers = Informers::new(&workspace, InformerOptions::default());
        let mut cluster = Cluster::default();
        cluster.metadata.name = Some("dev".to_owned());
        cluster.spec = test_support::from_value(json!({"nodes": {"podsPerNode": 110}})).unwrap();
        cluster.status.logical_cluster = Some("tenant".to_owned());
        let fixture = Self {
            tenant: workspace.cluster("tenant"),
            workspace,
            caches: Caches::new(&informers),
            informers,
            key: ObjectKey::new("root", "", "dev"),
            settings: Settings::new(&Options::default(), &cluster.spec),
        };
        let cluster = fixture.create(&fixture.workspace, &cluster).await;
        let machine_type = MachineType { size: fixture.settings.largest_size(), ..MachineType::default() };
        let claims = plan::build_claims(&cluster, &View::default(), &vec![machine_type; node_count], &BTreeMap::new());
        for (index, mut claim) in claims.unwrap().into_iter().enumerate() {
            let node = format!("n{index}");
            fixture.create(&fixture.tenant, &*new_node(&node, machine_type, &fixture.settings)).await;
            claim.metadata.name = Some(node.clone());
            claim.spec.node_name = node;
            claim.status.phase = NodeClaimPhase::Joined;
            fixture.create(&fixture.workspace, &claim).await;
        }
        fixture
    }

    async fn create<K: ApiResource>(&self, client: &Client, object: &K) -> K {
        let created = client.create(object).await.unwrap();
        self.informers.of::<K>().store().apply(client.cluster_name(), created.clone());
        created
    }

    fn cache_pod(&self, pod: Pod) {
        self.informers.of::<Pod>().store().apply(self.tenant.cluster_name(), pod);
    }

    fn decide_from_caches(&self, state: &State) -> Decision {
        let view = self.caches.view(&self.key, self.tenant.cluster_name(), &Options::default()).unwrap();
        decide(&view, state, &self.settings, NOW)
    }
}

/// A Pod of the ReplicaSet `web`. It is Ready unless `node` is empty.
fn replica(name: &str, node: &str, cpu_milli: u32, mut fields: Value) -> Pod {
    fields["nodeName"] = json!(node);
    let owner = json!({"kind": "ReplicaSet", "name": "web", "uid": "web", "controller": true});
    Arc::unwrap_or_clone(object(json!({
        "metadata": {"name": name, "uid": name, "namespace": "ns", "labels": {"app": "web"}, "ownerReferences": [owner]},
        "spec": spec(cpu_milli, 1, fields),
        "status": {"conditions": [{"type": "Ready", "status": conditions::status(!node.is_empty())}]},
    })))
}

#[tokio::test]
async fn one_more_pod_costs_the_same_however_many_pods_the_other_nodes_have() {
    let mut reads = Vec::new();
    for pods_per_node in [3, 100] {
        let fixture = Fixture::new(101).await;
        fixture.cache_pod(replica("first", "n0", 0, json!({})));
        for number in 0..100 * pods_per_node {
            fixture.cache_pod(replica(&format!("p{number}"), &format!("n{}", 1 + number % 100), 0, json!({})));
        }
        let mut state = fixture.decide_from_caches(&State::default()).state;
        POD_READS.set(0);
        for node in ["", "n0"] {
            fixture.cache_pod(replica("new", node, 0, json!({})));
            let decision = fixture.decide_from_caches(&state);
            assert_eq!(decision.steps, []);
            state = decision.state;
        }
        assert_eq!(state.drain_candidate, Some(("n0".to_owned(), NOW)));
        reads.push(POD_READS.get());
    }
    assert_eq!(reads[0], reads[1]);
}

#[tokio::test]
async fn the_caches_and_the_lists_lead_to_the_same_decisions() {
    let mut rng = StdRng::seed_from_u64(1);
    let fixture = Fixture::new(3).await;
    let tenant = &fixture.tenant;
    let mut state = State::default();
    let mut reasons = HashSet::new();
    for round in 0..400 {
        let name = format!("p{}", rng.random_range(0..7));
        if let Some(old) = tenant.get::<Pod>("ns", &name).await.unwrap() {
            tenant.delete::<Pod>("ns", &name, &DeleteOptions::default()).await.unwrap();
            fixture.informers.of::<Pod>().store().remove(tenant.cluster_name(), &old);
        }
        let node = ["", "n0", "n1", "n2", "gone"].choose(&mut rng).unwrap();
        let fields = [json!({}), json!({}), affinity("podAntiAffinity", "web"), pvc_volume("missing")];
        let mut pod = replica(&name, node, rng.random_range(0..2000), fields.choose(&mut rng).unwrap().clone());
        match rng.random_range(0..12) {
            0 => pod.status = None,
            1 => pod.status.get_or_insert_default().phase = Some("Failed".to_owned()),
            2 => pod.metadata.deletion_timestamp = test_support::from_value(json!("1970-01-01T00:16:50Z")).unwrap(),
            3 => pod.metadata.owner_references.as_mut().unwrap()[0].kind = "DaemonSet".to_owned(),
            _ => {}
        }
        fixture.create(tenant, &pod).await;
        let listed = observe(tenant, &fixture.workspace, "dev", &Options::default()).await.unwrap();
        let expected = decide(&listed, &state, &fixture.settings, NOW);
        assert_eq!(format!("{:?}", fixture.decide_from_caches(&state)), format!("{expected:?}"), "in round {round}");
        reasons.insert(expected.status.reason);
        state = expected.state;
    }
    assert!(reasons.is_superset(&HashSet::from(["Steady", "Holding", "Provisioning"])), "{reasons:?}");
}

#[tokio::test]
async fn the_scaler_lists_only_before_a_write_and_writes_nothing_for_an_outdated_cache() {
    let fixture = Fixture::new(1).await;
    let Fixture { workspace, tenant, informers, key, .. } = &fixture;
    let mut tasks = runtime::TaskSet::new(runtime::Shutdown::new());
    let defaults = Defaults::fixed(&Options::default());
    let scaler = Scaler::new(
        workspace.clone(),
        informers,
        Accounts::new(informers, defaults.clone()),
        Arc::default(),
        defaults,
        Arc::new(crate::claims::tests::UnreachableHost),
        EventRecorder::start(workspace, "test", EventOptions::default(), &mut tasks),
    );
    let claims_after_reconcile = async || {
        scaler.reconcile(key).await.unwrap();
        workspace.list::<NodeClaim>("", &Default::default()).await.unwrap().len()
    };
    fixture.create(tenant, &replica("first", "n0", 0, json!({}))).await;
    assert_eq!(claims_after_reconcile().await, 1);
    assert_eq!(workspace.get::<Cluster>("", "dev").await.unwrap().unwrap().status.nodes, Some(1));

    let needs_node = replica("second", "", 0, affinity("podAntiAffinity", "web"));
    fixture.cache_pod(needs_node.clone());
    assert_eq!(claims_after_reconcile().await, 1, "the Pod exists only in the cache");
    informers.of::<Pod>().store().remove(tenant.cluster_name(), &needs_node);

    let created = tenant.create(&needs_node).await.unwrap();
    fixture.create(tenant, &replica("fits", "", 0, json!({}))).await;
    assert_eq!(claims_after_reconcile().await, 1, "a list would have found the Pod that needs a node");
    fixture.cache_pod(created);
    assert_eq!(claims_after_reconcile().await, 2);

    for claim in workspace.list::<NodeClaim>("", &Default::default()).await.unwrap() {
        informers.of::<NodeClaim>().store().apply(workspace.cluster_name(), claim);
    }
    assert_eq!(claims_after_reconcile().await, 2);
    tenant.create(&replica("third", "", 0, affinity("podAntiAffinity", "web"))).await.unwrap();
    assert_eq!(claims_after_reconcile().await, 2, "the caches also suffice while a node starts");
}
