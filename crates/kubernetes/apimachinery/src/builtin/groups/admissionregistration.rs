//! `admissionregistration.k8s.io/v1`: admission webhooks and admission policies.

mod policies;
pub(crate) mod webhooks;

use crate::builtin::kind::Kind;
use crate::definition::Scope::Cluster;

pub(super) fn kinds() -> Vec<Kind> {
    let kind = |name, plural| {
        Kind::new("admissionregistration.k8s.io", "admissionregistration.v1", name, plural, Cluster)
            .category("api-extensions")
    };
    vec![
        kind("MutatingAdmissionPolicy", "mutatingadmissionpolicies")
            .columns(policies::mutating_columns())
            .rules(policies::MUTATING),
        kind("MutatingAdmissionPolicyBinding", "mutatingadmissionpolicybindings")
            .columns(policies::binding_columns())
            .rules(policies::MUTATING_BINDING),
        kind("MutatingWebhookConfiguration", "mutatingwebhookconfigurations")
            .columns(webhooks::columns())
            .rules(webhooks::WEBHOOKS),
        kind("ValidatingAdmissionPolicy", "validatingadmissionpolicies")
            .status_subresource()
            .columns(policies::validating_columns())
            .rules(policies::VALIDATING),
        kind("ValidatingAdmissionPolicyBinding", "validatingadmissionpolicybindings")
            .columns(policies::binding_columns())
            .rules(policies::VALIDATING_BINDING),
        kind("ValidatingWebhookConfiguration", "validatingwebhookconfigurations")
            .columns(webhooks::columns())
            .rules(webhooks::WEBHOOKS),
    ]
}
