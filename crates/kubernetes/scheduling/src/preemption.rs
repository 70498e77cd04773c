//! Selects lower-priority Pods to delete, so that an unschedulable Pod fits on a node.
//!
//! The algorithm follows kube-scheduler: remove all lower-priority Pods from a node, and then add back as many as
//! possible. Pods of DaemonSets are never victims, because the scheduler would give their replacements the capacity first.

use crate::pods::{is_daemon, is_terminating, node_of, nominated_node, priority};
use crate::snapshot::NodeState;
use crate::{Snapshot, decide, filter, selects};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use std::cmp::Reverse;
use std::sync::Arc;

/// Limits the candidates that one preemption examines, because each costs a pass over the cluster's Pods.
const MAX_CANDIDATES: usize = 2000;

/// A node on which a Pod fits after other Pods have terminated.
#[derive(Clone, Debug)]
pub struct Preemption {
    /// The node.
    pub node: String,
    /// The Pods to delete. Empty if enough Pods are already terminating.
    pub victims: Vec<Arc<Pod>>,
    /// The number of victims whose deletion exceeds a PodDisruptionBudget.
    budget_violations: usize,
}

/// Whether `pod` is allowed to preempt any Pod in the snapshot. This is much cheaper than [`preempt`].
pub fn has_candidates(snapshot: &Snapshot, pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(|spec| spec.preemption_policy.as_deref() != Some("Never"))
        && snapshot.nodes.iter().any(|node| candidates(node, pod).next().is_some())
}

/// Finds the least disruptive preemption for `pod`, and reserves the capacity in the snapshot.
pub fn preempt(snapshot: &mut Snapshot, pod: &Arc<Pod>, budgets: &[Arc<PodDisruptionBudget>]) -> Option<Preemption> {
    // The autoscaler's Pods-per-node limit and the usage estimates only spread Pods, so they are no reason to delete one.
    let mut unlimited = snapshot.clone();
    unlimited.ignore_pod_limits();
    if !has_candidates(snapshot, pod) || decide(&unlimited, pod).is_ok() {
        return None;
    }
    let mut candidates_left = MAX_CANDIDATES;
    let nodes = snapshot.nodes.iter().filter(|node| {
        let count = candidates(node, pod).count();
        let is_examined = (1..=candidates_left).contains(&count);
        if is_examined {
            candidates_left -= count;
        }
        is_examined
    });
    let options = nodes.filter_map(|node| select_victims(unlimited.clone(), node, pod, budgets));
    let best = options.min_by_key(|option| {
        let highest_priority = option.victims.iter().map(|victim| priority(victim)).max();
        let changes_nomination = nominated_node(pod) != Some(&option.node);
        (option.budget_violations, highest_priority, option.victims.len(), changes_nomination)
    })?;
    for victim in &best.victims {
        let mut terminating = Pod::clone(victim);
        terminating.metadata.deletion_timestamp = Some(Time(Default::default()));
        snapshot.remove(victim);
        snapshot.place(Arc::new(terminating), &best.node);
    }
    snapshot.place(pod.clone(), &best.node);
    Some(best)
}

/// The Pods on `node` that `preemptor` may preempt.
fn candidates<'a>(node: &'a NodeState, preemptor: &'a Pod) -> impl Iterator<Item = &'a Arc<Pod>> {
    let has_lower_priority = node.pods.min_priority.is_some_and(|lowest| lowest < priority(preemptor));
    let pods = if has_lower_priority { node.pods.all.as_slice() } else { &[] };
    pods.iter().filter(|pod| is_candidate(pod, node, preemptor))
}

fn is_candidate(pod: &Pod, node: &NodeState, preemptor: &Pod) -> bool {
    priority(pod) < priority(preemptor) && node_of(pod) == node.name() && !is_daemon(pod)
}

fn select_victims(
    mut trial: Snapshot,
    node: &NodeState,
    preemptor: &Pod,
    budgets: &[Arc<PodDisruptionBudget>],
) -> Option<Preemption> {
    trial.retain_pods(node.name(), |pod| !is_candidate(pod, node, preemptor));
    filter(&trial, preemptor, node.name()).ok()?;
    let mut running: Vec<&Arc<Pod>> = candidates(node, preemptor).filter(|pod| !is_terminating(pod)).collect();
    running.sort_by_key(|pod| (Reverse(priority(pod)), pod.metadata.creation_timestamp.clone()));
    let (protected, unprotected) = partition_by_budget(running, budgets);

    // Adds Pods back while the preemptor still fits, and returns the others.
    let mut add_back = |pods: Vec<&Arc<Pod>>| {
        let mut victims = Vec::new();
        for pod in pods {
            trial.place(pod.clone(), node.name());
            if filter(&trial, preemptor, node.name()).is_err() {
                trial.remove(pod);
                victims.push(pod.clone());
            }
        }
        victims
    };
    let mut victims = add_back(protected);
    let budget_violations = victims.len();
    victims.extend(add_back(unprotected));
    Some(Preemption { node: node.name().to_owned(), victims, budget_violations })
}

