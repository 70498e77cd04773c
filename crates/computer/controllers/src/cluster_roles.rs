//! The ClusterRole aggregation controller: fills in the rules of roles that have an `aggregationRule`.
//!
//! The result is only for clients that read the roles. The authorizer aggregates on its own and does not wait for it.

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
            // One reconcile covers all roles of a cluster.
            if affects_aggregation(change) {
                vec![ObjectKey::new(change.key.cluster.clone(), "", "")]
            } else {
                Vec::new()
            }
        })
        .spawn(tasks, Arc::new(AggregationReconciler { client: context.client.clone() }));
}

/// Whether a change can affect an aggregated role.
fn affects_aggregation(change: &Change<ClusterRole>) -> bool {
    let inputs = |role: &Option<Arc<ClusterRole>>| {
        let role = role.as_ref().filter(|role| role.aggregation_rule.is_some() || role.metadata.labels.is_some())?;
        Some((role.metadata.labels.clone(), role.aggregation_rule.clone(), role.rules.clone()))
    };
    inputs(&change.before) != inputs(&change.after)
}

struct AggregationReconciler {
    client: Client,
}

#[async_trait]
impl Reconciler for AggregationReconciler {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        match aggregate_all(&self.client.cluster(key.cluster.clone())).await {
            Err(error) if !error.is_gone() && !error.is_not_found() => Err(error.into()),
            _ => Ok(Action::Done),
        }
    }
}

async fn aggregate_all(client: &Client) -> Result<(), ClientError> {
    // List from the API: unmodified built-in roles are served without being stored, so informers do not see them.
    let all_roles: Vec<ClusterRole> = client.list("", &ListOptions::default()).await?;
    for role in
        all_roles.iter().filter(|role| role.aggregation_rule.is_some() && role.metadata.deletion_timestamp.is_none())
    {
        let desired = aggregated_rules(role, &all_roles);
        let existing = role.rules.as_deref().unwrap_or_default();
        if existing.len() == desired.len() && desired.iter().all(|rule| existing.contains(rule)) {
            continue;
        }
        let patch = json!({"metadata": {"resourceVersion": role.metadata.resource_version}, "rules": desired});
        client.patch::<ClusterRole>("", crate::meta::name(&role.metadata), &Patch::Merge(patch)).await?;
    }
    Ok(())
}

/// The deduplicated rules of all roles that `role` selects, transitively. The stored rules of aggregated roles are
/// ignored, so that a removed rule does not survive in them.
fn aggregated_rules(role: &ClusterRole, all_roles: &[ClusterRole]) -> Vec<PolicyRule> {
    let mut reachable_roles = vec![role];
    let mut next_index = 0;
    while let Some(reachable) = reachable_roles.get(next_index) {
        next_index += 1;
        let selectors = reachable.aggregation_rule.iter().flat_map(|rule| rule.cluster_role_selectors.iter().flatten());
        let selectors: Vec<LabelSelector> = selectors
            .filter_map(|selector| LabelSelector::from_object(&serde_json::to_value(selector).ok()?).ok())
            .collect();
        for other in all_roles {
            let is_selected = selectors.iter().any(|selector| selector.matches(crate::meta::labels(&other.metadata)));
            if is_selected && !reachable_roles.iter().any(|existing| existing.metadata.name == other.metadata.name) {
                reachable_roles.push(other);
            }
        }
    }
    let mut rules: Vec<PolicyRule> = Vec::new();
    for rule in reachable_roles
        .iter()
        .filter(|reachable| reachable.aggregation_rule.is_none())
        .flat_map(|reachable| reachable.rules.iter().flatten())
    {
        if !rules.contains(rule) {
            rules.push(rule.clone());
        }
    }
    rules
}

#[cfg(test)]
mod tests;
