//! `authentication.k8s.io/v1`: reviews, which are create-only and never stored.

use crate::builtin::kind::Kind;
use crate::definition::Scope::Cluster;

pub(super) fn kinds() -> Vec<Kind> {
    let kind = |name, plural| Kind::new("authentication.k8s.io", "authentication.v1", name, plural, Cluster);
    vec![
        kind("TokenReview", "tokenreviews").verbs(&["create"]),
        kind("SelfSubjectReview", "selfsubjectreviews").verbs(&["create"]),
    ]
}
