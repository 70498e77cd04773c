//! Builders for the bootstrap RBAC roles and bindings.
//!
//! Lists are space-separated strings, and `core` stands for the empty API group.

use crate::builtin::groups::rbac::GROUP;
use serde_json::{Map, Value, json};

/// One rule of a role.
#[derive(Clone, Copy)]
pub(super) enum Grant {
    /// Verbs on resources of API groups.
    Resources { verbs: &'static str, groups: &'static str, resources: &'static str },
    /// Like `Resources`, restricted to `resourceNames`.
    NamedResources { verbs: &'static str, groups: &'static str, resources: &'static str, names: &'static str },
    /// `get` on non-resource URLs.
    NonResourceUrls(&'static str),
    /// All verbs on all non-resource URLs.
    AllNonResourceUrls,
}

/// Verbs on resources of API groups.
pub(super) const fn allow(verbs: &'static str, groups: &'static str, resources: &'static str) -> Grant {
    Grant::Resources { verbs, groups, resources }
}

impl Grant {
    fn to_policy_rule(self) -> Value {
        match self {
            Self::Resources { verbs, groups, resources } => {
                json!({"verbs": split_list(verbs), "apiGroups": api_groups(groups), "resources": split_list(resources)})
            }
            Self::NamedResources { verbs, groups, resources, names } => json!({
                "verbs": split_list(verbs),
                "apiGroups": api_groups(groups),
                "resources": split_list(resources),
                "resourceNames": split_list(names),
            }),
            Self::NonResourceUrls(paths) => json!({"verbs": ["get"], "nonResourceURLs": split_list(paths)}),
            Self::AllNonResourceUrls => json!({"verbs": ["*"], "nonResourceURLs": ["*"]}),
        }
    }
}

fn split_list(text: &str) -> Vec<&str> {
    text.split_whitespace().collect()
}

fn api_groups(text: &str) -> Vec<&str> {
    split_list(text).into_iter().map(|group| if group == "core" { "" } else { group }).collect()
}

/// A ClusterRole.
pub(super) fn cluster_role(name: &str, grants: impl IntoIterator<Item = Grant>) -> Value {
    let rules: Vec<Value> = grants.into_iter().map(Grant::to_policy_rule).collect();
    json!({"apiVersion": api_version(), "kind": "ClusterRole", "metadata": metadata(name), "rules": rules})
}

/// A Role in `namespace`.
pub(super) fn role(namespace: &str, name: &str, grants: impl IntoIterator<Item = Grant>) -> Value {
    let mut role = cluster_role(name, grants);
    role["kind"] = "Role".into();
    role["metadata"]["namespace"] = namespace.into();
    role
}

/// The subject of a binding.
#[derive(Clone, Copy)]
pub(super) enum Subject {
    /// A user by name.
    User(&'static str),
    /// A group by name.
    Group(&'static str),
    /// A ServiceAccount of `kube-system` by name.
    ServiceAccount(&'static str),
}

impl Subject {
    fn to_json(self) -> Value {
        let (kind, name) = match self {
            Self::User(name) => ("User", name),
            Self::Group(name) => ("Group", name),
            Self::ServiceAccount(name) => {
                return json!({"kind": "ServiceAccount", "name": name, "namespace": "kube-system"});
            }
        };
        json!({"apiGroup": GROUP, "kind": kind, "name": name})
    }
}

/// Binds the ClusterRole `name` by a ClusterRoleBinding of the same name.
pub(super) fn cluster_binding(name: &str, subjects: &[Subject]) -> Value {
    binding("ClusterRoleBinding", "ClusterRole", name, subjects)
}

/// Binds the Role `name` of `namespace` by a RoleBinding of the same name.
pub(super) fn role_binding(namespace: &str, name: &str, subjects: &[Subject]) -> Value {
    let mut binding = binding("RoleBinding", "Role", name, subjects);
    binding["metadata"]["namespace"] = namespace.into();
    binding
}

fn binding(kind: &str, role_kind: &str, name: &str, subjects: &[Subject]) -> Value {
    let mut binding = json!({
        "apiVersion": api_version(),
        "kind": kind,
        "metadata": metadata(name),
        "roleRef": {"apiGroup": GROUP, "kind": role_kind, "name": name},
    });
    if !subjects.is_empty() {
        binding["subjects"] = subjects.iter().map(|subject| subject.to_json()).collect();
    }
    binding
}

fn api_version() -> String {
    format!("{GROUP}/v1")
}

fn metadata(name: &str) -> Value {
    json!({
        "name": name,
        "labels": {"kubernetes.io/bootstrapping": "rbac-defaults"},
        "annotations": {"rbac.authorization.kubernetes.io/autoupdate": "true"},
    })
}

/// Returns the label that aggregates a ClusterRole into `role`.
fn aggregation_label(role: &str) -> String {
    format!("{GROUP}/aggregate-to-{role}")
}

/// Labels the ClusterRole `member` for aggregation into `aggregate_name`.
pub(super) fn aggregated_into(mut member: Value, aggregate_name: &str) -> Value {
    member["metadata"]["labels"][aggregation_label(aggregate_name)] = "true".into();
    member
}

/// Builds an aggregated ClusterRole. `grants` must be the combined rules of its bootstrap parts.
pub(super) fn aggregated_role(name: &str, grants: impl IntoIterator<Item = Grant>) -> Value {
    let mut role = cluster_role(name, grants);
    let labels = Map::from_iter([(aggregation_label(name), "true".into())]);
    role["aggregationRule"] = json!({"clusterRoleSelectors": [{"matchLabels": labels}]});
    role
}
