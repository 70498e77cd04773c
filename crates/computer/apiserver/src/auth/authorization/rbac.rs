//! Compiles and evaluates the RBAC roles and bindings of one cluster.

use super::attributes::Attributes;
use apimachinery::auth::UserInfo;
use serde_json::Value;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// One rule of a role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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

/// The rules that one binding grants.
#[derive(Clone, Debug)]
struct Grant {
    /// `None` for a ClusterRoleBinding.
    namespace: Option<String>,
    rules: Arc<[Rule]>,
    /// Describes the binding and its role, for the decision's reason.
    source: Arc<str>,
}

/// The compiled rules of one cluster.
#[derive(Debug, Default)]
pub(crate) struct Rules {
    grants: HashMap<Subject, Vec<Grant>>,
}

/// The four kinds of RBAC objects of a cluster.
#[derive(Debug, Default)]
pub(crate) struct Objects {
    pub(crate) roles: Vec<Value>,
    pub(crate) role_bindings: Vec<Value>,
    pub(crate) cluster_roles: Vec<Value>,
    pub(crate) cluster_role_bindings: Vec<Value>,
}

impl Rules {
    /// Compiles the objects. A binding to a role that does not exist grants nothing.
    pub(crate) fn compile(objects: &Objects) -> Self {
        let cluster_roles = compile_cluster_roles(&objects.cluster_roles);
        let roles: HashMap<(&str, &str), Arc<[Rule]>> = objects
            .roles
            .iter()
            .map(|role| ((metadata_field(role, "namespace"), metadata_field(role, "name")), parse_rules(role).into()))
            .collect();
        let mut compiled = Self::default();
        for binding in &objects.cluster_role_bindings {
            let role = &binding["roleRef"];
            if role["kind"] == "ClusterRole"
                && let Some(rules) = cluster_roles.get(role["name"].as_str().unwrap_or_default())
            {
                compiled.add_binding(binding, None, rules);
            }
        }
        for binding in &objects.role_bindings {
            let namespace = metadata_field(binding, "namespace");
            let role = &binding["roleRef"];
            let name = role["name"].as_str().unwrap_or_default();
            let rules = match role["kind"].as_str() {
                Some("ClusterRole") => cluster_roles.get(name),
                Some("Role") => roles.get(&(namespace, name)),
                _ => None,
            };
            if let Some(rules) = rules {
                compiled.add_binding(binding, Some(namespace), rules);
            }
        }
        compiled
    }

    fn add_binding(&mut self, binding: &Value, namespace: Option<&str>, rules: &Arc<[Rule]>) {
        let (name, role) = (metadata_field(binding, "name"), &binding["roleRef"]);
        let (kind, role) = (role["kind"].as_str().unwrap_or_default(), role["name"].as_str().unwrap_or_default());
        let source: Arc<str> = match namespace {
            Some(namespace) => format!("RoleBinding \"{name}/{namespace}\" of {kind} {role:?}"),
            None => format!("ClusterRoleBinding {name:?} of {kind} {role:?}"),
        }
        .into();
        for subject in binding["subjects"].as_array().into_iter().flatten() {
            let name = subject["name"].as_str().unwrap_or_default();
            let subject = match subject["kind"].as_str() {
                Some("User") => Subject::User(name.to_owned()),
                Some("Group") => Subject::Group(name.to_owned()),
                Some("ServiceAccount") => {
                    let account_namespace = subject["namespace"].as_str().or(namespace).unwrap_or_default();
                    Subject::User(format!("system:serviceaccount:{account_namespace}:{name}"))
                }
                _ => continue,
            };
            self.grants.entry(subject).or_default().push(Grant {
                namespace: namespace.map(str::to_owned),
                rules: Arc::clone(rules),
                source: Arc::clone(&source),
            });
        }
    }

    /// Whether any rule allows the request.
    pub(crate) fn allows(&self, user: &UserInfo, attributes: &Attributes) -> bool {
        self.allow_reason(user, attributes).is_some()
    }

