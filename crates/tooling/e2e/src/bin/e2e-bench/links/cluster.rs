//! A tenant's cluster. Each node runs one `simulated-kv` Pod with a volume, and an Ingress leads to the first Pod.

use super::accounts::Tenant;
use super::deployment::{Deployment, REPLICAS};
use anyhow::{Context, Result, ensure};
use controller_runtime::Client;
use e2e::gateway::{block_on, string};
use e2e::ingress::Site;
use e2e::market::Bidder;
use e2e::replication::clients_of;
use jiff::Timestamp;
use replicas::Shard;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const CLUSTER_NAME: &str = "shop";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PODS: &str = "/api/v1/namespaces/default/pods";
const SERVICES: &str = "/api/v1/namespaces/default/services";
const STATEFUL_SETS: &str = "/apis/apps/v1/namespaces/default/statefulsets";
const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";
const NODE_LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(super) struct Cluster {
    /// The handle of its account.
    pub(super) handle: String,
    /// The index of its replica before the failover.
    pub(super) owner: usize,
    pub(super) nodes: usize,
    /// The client and the port lead to the owner, or to another replica if the owner is the leader.
    client: Client,
    ingress_port: u16,
}

impl Cluster {
    pub(super) fn create(deployment: &Deployment, tenant: &Tenant, bidder: &Bidder, nodes: usize) -> Result<Self> {
        tenant.account.vouch_for(&bidder.account.did)?;
        bidder.account.vouch_for(&tenant.account.did)?;
        let gateway = deployment.gateway();
        let (kubectl, _) = gateway.cluster(&tenant.session, CLUSTER_NAME)?;
        let spec = json!({"nodes": {"provider": "market", "cpus": 1}, "market": {"bidders": [bidder.account.did]}});
        gateway.call(&tenant.session, "updateCluster", &json!({"name": CLUSTER_NAME, "spec": spec}))?;

        let owner = tenant.owner;
        let is_on_leader = owner == deployment.initial_owner(Shard::ROOT)?;
        let survivor = if is_on_leader { (owner + 1) % REPLICAS } else { owner };
        let addresses = deployment.replicas[survivor].addresses;
        let client = clients_of(&kubectl, &[addresses.api])?.remove(0);
        for (collection, spec) in workload(nodes) {
            block_on(client.post_json::<Value>(collection, &json!({"metadata": {"name": "kv"}, "spec": spec})))?;
        }
        Ok(Self { handle: tenant.account.handle.clone(), owner, nodes, client, ingress_port: addresses.ingress.port() })
    }

    fn get(&self, path: &str) -> Result<Value> {
        Ok(block_on(self.client.get_json(path))?)
    }

    fn list(&self, collection: &str) -> Result<Vec<Value>> {
        Ok(serde_json::from_value(self.get(collection)?["items"].take())?)
    }

    pub(super) fn is_ready(&self) -> Result<bool> {
        Ok(self.get(&format!("{STATEFUL_SETS}/kv"))?["status"]["readyReplicas"] == self.nodes)
    }

    pub(super) fn site(&self) -> Result<Site> {
        let ingress = self.get(&format!("{INGRESSES}/kv"))?;
        let host = string(&ingress["status"]["loadBalancer"]["ingress"][0]["hostname"]);
        Ok(Site { host: host.context("the Ingress has no address")?, port: self.ingress_port })
    }

    /// Returns the UID of each node's Pod.
    pub(super) fn pods_by_node(&self) -> Result<BTreeMap<String, String>> {
        let mut pods = BTreeMap::new();
        for pod in self.list(PODS)? {
            let node =
                string(&pod["spec"]["nodeName"]).with_context(|| format!("{} has a pending Pod", self.handle))?;
            pods.insert(node, string(&pod["metadata"]["uid"])?);
        }
        ensure!(pods.len() == self.nodes, "{} has Pods on {} of {} nodes", self.handle, pods.len(), self.nodes);
        Ok(pods)
    }

    pub(super) fn has_heartbeats_since(&self, time: Timestamp) -> Result<bool> {
        let mut renewed = 0;
        for lease in self.list(NODE_LEASES)? {
            if string(&lease["spec"]["renewTime"])?.parse::<Timestamp>()? > time {
                renewed += 1;
            }
        }
        Ok(renewed == self.nodes)
    }

    /// Writes durably to the volume of one Pod, which needs its node's tunnel and disk.
    pub(super) async fn write(&self, ordinal: usize) -> Result<()> {
        self.write_key(ordinal, "probe").await
    }

    /// Like [`Self::write`], to the file `key`.
    pub(super) async fn write_key(&self, ordinal: usize, key: &str) -> Result<()> {
        let path = format!("{PODS}/kv-{ordinal}:80/proxy/{key}");
        let request = self.client.raw(http::Method::PUT, &path, "text/plain", Timestamp::now().to_string().into());
        let status = tokio::time::timeout(WRITE_TIMEOUT, request).await??.status();
        ensure!(status.is_success(), "the response has the status {status}");
        Ok(())
    }

    pub(super) async fn create_config_map(&self, name: &str) -> Result<()> {
        let object = json!({"metadata": {"name": name}});
        tokio::time::timeout(WRITE_TIMEOUT, self.client.post_json::<Value>(CONFIG_MAPS, &object)).await??;
        Ok(())
    }

    pub(super) fn config_map_names(&self) -> Result<BTreeSet<String>> {
        self.list(CONFIG_MAPS)?.iter().map(|object| string(&object["metadata"]["name"])).collect()
    }
}

/// Returns the collection and the spec of each object.
fn workload(nodes: usize) -> [(&'static str, Value); 3] {
    let labels = json!({"app": "kv"});
    // A node has one CPU, so it fits only one Pod.
    let container = json!({
        "name": "kv", "image": e2e::IMAGE, "command": ["simulated-kv", "80", "/data"],
        "resources": {"requests": {"cpu": "600m"}}, "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    });
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "16Mi"}}});
    let stateful_set = json!({
        "replicas": nodes, "podManagementPolicy": "Parallel", "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": {"containers": [container]}},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
    });
    [
        (SERVICES, json!({"selector": {"statefulset.kubernetes.io/pod-name": "kv-0"}, "ports": [{"port": 80}]})),
        (INGRESSES, json!({"defaultBackend": {"service": {"name": "kv", "port": {"number": 80}}}})),
        (STATEFUL_SETS, stateful_set),
    ]
}
