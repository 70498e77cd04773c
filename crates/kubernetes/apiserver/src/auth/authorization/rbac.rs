//! Evaluates the RBAC roles and bindings of one cluster.

mod aggregation;
mod compile;

pub(crate) use compile::{Compiler, MAX_RULES_BYTES};

use super::attributes::Attributes;
use crate::cache::compiled::{Compiled, Footprint};
use crate::concurrency::offload;
use apimachinery::auth::UserInfo;
use serde_json::Value;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// Larger rule sets are evaluated off the async workers.
const MAX_INLINE_RULES_BYTES: usize = 2 << 20;
/// Maximum size of the rules that one escalation check may compare, counting each comparison.
const MAX_COMPARED_BYTES: usize = 1 << 30;
/// The memory of a string in a rule, apart from its text.
const STRING_BYTES: usize = 40;

/// One rule of a role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Rule {
    pub(crate) verbs: Vec<String>,
    pub(crate) groups: Vec<String>,
    pub(crate) resources: Vec<String>,
    pub(crate) names: Vec<String>,
    pub(crate) urls: Vec<String>,
}

/// The subject of a binding. A ServiceAccount is represented by its user name.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Subject {
    User(String),
    Group(String),
}

impl std::fmt::Display for Subject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Group(name) => write!(f, "Group {name:?}"),
            Self::User(name) => match name.strip_prefix("system:serviceaccount:").and_then(|rest| rest.split_once(':'))
            {
                Some((namespace, account)) => write!(f, "ServiceAccount \"{account}/{namespace}\""),
                None => write!(f, "User {name:?}"),
            },
        }
    }
}

/// The role that one binding grants.
#[derive(Clone, Debug)]
struct Grant {
    /// `None` for a ClusterRoleBinding.
    namespace: Option<Arc<str>>,
    /// An index of [`Rules::roles`].
    role: usize,
    /// Describes the binding and its role, for the decision's reason.
    source: Arc<str>,
}

#[derive(Debug)]
struct Role {
    rules: Vec<Rule>,
    /// The indices of the roles whose rules it grants: its own, or those that it aggregates.
    sources: Vec<usize>,
}

/// The compiled rules of one cluster.
#[derive(Debug, Default)]
pub(crate) struct Rules {
    roles: Vec<Role>,
    /// The index of each ClusterRole in `roles`, by name.
    cluster_roles: HashMap<String, usize>,
    grants: HashMap<Subject, Vec<Grant>>,
    is_incomplete: bool,
    footprint: Footprint,
}

impl Compiled for Rules {
    fn footprint(&self) -> &Footprint {
        &self.footprint
    }
}

impl Rules {
    /// Adds a role and returns its index. `sources` are the roles that it aggregates.
    fn add_role(&mut self, rules: Vec<Rule>, sources: Option<Vec<usize>>) -> usize {
        let index = self.roles.len();
        self.roles.push(Role { rules, sources: sources.unwrap_or_else(|| vec![index]) });
        index
    }

