//! Affinity and anti-affinity between Pods, required and preferred, by topology.

use super::matching::{label, selects};
use super::snapshot::{NodeState, Snapshot};
use k8s_openapi::api::core::v1::{Affinity, Pod, PodAffinityTerm, WeightedPodAffinityTerm};
use std::collections::{HashMap, HashSet};

/// A topology domain: a node label's key and value.
type Domain = (String, String);

/// The score for matching an existing Pod's required affinity term (upstream's `hardPodAffinityWeight`).
const HARD_AFFINITY_WEIGHT: i64 = 1;

/// Inter-Pod affinity state, precomputed for the incoming Pod.
#[derive(Debug, Default)]
pub(super) struct PodAffinity {
    /// Domains excluded by the anti-affinity of existing Pods.
    excluded_by_existing: HashSet<Domain>,
    /// Domains excluded by the incoming Pod's anti-affinity.
    excluded_by_incoming: HashSet<Domain>,
    /// For each required term, its topology key and the domains with a Pod that matches all terms.
    required: Vec<(String, HashSet<String>)>,
    /// No existing Pod matches the required terms, but the incoming Pod matches them itself.
    first_of_group: bool,
    domain_scores: HashMap<Domain, i64>,
}

fn required_affinity(affinity: Option<&Affinity>) -> &[PodAffinityTerm] {
    let pod_affinity = affinity.and_then(|affinity| affinity.pod_affinity.as_ref());
    pod_affinity
        .and_then(|pod_affinity| pod_affinity.required_during_scheduling_ignored_during_execution.as_deref())
        .unwrap_or_default()
}

fn required_anti_affinity(affinity: Option<&Affinity>) -> &[PodAffinityTerm] {
    let anti_affinity = affinity.and_then(|affinity| affinity.pod_anti_affinity.as_ref());
    anti_affinity
        .and_then(|anti_affinity| anti_affinity.required_during_scheduling_ignored_during_execution.as_deref())
        .unwrap_or_default()
}

/// The preferred terms with their weights; negative for anti-affinity.
fn preferred_terms(affinity: Option<&Affinity>) -> impl Iterator<Item = (&PodAffinityTerm, i64)> {
    let pod_affinity = affinity.and_then(|affinity| affinity.pod_affinity.as_ref());
    let pod_affinity = pod_affinity
        .and_then(|pod_affinity| pod_affinity.preferred_during_scheduling_ignored_during_execution.as_deref());
    let anti_affinity = affinity.and_then(|affinity| affinity.pod_anti_affinity.as_ref());
    let anti_affinity = anti_affinity
        .and_then(|anti_affinity| anti_affinity.preferred_during_scheduling_ignored_during_execution.as_deref());
    fn weighted(term: &WeightedPodAffinityTerm) -> (&PodAffinityTerm, i64) {
        (&term.pod_affinity_term, i64::from(term.weight))
    }
    let anti_affinity = anti_affinity.unwrap_or_default().iter().map(weighted).map(|(term, weight)| (term, -weight));
    pod_affinity.unwrap_or_default().iter().map(weighted).chain(anti_affinity)
}

fn affinity_of(pod: &Pod) -> Option<&Affinity> {
    pod.spec.as_ref()?.affinity.as_ref()
}

/// Whether the Pod has inter-Pod affinity or anti-affinity.
pub(super) fn has_pod_affinity(pod: &Pod) -> bool {
    affinity_of(pod).is_some_and(|affinity| affinity.pod_affinity.is_some() || affinity.pod_anti_affinity.is_some())
}

/// Whether a term of `owner` selects `other`.
fn term_matches(snapshot: &Snapshot, owner: &Pod, term: &PodAffinityTerm, other: &Pod) -> bool {
    let namespace = other.metadata.namespace.as_deref().unwrap_or_default();
    let listed_namespaces = term.namespaces.as_deref().unwrap_or_default();
    let in_scope = if listed_namespaces.is_empty() && term.namespace_selector.is_none() {
        owner.metadata.namespace.as_deref().unwrap_or_default() == namespace
    } else {
        listed_namespaces.iter().any(|listed| listed == namespace)
            || term
                .namespace_selector
                .as_ref()
                .is_some_and(|selector| selects(Some(selector), Some(&snapshot.namespace_labels(namespace))))
    };
    let (owner_labels, labels) = (owner.metadata.labels.as_ref(), other.metadata.labels.as_ref());
    let has_same_value = |key: &String| label(owner_labels, key).is_none_or(|value| label(labels, key) == Some(value));
    let has_other_value = |key: &String| label(owner_labels, key).is_none_or(|value| label(labels, key) != Some(value));
    in_scope
        && selects(term.label_selector.as_ref(), labels)
        && term.match_label_keys.iter().flatten().all(has_same_value)
        && term.mismatch_label_keys.iter().flatten().all(has_other_value)
}

