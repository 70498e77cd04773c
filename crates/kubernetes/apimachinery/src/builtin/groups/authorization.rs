//! `authorization.k8s.io/v1`: access reviews, which are create-only and never stored.

use crate::builtin::kind::Kind;
use crate::definition::Scope::{Cluster, Namespaced};

pub(super) fn kinds() -> Vec<Kind> {
    let kind = |name, plural, scope| {
        Kind::new("authorization.k8s.io", "authorization.v1", name, plural, scope).verbs(&["create"])
    };
    vec![
        kind("LocalSubjectAccessReview", "localsubjectaccessreviews", Namespaced),
        kind("SelfSubjectAccessReview", "selfsubjectaccessreviews", Cluster),
        kind("SelfSubjectRulesReview", "selfsubjectrulesreviews", Cluster),
        kind("SubjectAccessReview", "subjectaccessreviews", Cluster),
    ]
}
