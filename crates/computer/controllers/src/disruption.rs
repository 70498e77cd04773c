//! PodDisruptionBudgets: how many Pods may be evicted, which the eviction subresource asks.

mod decide;
mod owners;

use crate::context::Context;
use crate::meta::labels;
use crate::pod_control::write_status;
use apimachinery::selector::LabelSelector;
use async_trait::async_trait;
use controller_runtime::{Action, BoxError, Client, Controller, ObjectKey, Reconciler, Store};
use decide::{Observation, asks_owners, status};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use owners::{Owners, Unknown};
use runtime::TaskSet;
use std::sync::Arc;

pub(crate) fn start(context: &Context, tasks: &mut TaskSet) {
    let budgets = context.informers.of::<PodDisruptionBudget>();
    let pods = context.informers.of::<Pod>();
    let reconciler = Budgets {
        client: context.client.clone(),
        budgets: budgets.store().clone(),
        pods: pods.store().clone(),
        owners: Owners::new(context),
    };
    let (known, all) = (budgets.store().clone(), budgets.store().clone());
    Controller::new("disruption", context.options.controller)
        .primary(&budgets)
        .watch(&pods, move |change| {
            let of_pod = |budget: &PodDisruptionBudget| {
                let selector = selector(budget);
                let either = [&change.before, &change.after].into_iter().flatten();
                either.into_iter().any(|pod| selector.matches(labels(&pod.metadata)))
            };
            let budgets = known.in_namespace(&change.key.cluster, &change.key.namespace).into_iter();
            budgets
                .filter(|budget| of_pod(budget))
                .map(|budget| change.key.sibling(crate::meta::name(&budget.metadata)))
                .collect()
        })
        // A kind that was not served before may have a scale.
        .watch(&context.informers.of::<CustomResourceDefinition>(), move |change| {
            let budgets = all.in_cluster(&change.key.cluster);
            budgets.iter().map(|budget| ObjectKey::of(change.key.cluster.clone(), &budget.metadata)).collect()
        })
        .spawn(tasks, Arc::new(reconciler));
}

/// Without a selector a budget is for no Pod, with an empty one for all.
fn selector(budget: &PodDisruptionBudget) -> LabelSelector {
    let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    let value = selector.and_then(|selector| serde_json::to_value(selector).ok());
    value.and_then(|value| LabelSelector::from_object(&value).ok()).unwrap_or_else(LabelSelector::nothing)
}

struct Budgets {
    client: Client,
    budgets: Store<PodDisruptionBudget>,
    pods: Store<Pod>,
    owners: Owners,
}

#[async_trait]
impl Reconciler for Budgets {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(budget) = self.budgets.get(key) else { return Ok(Action::Done) };
        if budget.metadata.deletion_timestamp.is_some() {
            return Ok(Action::Done);
        }
        let selector = selector(&budget);
        let mut pods = self.pods.in_namespace(&key.cluster, &key.namespace);
        pods.retain(|pod| selector.matches(labels(&pod.metadata)));
        let wanted = match budget.spec.as_ref().is_some_and(asks_owners) {
            true => self.owners.wanted(key, &pods).await,
            false => Ok(0),
        };
        let seen = Observation { pods: &pods, wanted: wanted.as_ref().copied().map_err(ToString::to_string) };
        let (status, look_again) = status(&budget, &seen, jiff::Timestamp::now());
        if budget.status.as_ref() != Some(&status) {
            let mut updated = PodDisruptionBudget::clone(&budget);
            updated.status = Some(status);
            let client = self.client.cluster(key.cluster.clone());
            if !write_status(&client, &self.budgets, &updated).await? {
                return Ok(Action::Done);
            }
        }
        if let Err(error @ (Unknown::Client(_) | Unknown::Late)) = wanted {
            return Err(error.into());
        }
        Ok(look_again.map_or(Action::Done, Action::After))
    }
}

#[cfg(test)]
mod tests;