    /// Whether some roles or bindings were left out because of [`MAX_RULES_BYTES`].
    pub(crate) fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    /// The rules that a binding to a ClusterRole grants. `None` if the role has not been compiled.
    pub(crate) fn rules_of_cluster_role(&self, name: &str) -> Option<impl Iterator<Item = &Rule> + use<'_>> {
        let role = &self.roles[*self.cluster_roles.get(name)?];
        Some(role.sources.iter().flat_map(|source| &self.roles[*source].rules))
    }

    /// Whether any rule allows the request.
    pub(crate) fn allows(&self, user: &UserInfo, attributes: &Attributes) -> bool {
        self.allow_reason(user, attributes).is_some()
    }

    /// Describes the binding that allows the request, if there is one.
    pub(crate) fn allow_reason(&self, user: &UserInfo, attributes: &Attributes) -> Option<String> {
        let find_reason = || {
            self.grants_of(user, Some(&attributes.namespace))
                .find(|(_, _, rules)| rules.iter().any(|rule| rule.allows(attributes)))
                .map(|(subject, grant, _)| format!("RBAC: allowed by {} to {subject}", grant.source))
        };
        if self.footprint.bytes() > MAX_INLINE_RULES_BYTES { offload::off_worker(find_reason) } else { find_reason() }
    }

    /// The user's distinct cluster-wide rules, plus those in `namespace`.
    pub(crate) fn rules_of<'a>(
        &'a self,
        user: &UserInfo,
        namespace: Option<&'a str>,
    ) -> impl Iterator<Item = &'a Rule> + use<'a> {
        let mut seen = HashSet::new();
        self.grants_of(user, namespace).flat_map(|(_, _, rules)| rules).filter(move |rule| seen.insert(*rule))
    }

    /// The rules of each role that the user has, with the first grant of that role.
    fn grants_of<'a>(
        &'a self,
        user: &UserInfo,
        namespace: Option<&'a str>,
    ) -> impl Iterator<Item = (&'a Subject, &'a Grant, &'a [Rule])> + use<'a> {
        let mut seen_groups = HashSet::new();
        let mut subjects = vec![Subject::User(user.name.clone())];
        subjects.extend(user.groups.iter().filter(|group| seen_groups.insert(*group)).cloned().map(Subject::Group));
        let namespace = namespace.filter(|namespace| !namespace.is_empty());
        let (mut seen_roles, mut seen_sources) = (HashSet::new(), HashSet::new());
        subjects
            .into_iter()
            .filter_map(|subject| self.grants.get_key_value(&subject))
            .flat_map(|(subject, grants)| grants.iter().map(move |grant| (subject, grant)))
            .filter(move |(_, grant)| grant.namespace.is_none() || grant.namespace.as_deref() == namespace)
            .filter(move |(_, grant)| seen_roles.insert(grant.role))
            .flat_map(|(subject, grant)| {
                self.roles[grant.role].sources.iter().map(move |source| (subject, grant, *source))
            })
            .filter(move |(_, _, source)| seen_sources.insert(*source))
            .map(|(subject, grant, source)| (subject, grant, self.roles[source].rules.as_slice()))
    }
}

impl Rule {
    fn memory_bytes(&self) -> usize {
        let strings = [&self.verbs, &self.groups, &self.resources, &self.names, &self.urls].into_iter().flatten();
        size_of::<Self>() + strings.map(|text| STRING_BYTES + text.len()).sum::<usize>()
    }

    /// Whether the rule allows a request. The caller checks the namespace.
    pub(crate) fn allows(&self, attributes: &Attributes) -> bool {
        if !contains_or_wildcard(&self.verbs, &attributes.verb) {
            return false;
        }
        if let Some(path) = &attributes.path {
            return self.urls.iter().any(|url| match url.strip_suffix('*') {
                Some(prefix) => path.starts_with(prefix),
                None => url == path,
            });
        }
        contains_or_wildcard(&self.groups, &attributes.group)
            && self.covers_resource(&attributes.resource, &attributes.subresource)
            && (self.names.is_empty() || self.names.contains(&attributes.name))
    }

    fn covers_resource(&self, resource: &str, subresource: &str) -> bool {
        self.resources.iter().any(|covered| {
            if covered == "*" {
                return true;
            }
            match covered.split_once('/') {
                None => subresource.is_empty() && covered == resource,
                Some((parent, child)) => child == subresource && (parent == resource || parent == "*"),
            }
        })
    }

    /// Whether the rule covers one verb, group, resource and name of another rule. `any_name` means that the other rule
    /// has no `resourceNames`.
    fn covers(&self, other: &Attributes, any_name: bool) -> bool {
        let covers_verb = contains_or_wildcard(&self.verbs, &other.verb);
        if let Some(path) = &other.path {
            return covers_verb
                && self.urls.iter().any(|url| match url.strip_suffix('*') {
                    Some(prefix) => path.starts_with(prefix),
                    None => url == path,
                });
        }
        covers_verb
            && contains_or_wildcard(&self.groups, &other.group)
            && (self.resources.iter().any(|r| r == "*")
                || self.resources.contains(&other.full_resource())
                || (!other.subresource.is_empty() && self.covers_resource(&other.resource, &other.subresource)))
            && (self.names.is_empty() || (!any_name && self.names.contains(&other.name)))
    }
}

