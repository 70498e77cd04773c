//! Authorizes requests by checking, in order, `system:masters`, the node authorizer and the cluster's RBAC rules.

pub(crate) mod attributes;
mod cache;
pub(crate) mod escalation;
pub(crate) mod node;
pub(crate) mod rbac;
pub(crate) mod signers;

pub(crate) use attributes::Attributes;

use crate::cache::IdleCache;
use crate::options::Options;
use crate::storage::{Reader, meta};
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use cache::Cache;
use rbac::{Compiler, MAX_RULES_BYTES, Rules};
use runtime::KeyedMutex;
use std::sync::Arc;
use std::time::Duration;

/// API group of the RBAC kinds.
pub(crate) const RBAC_GROUP: &str = "rbac.authorization.k8s.io";

/// RBAC objects up to this total size are compiled without queueing. The default ones are smaller.
const MAX_INLINE_RBAC_BYTES: usize = 256 << 10;
const MAX_REFERRING_PODS: usize = 4096;
const REFERRING_POD_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Makes authorization decisions for all clusters that the server hosts.
pub(crate) struct Authorizer {
    reader: Reader,
    cache: Cache,
    /// Lets one request at a time compile the rules of a cluster.
    compile_locks: KeyedMutex<String>,
    /// For a node and an object, the name of the Pod that last justified the node's access. It spares a scan of the
    /// namespace's Pods. That Pod is read again for each request, so a stale entry allows nothing.
    referring_pods: IdleCache<String>,
}

impl Authorizer {
    pub(crate) fn new(reader: Reader, options: &Options) -> Self {
        let cache = Cache::new(reader.compiled().clone(), options.rbac_cache_clusters, options.rbac_cache_idle);
        Self { reader, cache, compile_locks: KeyedMutex::default(), referring_pods: IdleCache::new(MAX_REFERRING_PODS) }
    }

    /// Returns `None` if the request is denied, and otherwise the reason for allowing it, which may be empty.
    /// `node_selector` is the value of `spec.nodeName` in the request's field selector.
    pub(crate) async fn allow_reason(
        &self,
        cluster: &str,
        user: &UserInfo,
        attributes: &Attributes,
        node_selector: Option<&str>,
    ) -> Result<Option<String>, ApiError> {
        if user.in_group(GROUP_MASTERS) {
            return Ok(Some(String::new()));
        }
        if let Some(node) = node::node_name(user) {
            match node::decide(node, attributes, node_selector) {
                node::Decision::Allow => return Ok(Some(String::new())),
                node::Decision::IfOwnPod if self.is_pod_on_node(cluster, attributes, node).await? => {
                    return Ok(Some(String::new()));
                }
                node::Decision::IfReferenced if self.is_referenced_by_node(cluster, node, attributes).await? => {
                    return Ok(Some(String::new()));
                }
                node::Decision::IfClaimed if self.is_volume_used_by_node(cluster, node, &attributes.name).await? => {
                    return Ok(Some(String::new()));
                }
                _ => {}
            }
        }
        Ok(self.rules(cluster).await?.allow_reason(user, attributes))
    }

    /// Whether the request is allowed.
    pub(crate) async fn allows(
        &self,
        cluster: &str,
        user: &UserInfo,
        attributes: &Attributes,
        node_selector: Option<&str>,
    ) -> Result<bool, ApiError> {
        Ok(self.allow_reason(cluster, user, attributes, node_selector).await?.is_some())
    }

    /// Like [`Self::allow_reason`], but fails with 403 if the request is denied.
    pub(crate) async fn check(
        &self,
        cluster: &str,
        user: &UserInfo,
        attributes: &Attributes,
        node_selector: Option<&str>,
    ) -> Result<String, ApiError> {
        if let Some(reason) = self.allow_reason(cluster, user, attributes, node_selector).await? {
            return Ok(reason);
        }
        let mut error = forbidden(user, attributes);
        if self.cache.get(cluster).is_some_and(|rules| rules.is_incomplete()) {
            error.message += &format!(
                ": the cluster's roles and bindings need more than {MAX_RULES_BYTES} bytes of memory, so the largest \
                 are ignored; delete some of them"
            );
        }
        Err(error)
    }

    /// The compiled rules of a cluster.
    pub(crate) async fn rules(&self, cluster: &str) -> Result<Arc<Rules>, ApiError> {
        self.cache.sync(self.reader.watch_group(RBAC_GROUP)).await;
        if let Some(rules) = self.cache.get(cluster) {
            return Ok(rules);
        }
        // Boxed, so that the futures of all other requests stay small.
        Box::pin(self.compile_rules(cluster)).await
    }

