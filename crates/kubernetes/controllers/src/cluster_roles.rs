//! The ClusterRole aggregation controller: fills in the rules of roles that have an `aggregationRule`.
//!
//! The result is only for clients that read the roles. The authorizer aggregates on its own and does not wait for it.

mod aggregate;

use crate::context::Context;
use aggregate::{Aggregator, has_same_rules};
use async_trait::async_trait;
use controller_runtime::{
    Action, BoxError, Change, Client, ClientError, Controller, EventRecorder, ListOptions, ObjectKey, Patch, Reconciler,
};
use k8s_openapi::api::rbac::v1::ClusterRole;
use runtime::TaskSet;
use serde_json::json;
use std::sync::Arc;

pub(crate) fn start(context: &Context, tasks: &mut TaskSet) {
    let roles = context.informers.of::<ClusterRole>();
    let reconciler = AggregationReconciler {
        client: context.client.clone(),
        recorder: context.recorder("clusterrole-aggregation-controller", tasks),
    };
    Controller::new("clusterroles", context.options.controller)
        .watch(&roles, |change| {
            // One reconcile covers all roles of a cluster.
            if affects_aggregation(change) {
                vec![ObjectKey::new(change.key.cluster.clone(), "", "")]
            } else {
                Vec::new()
            }
        })
        .spawn(tasks, Arc::new(reconciler));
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
    recorder: EventRecorder,
}

#[async_trait]
impl Reconciler for AggregationReconciler {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        match aggregate_all(&self.client.cluster(key.cluster.clone()), &self.recorder).await {
            Err(error) if !error.is_gone() && !error.is_not_found() => Err(error.into()),
            _ => Ok(Action::Done),
        }
    }
}

async fn aggregate_all(client: &Client, recorder: &EventRecorder) -> Result<(), ClientError> {
    // List from the API: unmodified built-in roles are served without being stored, so informers do not see them.
    let all_roles: Vec<ClusterRole> = client.list_without_managed_fields("", &ListOptions::default()).await?;
    let mut aggregator = Aggregator::new(&all_roles);
    for (position, role) in all_roles.iter().enumerate() {
        if role.aggregation_rule.is_none() || role.metadata.deletion_timestamp.is_some() {
            continue;
        }
        let desired = match aggregator.rules_for(position) {
            Ok(desired) => desired,
            Err(limit) => {
                recorder.warning(
                    client.cluster_name(),
                    role,
                    "FailedAggregation",
                    format!("rules is not updated: {limit}"),
                );
                continue;
            }
        };
        if has_same_rules(role.rules.as_deref().unwrap_or_default(), &desired) {
            continue;
        }
        let patch = json!({"metadata": {"resourceVersion": role.metadata.resource_version}, "rules": desired});
        client.patch::<ClusterRole>("", crate::meta::name(&role.metadata), &Patch::Merge(patch)).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