/// Compares granted rules with the rules that a user holds, for one escalation check.
pub(crate) struct Coverage<'a> {
    /// Each rule with its size.
    held: Vec<(&'a Rule, usize)>,
    /// `None` once [`MAX_COMPARED_BYTES`] is exceeded.
    bytes_left: Option<usize>,
}

impl<'a> Coverage<'a> {
    pub(crate) fn new(held: impl Iterator<Item = &'a Rule>) -> Self {
        Self { held: held.map(|rule| (rule, rule.memory_bytes())).collect(), bytes_left: Some(MAX_COMPARED_BYTES) }
    }

    /// Whether the held rules together allow everything that `granted` allows. A rule grants every combination of its
    /// lists, so this returns `None` if there are too many.
    pub(crate) fn covers(&mut self, granted: &Rule) -> Option<bool> {
        let is_covered = all_permissions(granted, |attributes, any_name| {
            let Attributes { verb, group, resource, subresource, name, path, .. } = attributes;
            let texts = [verb, group, resource, subresource, name].into_iter().chain(path);
            let permission_bytes: usize = texts.map(|text| STRING_BYTES + text.len()).sum();
            for (rule, rule_bytes) in &self.held {
                self.bytes_left = self.bytes_left.and_then(|left| left.checked_sub(permission_bytes + rule_bytes));
                if self.bytes_left.is_none() || rule.covers(attributes, any_name) {
                    return self.bytes_left.is_some();
                }
            }
            false
        });
        self.bytes_left.map(|_| is_covered)
    }
}

/// Whether `is_held` is true for each permission in `granted`. Its second argument is that of [`Rule::covers`].
fn all_permissions(granted: &Rule, mut is_held: impl FnMut(&Attributes, bool) -> bool) -> bool {
    let groups = if granted.resources.is_empty() { &[][..] } else { &granted.groups };
    granted.verbs.iter().all(|verb| {
        let covers_urls = granted.urls.iter().all(|url| {
            is_held(&Attributes { verb: verb.clone(), path: Some(url.clone()), ..Attributes::default() }, true)
        });
        let covers_resources = groups.iter().all(|group| {
            granted.resources.iter().all(|resource| {
                let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
                let mut attributes = Attributes {
                    verb: verb.clone(),
                    group: group.clone(),
                    resource: resource.to_owned(),
                    subresource: subresource.to_owned(),
                    ..Attributes::default()
                };
                if granted.names.is_empty() {
                    return is_held(&attributes, true);
                }
                granted.names.iter().all(|name| {
                    attributes.name.clone_from(name);
                    is_held(&attributes, false)
                })
            })
        });
        covers_urls && covers_resources
    })
}

/// The rules of a role object.
pub(crate) fn parse_rules(role: &Value) -> Vec<Rule> {
    let strings = |rule: &Value, field: &str| -> Vec<String> {
        let values = rule[field].as_array().into_iter().flatten();
        let mut strings: Vec<String> = values.filter_map(Value::as_str).map(str::to_owned).collect();
        strings.shrink_to_fit();
        strings
    };
    role["rules"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|rule| Rule {
            verbs: strings(rule, "verbs"),
            groups: strings(rule, "apiGroups"),
            resources: strings(rule, "resources"),
            names: strings(rule, "resourceNames"),
            urls: strings(rule, "nonResourceURLs"),
        })
        .collect()
}

fn contains_or_wildcard(list: &[String], value: &str) -> bool {
    list.iter().any(|item| item == "*" || item == value)
}

#[cfg(test)]
mod tests;