    async fn compile_rules(&self, cluster: &str) -> Result<Arc<Rules>, ApiError> {
        let _guard = self.compile_locks.lock(cluster.to_string()).await;
        self.cache.sync(self.reader.watch_group(RBAC_GROUP)).await;
        if let Some(rules) = self.cache.get(cluster) {
            return Ok(rules);
        }
        let epoch = self.cache.epoch();
        let rules = Arc::new(read_rules(&self.reader, cluster).await?);
        self.cache.insert(cluster, &rules, epoch);
        Ok(rules)
    }

    /// Evicts idle cache entries.
    pub(crate) async fn sweep(&self) {
        self.cache.sweep().await;
        self.referring_pods.sweep(REFERRING_POD_IDLE_TIMEOUT);
    }

    /// Whether the requested Pod is bound to `node`.
    async fn is_pod_on_node(&self, cluster: &str, attributes: &Attributes, node: &str) -> Result<bool, ApiError> {
        let pods = GroupResource { group: String::new(), resource: "pods".into() };
        let pod = self.reader.get(cluster, &pods, Some(&attributes.namespace), &attributes.name).await?;
        Ok(pod.is_some_and(|pod| pod["spec"]["nodeName"] == node))
    }

    /// Whether a Pod on `node` references the requested object.
    async fn is_referenced_by_node(
        &self,
        cluster: &str,
        node: &str,
        attributes: &Attributes,
    ) -> Result<bool, ApiError> {
        let Attributes { namespace, resource, name, .. } = attributes;
        let key = format!("{cluster}/{node}/{namespace}/{resource}/{name}");
        let is_referring =
            |pod: &serde_json::Value| pod["spec"]["nodeName"] == node && node::is_referenced(pod, attributes);
        if let Some(pod_name) = self.referring_pods.get(&key) {
            let pods = GroupResource { group: String::new(), resource: "pods".into() };
            if self.reader.get(cluster, &pods, Some(namespace), &pod_name).await?.is_some_and(|pod| is_referring(&pod))
            {
                return Ok(true);
            }
        }
        let pods = self.reader.pods_on_node(cluster, namespace, node).await?;
        let Some(pod) = pods.iter().find(|pod| is_referring(pod)) else { return Ok(false) };
        self.referring_pods.insert(&key, meta::field(pod, "name").to_owned());
        Ok(true)
    }

    /// Whether a Pod on `node` uses the PersistentVolumeClaim that is bound to `volume`.
    async fn is_volume_used_by_node(&self, cluster: &str, node: &str, volume: &str) -> Result<bool, ApiError> {
        let volumes = GroupResource { group: String::new(), resource: "persistentvolumes".into() };
        let volume = self.reader.get(cluster, &volumes, None, volume).await?;
        match volume.as_ref().and_then(node::claim_of) {
            Some(claim) => self.is_referenced_by_node(cluster, node, &claim).await,
            None => Ok(false),
        }
    }
}

/// Reads and compiles the RBAC rules of a cluster, bypassing the cache.
pub(crate) async fn read_rules(reader: &Reader, cluster: &str) -> Result<Rules, ApiError> {
    let Some(cluster_record) = reader.logical_cluster(cluster).await? else { return Ok(Rules::default()) };
    let mut objects = Vec::new();
    for resource in ["clusterroles", "clusterrolebindings", "roles", "rolebindings"] {
        let kind = GroupResource { group: RBAC_GROUP.into(), resource: resource.into() };
        objects.extend(reader.list_encoded(&cluster_record, &kind).await?);
    }
    let input_bytes: usize = objects.iter().map(|object| object.len()).sum();
    let member_objects = super::members::rbac_objects(cluster);
    let mut compile = move || {
        // If not all objects fit, the small ones still let administrators delete the others.
        objects.sort_by_key(|object| object.len());
        let mut compiler = Compiler::default();
        for object in &member_objects {
            compiler.add(object);
        }
        // An unreadable object grants nothing.
        for object in objects.iter().filter_map(|object| object.parse().ok()) {
            if !compiler.add(&object) {
                break;
            }
        }
        compiler.finish()
    };
    if input_bytes <= MAX_INLINE_RBAC_BYTES {
        Ok(compile())
    } else {
        reader.executor().run(cluster, input_bytes, compile).await
    }
}

/// The 403 error for a denied request.
pub(crate) fn forbidden(user: &UserInfo, attributes: &Attributes) -> ApiError {
    let message = attributes.denial_message(&user.name);
    if attributes.path.is_some() {
        return ApiError::new(403, "Forbidden", format!("forbidden: {message}")).with_details(serde_json::json!({}));
    }
    ApiError::forbidden(&attributes.group, &attributes.resource, &attributes.name, &message)
}
