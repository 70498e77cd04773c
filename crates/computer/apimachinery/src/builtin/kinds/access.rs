//! Who may do what, and how much at once: `authentication.k8s.io`, `authorization.k8s.io`, `certificates.k8s.io`,
//! `flowcontrol.apiserver.k8s.io` and `rbac.authorization.k8s.io`.

use super::Kind;
use crate::builtin::{certificates, flow_control, printers, rbac};
use crate::definition::Scope::{Cluster, Namespaced};

/// Reviews are answered, never stored.
const REVIEW: &[&str] = &["create"];

pub(super) fn authentication() -> Vec<Kind> {
    let kind = |name, plural| Kind::new("authentication.k8s.io", "authentication.v1", name, plural, Cluster);
    vec![
        kind("TokenReview", "tokenreviews").verbs(REVIEW),
        kind("SelfSubjectReview", "selfsubjectreviews").verbs(REVIEW),
    ]
}

pub(super) fn authorization() -> Vec<Kind> {
    let kind =
        |name, plural, scope| Kind::new("authorization.k8s.io", "authorization.v1", name, plural, scope).verbs(REVIEW);
    vec![
        kind("LocalSubjectAccessReview", "localsubjectaccessreviews", Namespaced),
        kind("SelfSubjectAccessReview", "selfsubjectaccessreviews", Cluster),
        kind("SelfSubjectRulesReview", "selfsubjectrulesreviews", Cluster),
        kind("SubjectAccessReview", "subjectaccessreviews", Cluster),
    ]
}

pub(super) fn certificates() -> Vec<Kind> {
    let (name, plural) = ("CertificateSigningRequest", "certificatesigningrequests");
    vec![
        Kind::new("certificates.k8s.io", "certificates.v1", name, plural, Cluster)
            .short("csr")
            .status()
            .edit(certificates::APPROVAL)
            .fields(&["spec.signerName"])
            .columns(certificates::columns())
            .rules(certificates::REQUEST),
    ]
}

pub(super) fn rbac() -> Vec<Kind> {
    let kind = |name, plural, scope| Kind::new("rbac.authorization.k8s.io", "rbac.v1", name, plural, scope);
    vec![
        kind("Role", "roles", Namespaced).columns(printers::created()).rules(rbac::ROLE),
        kind("RoleBinding", "rolebindings", Namespaced).columns(printers::binding()).rules(rbac::BINDING),
        kind("ClusterRole", "clusterroles", Cluster).columns(printers::created()).rules(rbac::CLUSTER_ROLE),
        kind("ClusterRoleBinding", "clusterrolebindings", Cluster)
            .columns(printers::binding())
            .rules(rbac::CLUSTER_BINDING),
    ]
}

pub(super) fn flow_control() -> Vec<Kind> {
    let kind = |name, plural| Kind::new("flowcontrol.apiserver.k8s.io", "flowcontrol.v1", name, plural, Cluster);
    vec![
        kind("FlowSchema", "flowschemas").status().columns(flow_control::schema_columns()).rules(flow_control::SCHEMA),
        kind("PriorityLevelConfiguration", "prioritylevelconfigurations")
            .status()
            .columns(flow_control::level_columns())
            .rules(flow_control::LEVEL),
    ]
}
