//! Nodes: taints a new Node as not ready, and restricts what a node agent writes to its own Node.
//!
//! Pods select nodes by label, so a node with a NodeClaim (the object that requested its machine) does not describe
//! itself. The server sets its labels, taints and Pod range from the claim.

use crate::auth::authentication::node_claims;
use crate::auth::authorization::node::node_name;
use crate::registry::{Strategy, Transaction, WriteContext};
use crate::storage::kinds::is_core;
use crate::storage::{keys, meta};
use api::NodeClaim;
use api::account::workspace_of;
use api::market::PROVIDER_LABEL;
use apimachinery::builtin::admission;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use bytes::Bytes;
use node_api::Architecture;
use node_api::size::SIZE_LABEL;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use store::{Condition, Revision};

/// The prefix of the labels that only the server and the cluster's administrators set.
const SERVER_LABEL_PREFIX: &str = "socialweb.computer/";
/// The labels that a Node takes from its claim's labels. The scheduler reads them.
const SCHEDULING_LABELS: [&str; 3] =
    ["socialweb.computer/pods-per-node", "socialweb.computer/max-memory", "socialweb.computer/max-ephemeral-storage"];

/// This condition stops the monitoring of a node, and the cluster's autoscalers.
const SUSPENDED_FIELD: &str = "the condition Suspended";

#[derive(Debug)]
pub(super) struct Nodes;

/// Marks a create whose Node has been set from its claim. Doing so again would undo the changes of mutating admission.
struct SetFromClaim {
    key: Bytes,
    revision: Revision,
}

impl SetFromClaim {
    fn new(claim: &NodeClaim) -> Result<Self, ApiError> {
        let name = claim.metadata.name.as_deref().unwrap_or_default();
        let version = claim.metadata.resource_version.as_deref().unwrap_or_default();
        Ok(Self {
            key: keys::object(&node_claims::resource(), workspace_of(&claim.spec.logical_cluster), None, name),
            revision: Revision(version.parse::<u64>().map_err(ApiError::internal)?),
        })
    }
}

#[async_trait]
impl Strategy for Nodes {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        is_core(resource, "nodes")
    }

    async fn mutate_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        if context.extensions.get::<SetFromClaim>().is_none()
            && let Some(claim) = callers_claim(context, object).await?
        {
            set_from_claim(object, &claim)?;
            context.extensions.insert(SetFromClaim::new(&claim)?);
        }
        admission::taint_new_node(object);
        Ok(())
    }

    async fn admit_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        let Some(node) = node_name(context.user) else { return Ok(()) };
        if is_suspended(object) {
            return Err(context.forbidden(object, &format!("node {node:?} is not allowed to set {SUSPENDED_FIELD}")));
        }
        admission::check_node_write(node, object, &Value::Null).map_err(|reason| context.forbidden(object, &reason))
    }

    async fn admit_update(&self, context: &mut WriteContext<'_>, old: &Value, new: &mut Value) -> Result<(), ApiError> {
        let Some(node) = node_name(context.user) else { return Ok(()) };
        admission::check_node_write(node, new, old).map_err(|reason| context.forbidden(new, &reason))?;
        let mut changed = changed_server_fields(new, old);
        if is_suspended(new) && !is_suspended(old) {
            changed.push(SUSPENDED_FIELD.into());
        }
        if changed.is_empty() {
            return Ok(());
        }
        Err(context.forbidden(new, &format!("node {node:?} is not allowed to modify {}", changed.join(", "))))
    }

    /// Requires that the claim is unchanged. A commit can outlast its request, and nothing deletes a Node that is stored
    /// after the release of its claim.
    async fn before_commit(
        &self,
        transaction: &mut Transaction<'_>,
        _old: Option<&Value>,
        _new: Option<&Value>,
    ) -> Result<(), ApiError> {
        if let Some(claim) = transaction.extensions.get::<SetFromClaim>() {
            transaction.txn.conditions.push((claim.key.clone(), Condition::ModifiedAt(claim.revision)));
        }
        Ok(())
    }
}

fn is_suspended(node: &Value) -> bool {
    node["status"]["conditions"].as_array().into_iter().flatten().any(|condition| condition["type"] == "Suspended")
}

/// The live claim of the node that makes the request.
async fn callers_claim(context: &WriteContext<'_>, object: &Value) -> Result<Option<NodeClaim>, ApiError> {
    let Some(node) = node_name(context.user) else { return Ok(None) };
    let claim = node_claims::find_live(context.reader(), &context.record.name, node).await?;
    if claim.is_none() && context.reader().requires_node_claims() {
        return Err(context.forbidden(object, &format!("node {node:?} has no live NodeClaim")));
    }
    claim.map(serde_json::from_value).transpose().map_err(ApiError::internal)
}

/// Replaces what a registering node says about itself. A rented node keeps none of its own labels and taints.
fn set_from_claim(node: &mut Value, claim: &NodeClaim) -> Result<(), ApiError> {
    let mut claimed_labels = claim
        .provider_labels()
        .ok_or_else(|| ApiError::unavailable("the node's NodeClaim does not show its provider yet; try again"))?;
    let is_rented = !claimed_labels.is_empty();
    let architecture = Architecture::from_labels(claim.metadata.labels.as_ref());
    claimed_labels.extend(node_api::node_labels(&claim.spec.node_name, architecture));
    let scheduling_labels =
        SCHEDULING_LABELS.iter().filter_map(|key| claim.metadata.labels.as_ref()?.get_key_value(*key));
    claimed_labels.extend(scheduling_labels.map(|(key, value)| (key.clone(), value.clone())));

    let labels = meta::object_mut(&mut node["metadata"], "labels");
    // Like the capacity in the Node's status, the size label is the node's own report.
    labels.retain(|key, _| key == SIZE_LABEL || !(is_rented || key.starts_with(SERVER_LABEL_PREFIX)));
    labels.extend(claimed_labels.into_iter().map(|(key, value)| (key, value.into())));
    let spec = meta::object_mut(node, "spec");
    if is_rented {
        spec.clear();
    }
    spec.insert("podCIDR".into(), json!(claim.spec.pod_cidr));
    spec.insert("podCIDRs".into(), json!([claim.spec.pod_cidr]));
    Ok(())
}

/// Describes the changes that a node must not make, beyond those that Kubernetes forbids.
fn changed_server_fields(new: &Value, old: &Value) -> Vec<String> {
    let (new_labels, old_labels) = (&new["metadata"]["labels"], &old["metadata"]["labels"]);
    let is_rented = old_labels[PROVIDER_LABEL].as_str().is_some_and(api::cloud::is_remote_provider);
    let keys = [new_labels, old_labels].into_iter().filter_map(Value::as_object).flat_map(|labels| labels.keys());
    let protected: BTreeSet<_> = keys.filter(|key| is_rented || key.starts_with(SERVER_LABEL_PREFIX)).collect();
    let changed_labels = protected.into_iter().filter(|key| new_labels.get(key) != old_labels.get(key));
    let mut changed: Vec<_> = changed_labels.map(|key| format!("the label {key}")).collect();
    // A rented node that is being drained must not attract new Pods.
    if is_rented && old["spec"]["unschedulable"] == true && new["spec"]["unschedulable"] != true {
        changed.push("spec.unschedulable".to_owned());
    }
    changed
}
