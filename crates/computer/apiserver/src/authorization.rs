//! Who may do what: administrators, nodes, and RBAC over the objects of the request's own cluster.

pub(crate) mod attributes;
mod cache;
pub(crate) mod escalation;
pub(crate) mod node;
pub(crate) mod rbac;
pub(crate) mod signers;

pub(crate) use attributes::Attributes;

use crate::options::Options;
use crate::registry::Registry;
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use cache::Cache;
use rbac::{Objects, Rules};
use std::sync::Arc;

/// API group of the RBAC kinds.
pub(crate) const RBAC_GROUP: &str = "rbac.authorization.k8s.io";

/// Decides about requests in one logical cluster.
pub(crate) struct Authorizer {
    registry: Registry,
    cache: Cache,
}

impl Authorizer {
    pub(crate) fn new(registry: Registry, options: &Options) -> Self {
        Self { registry, cache: Cache::new(options.rbac_cache_clusters, options.rbac_cache_idle) }
    }

    /// Why `user` may do what is asked in `cluster`, in words that may be none; `None` if it may not.
    /// `node_selector` is what a list's field selector demands of `spec.nodeName`.
    pub(crate) async fn reason(
        &self,
        cluster: &str,
        user: &UserInfo,
        asked: &Attributes,
        node_selector: Option<&str>,
    ) -> Result<Option<String>, ApiError> {
        if user.in_group(GROUP_MASTERS) {
            return Ok(Some(String::new()));
        }
        if let Some(node) = node::node_of(user) {
            match node::decide(node, asked, node_selector) {
                node::Verdict::Allow => return Ok(Some(String::new())),
                node::Verdict::IfOwnPod if self.runs_on(cluster, asked, node).await? => return Ok(Some(String::new())),
                node::Verdict::IfReferred if self.refers(cluster, node, asked).await? => {
                    return Ok(Some(String::new()));
                }
                node::Verdict::IfClaimed if self.claims(cluster, node, &asked.name).await? => {
                    return Ok(Some(String::new()));
                }
                _ => {}
            }
        }
        Ok(self.rules(cluster).await?.reason(user, asked))
    }

    /// Whether `user` may do what is asked in `cluster`.
    pub(crate) async fn allows(
        &self,
        cluster: &str,
        user: &UserInfo,
        asked: &Attributes,
        node_selector: Option<&str>,
    ) -> Result<bool, ApiError> {
        Ok(self.reason(cluster, user, asked, node_selector).await?.is_some())
    }

    /// Refuses what `user` may not do; else tells why it may, see [`Self::reason`].
    pub(crate) async fn check(
        &self,
        cluster: &str,
        user: &UserInfo,
        asked: &Attributes,
        node_selector: Option<&str>,
    ) -> Result<String, ApiError> {
        self.reason(cluster, user, asked, node_selector).await?.ok_or_else(|| refuse(user, asked))
    }

    /// The compiled rules of a cluster.
    pub(crate) async fn rules(&self, cluster: &str) -> Result<Arc<Rules>, ApiError> {
        self.cache.follow(self.registry.store()).await;
        if let Some(rules) = self.cache.get(cluster) {
            return Ok(rules);
        }
        let changes = self.cache.changes();
        let rules = Arc::new(read_rules(&self.registry, cluster).await?);
        self.cache.insert(cluster, &rules, changes);
        Ok(rules)
    }

    /// Drops what has not been used for long.
    pub(crate) async fn sweep(&self) {
        self.cache.sweep().await;
    }

    /// Whether the Pod that is asked for is bound to the node.
    async fn runs_on(&self, cluster: &str, asked: &Attributes, node: &str) -> Result<bool, ApiError> {
        let pods = GroupResource { group: String::new(), resource: "pods".into() };
        let pod = self.registry.get(cluster, &pods, Some(&asked.namespace), &asked.name).await?;
        Ok(pod.is_some_and(|pod| pod["spec"]["nodeName"] == node))
    }

    /// Whether a Pod that is bound to the node refers to what is asked for.
    async fn refers(&self, cluster: &str, node: &str, asked: &Attributes) -> Result<bool, ApiError> {
        let pods = self.registry.pods_on(cluster, &asked.namespace, node).await?;
        Ok(node::is_referred(&pods, asked))
    }

    /// Whether a Pod that is bound to the node refers to the claim that a volume is for.
    async fn claims(&self, cluster: &str, node: &str, volume: &str) -> Result<bool, ApiError> {
        let volumes = GroupResource { group: String::new(), resource: "persistentvolumes".into() };
        let volume = self.registry.get(cluster, &volumes, None, volume).await?;
        match volume.as_ref().and_then(node::claim_of) {
            Some(claim) => self.refers(cluster, node, &claim).await,
            None => Ok(false),
        }
    }
}

/// Reads and compiles the rules of a cluster.
///
/// # Errors
/// When the store fails.
pub(crate) async fn read_rules(registry: &Registry, cluster: &str) -> Result<Rules, ApiError> {
    let list = async |resource: &str| {
        let kind = GroupResource { group: RBAC_GROUP.into(), resource: resource.into() };
        registry.list(cluster, &kind, None).await
    };
    Ok(Rules::compile(&Objects {
        roles: list("roles").await?,
        role_bindings: list("rolebindings").await?,
        cluster_roles: list("clusterroles").await?,
        cluster_role_bindings: list("clusterrolebindings").await?,
    }))
}

/// The 403 for a request.
pub(crate) fn refuse(user: &UserInfo, asked: &Attributes) -> ApiError {
    let why = asked.refusal(&user.name);
    if asked.path.is_some() {
        return ApiError::new(403, "Forbidden", format!("forbidden: {why}")).with_details(serde_json::json!({}));
    }
    ApiError::forbidden(&asked.group, &asked.resource, &asked.name, &why)
}