fn domain(node: &NodeState, key: &str) -> Option<Domain> {
    node.label(key).map(|value| (key.to_owned(), value.to_owned()))
}

fn domains_of(node: &NodeState) -> impl Iterator<Item = Domain> {
    node.labels().into_iter().flatten().map(|(key, value)| (key.clone(), value.clone()))
}

impl PodAffinity {
    pub(super) fn of(snapshot: &Snapshot, pod: &Pod) -> Self {
        let affinity = affinity_of(pod);
        let (pod_affinity, anti_affinity) = (required_affinity(affinity), required_anti_affinity(affinity));
        let mut state = Self {
            required: pod_affinity.iter().map(|term| (term.topology_key.clone(), HashSet::new())).collect(),
            ..Self::default()
        };
        let mut any_match = false;
        let has_terms = has_pod_affinity(pod);
        for node in &snapshot.nodes {
            // Without terms of its own, the Pod is affected only by those of other Pods.
            let others = if has_terms { &node.pods.all } else { &node.pods.with_affinity };
            for other in others {
                let other_affinity = affinity_of(other);
                let existing_terms = required_anti_affinity(other_affinity)
                    .iter()
                    .filter(|term| term_matches(snapshot, other, term, pod));
                state.excluded_by_existing.extend(existing_terms.filter_map(|term| domain(node, &term.topology_key)));
                let incoming_terms = anti_affinity.iter().filter(|term| term_matches(snapshot, pod, term, other));
                state.excluded_by_incoming.extend(incoming_terms.filter_map(|term| domain(node, &term.topology_key)));
                if !pod_affinity.is_empty() && pod_affinity.iter().all(|term| term_matches(snapshot, pod, term, other))
                {
                    for (key, domains) in &mut state.required {
                        if let Some(value) = node.label(key) {
                            domains.insert(value.to_owned());
                            any_match = true;
                        }
                    }
                }
                let incoming = preferred_terms(affinity).filter(|(term, _)| term_matches(snapshot, pod, term, other));
                let symmetric = preferred_terms(other_affinity)
                    .chain(required_affinity(other_affinity).iter().map(|term| (term, HARD_AFFINITY_WEIGHT)))
                    .filter(|(term, _)| term_matches(snapshot, other, term, pod));
                for (term, weight) in incoming.chain(symmetric) {
                    if let Some(domain) = domain(node, &term.topology_key) {
                        *state.domain_scores.entry(domain).or_insert(0) += weight;
                    }
                }
            }
        }
        state.first_of_group = !any_match && pod_affinity.iter().all(|term| term_matches(snapshot, pod, term, pod));
        state
    }

    /// Returns the reason why the Pod does not fit the node, if any.
    pub(super) fn rejection(&self, node: &NodeState) -> Option<&'static str> {
        let satisfies_affinity = self
            .required
            .iter()
            .all(|(key, domains)| node.label(key).is_some_and(|value| self.first_of_group || domains.contains(value)));
        let is_in_any =
            |domains: &HashSet<Domain>| !domains.is_empty() && domains_of(node).any(|domain| domains.contains(&domain));
        if !satisfies_affinity {
            Some("node(s) didn't match pod affinity rules")
        } else if is_in_any(&self.excluded_by_incoming) {
            Some("node(s) didn't match pod anti-affinity rules")
        } else if is_in_any(&self.excluded_by_existing) {
            Some("node(s) didn't satisfy existing pods anti-affinity rules")
        } else {
            None
        }
    }

    /// The node's score before normalization.
    pub(super) fn preference(&self, node: &NodeState) -> i64 {
        if self.domain_scores.is_empty() {
            return 0;
        }
        domains_of(node).filter_map(|domain| self.domain_scores.get(&domain)).sum()
    }
}
