//! The PodDisruptionBudget controller: maintains the status that the Eviction API checks.

mod decide;
mod owners;

use crate::context::Context;
use crate::label_index::PodsByLabel;
use crate::meta::{keys_in_cluster, labels, may_select};
use crate::pod_control::write_status;
use apimachinery::selector::LabelSelector;
use async_trait::async_trait;
use controller_runtime::{Action, BoxError, Client, Controller, EventRecorder, ObjectKey, Reconciler, Store};
use decide::{Observation, needs_scale, status};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use owners::{LookupError, ScaleFinder};
use runtime::TaskSet;
use std::sync::Arc;

pub(crate) fn start(context: &Context, tasks: &mut TaskSet) {
    let budgets = context.informers.of::<PodDisruptionBudget>();
    let pods = context.informers.of::<Pod>();
    let reconciler = BudgetReconciler {
        client: context.client.clone(),
        budgets: budgets.store().clone(),
        pods: PodsByLabel::new(pods.store()),
        scale_finder: ScaleFinder::new(context),
        recorder: context.recorder("disruption-controller", tasks),
    };
    let (store_for_pods, store_for_crds) = (budgets.store().clone(), budgets.store().clone());
    Controller::new("disruption", context.options.controller)
        .primary(&budgets)
        .expand_wildcards(budgets.store())
        .watch(&pods, move |change| {
            let selects_pod = |budget: &PodDisruptionBudget| {
                let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
                change.before.iter().chain(&change.after).any(|pod| may_select(selector, &pod.metadata))
            };
            store_for_pods.select_keys(&change.key.cluster, &change.key.namespace, selects_pod)
        })
        // A new CRD may provide the scale subresource of a Pod's controller.
        .watch(&context.informers.of::<CustomResourceDefinition>(), move |change| {
            keys_in_cluster(&store_for_crds, &change.key.cluster)
        })
        .spawn(tasks, Arc::new(reconciler));
}

/// A missing selector matches no Pods, and an empty selector matches all.
fn selector(budget: &PodDisruptionBudget) -> LabelSelector {
    let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    let value = selector.and_then(|selector| serde_json::to_value(selector).ok());
    value.and_then(|value| LabelSelector::from_object(&value).ok()).unwrap_or_else(LabelSelector::nothing)
}

struct BudgetReconciler {
    client: Client,
    budgets: Store<PodDisruptionBudget>,
    pods: PodsByLabel,
    scale_finder: ScaleFinder,
    recorder: EventRecorder,
}

#[async_trait]
impl Reconciler for BudgetReconciler {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(budget) = self.budgets.get(key) else { return Ok(Action::Done) };
        if budget.metadata.deletion_timestamp.is_some() {
            return Ok(Action::Done);
        }
        let selector = selector(&budget);
        let match_labels = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref()?.match_labels.as_ref());
        let mut pods = self.pods.candidates(key, match_labels);
        pods.retain(|pod| selector.matches(labels(&pod.metadata)));
        let total_scale = match budget.spec.as_ref().is_some_and(needs_scale) {
            true => self.scale_finder.total_scale(key, &pods).await,
            false => Ok(0),
        };
        let observed =
            Observation { pods: &pods, total_scale: total_scale.as_ref().copied().map_err(ToString::to_string) };
        let (status, requeue_after) = status(&budget, &observed, jiff::Timestamp::now());
        if budget.status.as_ref() != Some(&status) {
            let mut updated = PodDisruptionBudget::clone(&budget);
            updated.status = Some(status);
            let client = self.client.cluster(key.cluster.clone());
            if !write_status(&client, &self.budgets, &updated).await? {
                return Ok(Action::Done);
            }
            // Only with a new status, so that loading an unchanged cluster writes nothing.
            if pods.is_empty() {
                self.recorder.normal(&key.cluster, &*budget, "NoPods", "No matching pods found");
            }
        }
        if let Err(error @ (LookupError::Client(_) | LookupError::Timeout)) = total_scale {
            return Err(error.into());
        }
        Ok(requeue_after.map_or(Action::Done, Action::After))
    }
}

#[cfg(test)]
mod tests;
