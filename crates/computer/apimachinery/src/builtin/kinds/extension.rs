//! What extends the API: `admissionregistration.k8s.io`, `apiextensions.k8s.io` and `apiregistration.k8s.io`.

use super::Kind;
use crate::builtin::{admission_policy, api_service, custom, printers, webhooks};
use crate::definition::Scope::Cluster;

const CATEGORY: &str = "api-extensions";

pub(super) fn admission() -> Vec<Kind> {
    let kind = |name, plural| {
        Kind::new("admissionregistration.k8s.io", "admissionregistration.v1", name, plural, Cluster).category(CATEGORY)
    };
    vec![
        kind("MutatingAdmissionPolicy", "mutatingadmissionpolicies")
            .columns(admission_policy::mutating_columns())
            .rules(admission_policy::MUTATING),
        kind("MutatingAdmissionPolicyBinding", "mutatingadmissionpolicybindings")
            .columns(admission_policy::binding_columns())
            .rules(admission_policy::MUTATING_BINDING),
        kind("MutatingWebhookConfiguration", "mutatingwebhookconfigurations")
            .columns(webhooks::columns())
            .rules(webhooks::WEBHOOKS),
        kind("ValidatingAdmissionPolicy", "validatingadmissionpolicies")
            .status()
            .columns(admission_policy::validating_columns())
            .rules(admission_policy::VALIDATING),
        kind("ValidatingAdmissionPolicyBinding", "validatingadmissionpolicybindings")
            .columns(admission_policy::binding_columns())
            .rules(admission_policy::VALIDATING_BINDING),
        kind("ValidatingWebhookConfiguration", "validatingwebhookconfigurations")
            .columns(webhooks::columns())
            .rules(webhooks::WEBHOOKS),
    ]
}

pub(super) fn definitions() -> Vec<Kind> {
    let package = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1";
    let (name, plural) = ("CustomResourceDefinition", "customresourcedefinitions");
    vec![
        Kind::of_package("apiextensions.k8s.io", package, name, plural, Cluster)
            .short("crd")
            .short("crds")
            .category(CATEGORY)
            .status()
            .columns(printers::created())
            .rules(custom::RULES),
    ]
}

pub(super) fn services() -> Vec<Kind> {
    let package = "io.k8s.kube-aggregator.pkg.apis.apiregistration.v1";
    vec![
        Kind::of_package("apiregistration.k8s.io", package, "APIService", "apiservices", Cluster)
            .category(CATEGORY)
            .status()
            .columns(api_service::columns())
            .rules(api_service::API_SERVICE),
    ]
}
