//! Finds the ClusterRoles whose rules an aggregated ClusterRole has, in time that is linear in the number of roles.

use apimachinery::size::Size;
use serde_json::Value;
use std::collections::HashSet;

/// The selector terms and roles that the aggregation of one cluster may always examine.
const BASE_STEPS: usize = 200_000;
/// The further selector terms and roles that the aggregation may examine for each ClusterRole.
const STEPS_PER_ROLE: usize = 256;

/// The parts of a ClusterRole that determine aggregation.
pub(super) struct Member {
    labels: Value,
    /// The selectors of an aggregated role, and the steps for matching them against one role.
    selectors: Option<(Value, usize)>,
}

impl Member {
    pub(super) fn new(role: &Value) -> Self {
        let selectors = role["aggregationRule"].as_object().map(|_| {
            let selectors = &role["aggregationRule"]["clusterRoleSelectors"];
            (selectors.clone(), 1 + selectors.as_array().map_or(0, Vec::len) + Size::of(selectors).encoded_bytes / 64)
        });
        Self { labels: role["metadata"]["labels"].clone(), selectors }
    }

    pub(super) fn is_aggregated(&self) -> bool {
        self.selectors.is_some()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let selectors = self.selectors.as_ref().map_or(0, |(selectors, _)| Size::of(selectors).decoded_bytes);
        Size::of(&self.labels).decoded_bytes + selectors
    }
}

/// Resolves the aggregated roles of one cluster.
pub(super) struct Aggregator<'a> {
    members: &'a [Member],
    steps_left: usize,
}

impl<'a> Aggregator<'a> {
    pub(super) fn new(members: &'a [Member]) -> Self {
        Self { members, steps_left: BASE_STEPS + STEPS_PER_ROLE * members.len() }
    }

    /// The indices of the roles that are not aggregated and that the role at `index` selects, transitively. `None` if
    /// finding them would exceed the limit.
    pub(super) fn resolve(&mut self, index: usize) -> Option<Vec<usize>> {
        let (mut pending, mut seen, mut sources) = (vec![index], HashSet::from([index]), Vec::new());
        while let Some(index) = pending.pop() {
            let Some((selectors, steps)) = &self.members[index].selectors else {
                sources.push(index);
                continue;
            };
            self.steps_left = self.steps_left.checked_sub(steps.saturating_mul(self.members.len()))?;
            let selectors = selectors.as_array().map_or(&[][..], Vec::as_slice);
            for (index, member) in self.members.iter().enumerate() {
                if selectors.iter().any(|selector| selects(selector, &member.labels)) && seen.insert(index) {
                    pending.push(index);
                }
            }
        }
        sources.sort_unstable();
        Some(sources)
    }
}

/// Whether a label selector selects an object with `labels`.
fn selects(selector: &Value, labels: &Value) -> bool {
    let labels_match =
        selector["matchLabels"].as_object().into_iter().flatten().all(|(key, value)| labels.get(key) == Some(value));
    let expressions = selector["matchExpressions"].as_array();
    let expressions_match = expressions.into_iter().flatten().all(|expression| {
        let label = expression["key"].as_str().and_then(|key| labels.get(key));
        let is_listed =
            || expression["values"].as_array().is_some_and(|values| label.is_some_and(|l| values.contains(l)));
        match expression["operator"].as_str() {
            Some("In") => is_listed(),
            Some("NotIn") => !is_listed(),
            Some("Exists") => label.is_some(),
            Some("DoesNotExist") => label.is_none(),
            _ => false,
        }
    });
    labels_match && expressions_match
}
