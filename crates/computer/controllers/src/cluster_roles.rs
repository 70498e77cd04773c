//! ClusterRoles that are the sum of others: writes the rules into them that they gather.
//!
//! What they allow does not wait for this: the API server gathers for itself when it decides. This is for those who read
//! them.

use crate::context::Context;
use apimachinery::selector::LabelSelector;
use async_trait::async_trait;
use controller_runtime::{
    Action, BoxError, Change, Client, ClientError, Controller, ListOptions, ObjectKey, Patch, Reconciler,
};
use k8s_openapi::api::rbac::v1::{ClusterRole, PolicyRule};
use runtime::TaskSet;
use serde_json::json;
use std::sync::Arc;

pub(crate) fn start(context: &Context, tasks: &mut TaskSet) {
    let roles = context.informers.of::<ClusterRole>();
    Controller::new("clusterroles", context.options.controller)
        .watch(&roles, |change| {
            // One look at a cluster is for all of its roles.
            if matters(change) { vec![ObjectKey::new(change.key.cluster.clone(), "", "")] } else { Vec::new() }
        })
        .spawn(tasks, Arc::new(ClusterRoles { client: context.client.clone() }));
}

/// Whether a change may be one of what somebody gathers.
fn matters(change: &Change<ClusterRole>) -> bool {
    let said = |role: &Option<Arc<ClusterRole>>| {
        let role = role.as_ref().filter(|role| role.aggregation_rule.is_some() || role.metadata.labels.is_some())?;
        Some((role.metadata.labels.clone(), role.aggregation_rule.clone(), role.rules.clone()))
    };
    said(&change.before) != said(&change.after)
}

struct ClusterRoles {
    client: Client,
}

#[async_trait]
impl Reconciler for ClusterRoles {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        match gather_all(&self.client.cluster(key.cluster.clone())).await {
            Err(error) if !error.is_gone() && !error.is_not_found() => Err(error.into()),
            _ => Ok(Action::Done),
        }
    }
}

async fn gather_all(client: &Client) -> Result<(), ClientError> {
    // Many of them are of the base layer, which no informer knows.
    let all: Vec<ClusterRole> = client.list("", &ListOptions::default()).await?;
    for role in all.iter().filter(|role| role.aggregation_rule.is_some() && role.metadata.deletion_timestamp.is_none())
    {
        let wanted = gathered(role, &all);
        let known = role.rules.as_deref().unwrap_or_default();
        if known.len() == wanted.len() && wanted.iter().all(|rule| known.contains(rule)) {
            continue;
        }
        let patch = json!({"metadata": {"resourceVersion": role.metadata.resource_version}, "rules": wanted});
        client.patch::<ClusterRole>("", crate::meta::name(&role.metadata), &Patch::Merge(patch)).await?;
    }
    Ok(())
}

/// The rules of the roles that a role selects, and of whom these select, each once. Those that were written into any that
/// gathers do not count, so that what is taken from a part is gone from all.
fn gathered(role: &ClusterRole, all: &[ClusterRole]) -> Vec<PolicyRule> {
    let mut parts = vec![role];
    let mut next = 0;
    while let Some(part) = parts.get(next) {
        next += 1;
        let selectors = part.aggregation_rule.iter().flat_map(|rule| rule.cluster_role_selectors.iter().flatten());
        let selectors: Vec<LabelSelector> = selectors
            .filter_map(|selector| LabelSelector::from_object(&serde_json::to_value(selector).ok()?).ok())
            .collect();
        for other in all {
            let selected = selectors.iter().any(|selector| selector.matches(crate::meta::labels(&other.metadata)));
            if selected && !parts.iter().any(|known| known.metadata.name == other.metadata.name) {
                parts.push(other);
            }
        }
    }
    let mut rules: Vec<PolicyRule> = Vec::new();
    for rule in parts.iter().filter(|part| part.aggregation_rule.is_none()).flat_map(|part| part.rules.iter().flatten())
    {
        if !rules.contains(rule) {
            rules.push(rule.clone());
        }
    }
    rules
}

#[cfg(test)]
mod tests;
