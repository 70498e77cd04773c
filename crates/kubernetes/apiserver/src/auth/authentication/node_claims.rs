//! Ties the credentials of a node to its NodeClaim, the object that requested the node's machine.
//!
//! A node's join token, its certificates and the tokens of its Pods are valid only while the claim is *live*: it exists,
//! has not failed, and its machine is not being destroyed. A deleted claim stays live while its node flushes volumes.

use super::{Authenticator, Issuance, NODE_NAME_KEY, POD_NAME_KEY};
use crate::auth::authorization::node::node_name;
use crate::storage::{Reader, meta};
use apimachinery::auth::UserInfo;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use jiff::Timestamp;
use serde_json::Value;

pub(crate) fn resource() -> GroupResource {
    GroupResource { group: api::GROUP.into(), resource: "nodeclaims".into() }
}

pub(crate) fn is_live(claim: &Value) -> bool {
    !matches!(claim["status"]["phase"].as_str(), Some("Failed" | "Releasing"))
}

/// Finds the live claim of a node. A server without the NodeClaim kind has none.
pub(crate) async fn find_live(reader: &Reader, cluster: &str, node: &str) -> Result<Option<Value>, ApiError> {
    let resource = resource();
    let Some(workspace) = reader.logical_cluster(api::account::workspace_of(cluster)).await? else { return Ok(None) };
    let is_for_node = |claim: &Value| claim["spec"]["logicalCluster"] == cluster && claim["spec"]["nodeName"] == node;
    // The autoscaler names a claim after its node, but the operator may choose another name.
    if let Some(claim) = reader.get_in(&workspace, &resource, None, Some(node)).await?.filter(is_for_node) {
        return Ok(Some(claim).filter(is_live));
    }
    let claims = reader.list_in(&workspace, &resource, None).await?;
    Ok(claims.into_iter().find(|claim| is_for_node(claim) && is_live(claim)))
}

/// The UID of a node's live claim.
pub(crate) async fn live_uid(reader: &Reader, cluster: &str, node: &str) -> Result<Option<String>, ApiError> {
    Ok(find_live(reader, cluster, node).await?.as_ref().map(uid))
}

/// The node that holds the user's credential: the user itself, or the node of the Pod to which a token is bound.
pub(crate) fn holding_node(user: &UserInfo) -> Option<&str> {
    let pods_node = || user.extra.get(POD_NAME_KEY).and(user.extra.get(NODE_NAME_KEY))?.first().map(String::as_str);
    node_name(user).or_else(pods_node)
}

fn uid(claim: &Value) -> String {
    meta::field(claim, "uid").to_owned()
}

/// Whether a credential for the node of `claim` belongs to that claim, and not to an earlier one with the same name.
fn belongs_to(issuance: &Issuance, claim: &Value) -> bool {
    if let Some(claim_uid) = &issuance.binding.node_claim {
        return meta::field(claim, "uid") == claim_uid;
    }
    // Earlier releases did not name the claim.
    let created = meta::field(claim, "creationTimestamp").parse::<Timestamp>();
    created.is_ok_and(|created| created.as_second() <= issuance.time)
}

impl Authenticator {
    /// Whether the claim of a credential that `node` holds is live, or the credential needs none.
    pub(super) async fn has_live_claim(
        &self,
        cluster: &str,
        node: &str,
        issuance: &Issuance,
    ) -> Result<bool, ApiError> {
        if !self.reader.requires_node_claims() && issuance.binding.node_claim.is_none() {
            return Ok(true);
        }
        Ok(find_live(&self.reader, cluster, node).await?.is_some_and(|claim| belongs_to(issuance, &claim)))
    }

    /// Returns the UID of the live claim of a node that has authenticated.
    ///
    /// # Errors
    /// 401 if the node needs a claim, and has been released in the meantime.
    pub(crate) async fn confirm_node_claim(&self, cluster: &str, node: &str) -> Result<Option<String>, ApiError> {
        match live_uid(&self.reader, cluster, node).await? {
            None if self.reader.requires_node_claims() => Err(ApiError::unauthorized()),
            claim_uid => Ok(claim_uid),
        }
    }
}