/// Splits Pods into those whose deletion would exceed a PodDisruptionBudget, and the rest.
fn partition_by_budget<'a>(
    pods: Vec<&'a Arc<Pod>>,
    budgets: &[Arc<PodDisruptionBudget>],
) -> (Vec<&'a Arc<Pod>>, Vec<&'a Arc<Pod>>) {
    let disruptions_allowed = |budget: &Arc<PodDisruptionBudget>| budget.status.as_ref()?.disruptions_allowed;
    let mut remaining: Vec<i32> = budgets.iter().map(|budget| disruptions_allowed(budget).unwrap_or(0)).collect();
    pods.into_iter().partition(|pod| {
        let mut exceeds_budget = false;
        for (budget, remaining) in budgets.iter().zip(&mut remaining) {
            let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
            if budget.metadata.namespace == pod.metadata.namespace && selects(selector, pod.metadata.labels.as_ref()) {
                *remaining = remaining.saturating_sub(1);
                exceeds_budget |= *remaining < 0;
            }
        }
        exceeds_budget
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::name;
    use crate::tests::{node, pod};
    use serde_json::json;

    fn pod_on(node: &str, name: &str, priority: i32, cpu: &str) -> Arc<Pod> {
        let containers = json!([{"name": "c", "resources": {"requests": {"cpu": cpu}}}]);
        let spec = json!({"nodeName": node, "priority": priority, "containers": containers});
        pod(name, json!({"metadata": {"labels": {"app": name}}, "spec": spec}))
    }

    fn pending_pod(priority: i32, cpu: &str) -> Arc<Pod> {
        pod_on("", "pending", priority, cpu)
    }

    /// Two nodes with two CPUs each, filled by Pods with the priorities 1 to 4.
    fn full_cluster() -> Snapshot {
        let mut snapshot = Snapshot::new([node("a", json!({})), node("b", json!({}))]);
        for (node, priority) in [("b", 1), ("a", 2), ("a", 3), ("b", 4)] {
            snapshot.place(pod_on(node, &format!("priority-{priority}"), priority, "1"), node);
        }
        snapshot
    }

    fn victim_names(preemption: Option<Preemption>) -> Vec<String> {
        preemption.unwrap().victims.iter().map(|victim| name(&victim.metadata).to_owned()).collect()
    }

    #[test]
    fn selects_the_fewest_pods_of_the_lowest_priority() {
        assert_eq!(victim_names(preempt(&mut full_cluster(), &pending_pod(9, "1"), &[])), ["priority-1"]);
        assert_eq!(victim_names(preempt(&mut full_cluster(), &pending_pod(9, "2"), &[])), ["priority-3", "priority-2"]);
    }

    #[test]
    fn preempts_nothing_if_it_is_forbidden_or_does_not_help() {
        let mut never = Pod::clone(&pending_pod(9, "1"));
        never.spec.as_mut().unwrap().preemption_policy = Some("Never".into());
        for pod in [Arc::new(never), pending_pod(1, "1"), pending_pod(3, "2"), pending_pod(9, "3")] {
            assert!(preempt(&mut full_cluster(), &pod, &[]).is_none(), "{pod:?}");
        }
    }

    #[test]
    fn violates_a_disruption_budget_only_as_a_last_resort() {
        let budget =
            json!({"metadata": {"namespace": "default"}, "spec": {"selector": {"matchLabels": {"app": "priority-1"}}}});
        let budgets = [Arc::new(test_support::from_value(budget).unwrap())];
        assert_eq!(victim_names(preempt(&mut full_cluster(), &pending_pod(9, "1"), &budgets)), ["priority-2"]);
        assert_eq!(victim_names(preempt(&mut full_cluster(), &pending_pod(2, "1"), &budgets)), ["priority-1"]);
    }

    #[test]
    fn a_node_with_too_many_candidates_is_skipped() {
        let (mut snapshot, tiny) = (full_cluster(), pod_on("b", "tiny", 0, "0"));
        (0..MAX_CANDIDATES).for_each(|_| snapshot.place(tiny.clone(), "b"));
        assert_eq!(victim_names(preempt(&mut snapshot, &pending_pod(9, "1"), &[])), ["priority-2"]);
    }

    #[test]
    fn later_preemptors_share_the_capacity_of_a_terminating_victim() {
        let (mut snapshot, half_cpu) = (full_cluster(), pending_pod(9, "500m"));
        assert_eq!(victim_names(preempt(&mut snapshot, &half_cpu, &[])), ["priority-1"]);
        assert!(victim_names(preempt(&mut snapshot, &half_cpu, &[])).is_empty());
        assert_eq!(victim_names(preempt(&mut snapshot, &half_cpu, &[])), ["priority-2"]);
    }
}