    /// Describes the binding that allows the request, if there is one.
    pub(crate) fn allow_reason(&self, user: &UserInfo, attributes: &Attributes) -> Option<String> {
        self.grants_of(user, Some(&attributes.namespace))
            .find(|(_, grant)| grant.rules.iter().any(|rule| rule.allows(attributes)))
            .map(|(subject, grant)| format!("RBAC: allowed by {} to {subject}", grant.source))
    }

    /// The user's cluster-wide rules, plus those in `namespace`.
    pub(crate) fn rules_of<'a>(
        &'a self,
        user: &UserInfo,
        namespace: Option<&'a str>,
    ) -> impl Iterator<Item = &'a Rule> + use<'a> {
        self.grants_of(user, namespace).flat_map(|(_, grant)| grant.rules.iter())
    }

    fn grants_of<'a>(
        &'a self,
        user: &UserInfo,
        namespace: Option<&'a str>,
    ) -> impl Iterator<Item = (&'a Subject, &'a Grant)> + use<'a> {
        let mut subjects = vec![Subject::User(user.name.clone())];
        subjects.extend(user.groups.iter().cloned().map(Subject::Group));
        let namespace = namespace.filter(|namespace| !namespace.is_empty());
        subjects
            .into_iter()
            .filter_map(|subject| self.grants.get_key_value(&subject))
            .flat_map(|(subject, grants)| grants.iter().map(move |grant| (subject, grant)))
            .filter(move |(_, grant)| grant.namespace.is_none() || grant.namespace.as_deref() == namespace)
    }
}

impl Rule {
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

/// Whether the `held` rules together allow everything that `granted` allows. Used by the escalation check.
pub(crate) fn covers(held: &[&Rule], granted: &Rule) -> bool {
    let is_held = |attributes: &Attributes, any_name: bool| held.iter().any(|rule| rule.covers(attributes, any_name));
    granted.verbs.iter().all(|verb| {
        let covers_urls = granted.urls.iter().all(|url| {
            is_held(&Attributes { verb: verb.clone(), path: Some(url.clone()), ..Attributes::default() }, true)
        });
        let covers_resources = granted.groups.iter().all(|group| {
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
        rule[field].as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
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

/// The effective rules of each ClusterRole, by name.
fn compile_cluster_roles(objects: &[Value]) -> BTreeMap<&str, Arc<[Rule]>> {
    objects.iter().map(|role| (metadata_field(role, "name"), effective_rules(role, objects).into())).collect()
}

/// The effective rules of a ClusterRole. An aggregated role gets the rules of the roles that it selects, transitively.
/// Its own `rules` field is ignored, because a controller fills it and it may be stale.
pub(crate) fn effective_rules(role: &Value, cluster_roles: &[Value]) -> Vec<Rule> {
    let mut selected_roles = vec![role];
    let mut next_index = 0;
    while let Some(selected) = selected_roles.get(next_index) {
        next_index += 1;
        for selector in selected["aggregationRule"]["clusterRoleSelectors"].as_array().into_iter().flatten() {
            for other in cluster_roles.iter().filter(|other| selects(selector, other)) {
                if !selected_roles.iter().any(|known| metadata_field(known, "name") == metadata_field(other, "name")) {
                    selected_roles.push(other);
                }
            }
        }
    }
    let mut effective_rules: Vec<Rule> = Vec::new();
    for rule in
        selected_roles.into_iter().filter(|selected| !selected["aggregationRule"].is_object()).flat_map(parse_rules)
    {
        if !effective_rules.contains(&rule) {
            effective_rules.push(rule);
        }
    }
    effective_rules
}

/// Whether a label selector selects an object.
fn selects(selector: &Value, object: &Value) -> bool {
    let labels = &object["metadata"]["labels"];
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

fn metadata_field<'a>(object: &'a Value, field: &str) -> &'a str {
    object["metadata"][field].as_str().unwrap_or_default()
}

fn contains_or_wildcard(list: &[String], value: &str) -> bool {
    list.iter().any(|item| item == "*" || item == value)
}

#[cfg(test)]
mod tests;
