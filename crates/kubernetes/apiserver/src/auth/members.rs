//! The rights of an account's members in its clusters.
//!
//! A member's certificate names the group of their role. The bindings of these groups are not stored, so every cluster
//! has them, including one from an earlier release or from an archive.

use api::account::{MemberRole, is_workspace};
use apimachinery::auth::UserInfo;
use serde_json::{Value, json};

const READER_ROLE: &str = "socialweb.computer:cluster-reader";

/// Whether the user has the group of a role.
pub(crate) fn is_member(user: &UserInfo) -> bool {
    MemberRole::ALL.iter().any(|role| user.in_group(role.group()))
}

/// Returns the role and the bindings that a logical cluster has in addition to its stored ones.
pub(crate) fn rbac_objects(cluster: &str) -> Vec<Value> {
    if is_workspace(cluster) {
        return Vec::new();
    }
    let binding = |role: MemberRole, cluster_role: &str| {
        json!({
            "metadata": {"name": role.group()},
            "roleRef": {"kind": "ClusterRole", "name": cluster_role},
            "subjects": [{"kind": "Group", "name": role.group()}],
        })
    };
    vec![
        reader_role(),
        binding(MemberRole::View, "view"),
        binding(MemberRole::View, READER_ROLE),
        binding(MemberRole::Edit, "edit"),
        binding(MemberRole::Edit, READER_ROLE),
        binding(MemberRole::Admin, "cluster-admin"),
    ]
}

/// Kubernetes' `view` and `edit` are meant for a namespace, and omit the objects that describe the cluster.
fn reader_role() -> Value {
    let rules = [
        ("", &["nodes", "persistentvolumes"][..]),
        ("apiextensions.k8s.io", &["customresourcedefinitions"]),
        ("events.k8s.io", &["events"]),
        ("gateway.networking.k8s.io", &["gatewayclasses", "gateways", "httproutes"]),
        ("metrics.k8s.io", &["nodes", "pods"]),
        ("networking.k8s.io", &["ingressclasses"]),
        ("storage.k8s.io", &["storageclasses"]),
    ];
    let rules = rules.map(
        |(group, resources)| json!({"verbs": ["get", "list", "watch"], "apiGroups": [group], "resources": resources}),
    );
    json!({"metadata": {"name": READER_ROLE}, "rules": rules})
}
