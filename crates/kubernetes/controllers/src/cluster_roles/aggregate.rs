//! Computes the rules of aggregated ClusterRoles, within limits on their size and on the work for one cluster.

use crate::meta::labels;
use apimachinery::selector::LabelSelector;
use k8s_openapi::api::rbac::v1::{ClusterRole, PolicyRule};
use std::collections::{HashMap, HashSet};

const MAX_RULES: usize = 10_000;
/// Limits the text of one role's rules.
const MAX_RULE_BYTES: usize = 1 << 20;
/// Limits the work for all roles of a cluster. A step compares a selector's value with a role, or visits a role or rule.
const MAX_STEPS: usize = 5_000_000;

/// The reason why a role is not aggregated.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum LimitExceeded {
    #[error(
        "the selected ClusterRoles have more than {MAX_RULES} rules or {MAX_RULE_BYTES} bytes of rules; select fewer"
    )]
    Rules,
    #[error("the cluster's aggregation rules take more than {MAX_STEPS} steps; use fewer selectors or ClusterRoles")]
    Steps,
}

/// Aggregates the roles of one cluster. It evaluates each selector and hashes each rule once.
pub(super) struct Aggregator<'a> {
    roles: &'a [ClusterRole],
    /// The distinct rules of the roles without an aggregation rule, with their sizes.
    rules: Vec<(&'a PolicyRule, usize)>,
    /// For each role, its positions in `rules`.
    rules_of_role: Vec<Vec<usize>>,
    /// The roles that a role selects directly.
    selected: HashMap<usize, Vec<usize>>,
    steps_left: usize,
}

impl<'a> Aggregator<'a> {
    pub(super) fn new(roles: &'a [ClusterRole]) -> Self {
        let (mut rules, mut positions, mut rules_of_role) = (Vec::new(), HashMap::new(), Vec::new());
        for role in roles {
            // The stored rules of aggregated roles are ignored, so that a removed rule does not survive in them.
            let own_rules = role.rules.iter().flatten().filter(|_| role.aggregation_rule.is_none());
            let own_positions = own_rules.map(|rule| {
                *positions.entry(fields(rule)).or_insert_with(|| {
                    rules.push((rule, fields(rule).into_iter().flatten().map(|text| text.len() + 1).sum()));
                    rules.len() - 1
                })
            });
            rules_of_role.push(own_positions.collect());
        }
        Self { roles, rules, rules_of_role, selected: HashMap::new(), steps_left: MAX_STEPS }
    }

    /// The distinct rules of all roles that the role at a position selects, transitively.
    pub(super) fn rules_for(&mut self, role: usize) -> Result<Vec<&'a PolicyRule>, LimitExceeded> {
        let (mut reachable, mut seen_roles) = (vec![role], HashSet::from([role]));
        let (mut rules, mut seen_rules, mut bytes) = (Vec::new(), HashSet::new(), 0);
        let mut next = 0;
        while let Some(&role) = reachable.get(next) {
            next += 1;
            if !self.selected.contains_key(&role) {
                let selected = self.select(role)?;
                self.selected.insert(role, selected);
            }
            self.charge(1 + self.selected[&role].len() + self.rules_of_role[role].len())?;
            reachable.extend(self.selected[&role].iter().filter(|other| seen_roles.insert(**other)));
            for position in self.rules_of_role[role].iter().filter(|position| seen_rules.insert(**position)) {
                let (rule, rule_bytes) = self.rules[*position];
                rules.push(rule);
                bytes += rule_bytes;
                if rules.len() > MAX_RULES || bytes > MAX_RULE_BYTES {
                    return Err(LimitExceeded::Rules);
                }
            }
        }
        Ok(rules)
    }

    fn select(&mut self, role: usize) -> Result<Vec<usize>, LimitExceeded> {
        let roles = self.roles;
        let Some(selectors) =
            roles[role].aggregation_rule.as_ref().and_then(|rule| rule.cluster_role_selectors.as_ref())
        else {
            return Ok(Vec::new());
        };
        for selector in selectors {
            let expressions = selector.match_expressions.iter().flatten();
            let values: usize = expressions.map(|expression| 1 + expression.values.as_ref().map_or(0, Vec::len)).sum();
            let steps_per_role = values + selector.match_labels.as_ref().map_or(0, |labels| labels.len());
            self.charge(steps_per_role.max(1).saturating_mul(roles.len()))?;
        }
        let selectors: Vec<LabelSelector> = selectors
            .iter()
            .filter_map(|selector| LabelSelector::from_object(&serde_json::to_value(selector).ok()?).ok())
            .collect();
        let is_selected =
            |other: &usize| selectors.iter().any(|selector| selector.matches(labels(&roles[*other].metadata)));
        Ok((0..roles.len()).filter(is_selected).collect())
    }

    fn charge(&mut self, steps: usize) -> Result<(), LimitExceeded> {
        let remaining = self.steps_left.checked_sub(steps);
        self.steps_left = remaining.unwrap_or(0);
        remaining.map(drop).ok_or(LimitExceeded::Steps)
    }
}

/// The content of a rule, in a form that can be hashed.
fn fields(rule: &PolicyRule) -> [&[String]; 5] {
    let [groups, resources, names, urls] =
        [&rule.api_groups, &rule.resources, &rule.resource_names, &rule.non_resource_urls]
            .map(|values| values.as_deref().unwrap_or_default());
    [&rule.verbs, groups, resources, names, urls]
}

/// Whether `existing` has exactly the `desired` rules, in any order.
pub(super) fn has_same_rules(existing: &[PolicyRule], desired: &[&PolicyRule]) -> bool {
    existing.len() == desired.len() && {
        let existing: HashSet<_> = existing.iter().map(fields).collect();
        desired.iter().all(|rule| existing.contains(&fields(rule)))
    }
}
