//! The built-in kinds of Kubernetes: definitions, schemas, rules, columns, and the base layer.
//!
//! A kind is data ([`ResourceDefinition`]) plus pure functions ([`crate::definition::Rules`]). Nothing
//! here knows a store or a request. `kinds` lists the kinds; one module per API group holds their
//! rules and columns; `base` holds the objects that every cluster has from birth.

pub mod admission;
pub mod base;
pub mod certificates;
pub mod conditions;
pub mod custom;
pub mod disruption;
pub mod schemas;

mod addresses;
mod admission_policy;
mod api_service;
mod apps;
mod autoscaling;
mod batch;
mod cluster;
mod columns;
mod config;
mod cron_job;
mod csi;
mod devices;
mod endpoints;
mod errors;
mod events;
mod facts;
mod flow_control;
mod kinds;
mod limit_range;
mod load_balancer;
mod names;
mod networking;
mod node_selector;
mod pod;
mod printers;
mod quantities;
mod quota;
mod rbac;
mod replication_controller;
mod runtime_class;
mod service;
mod stateful_set;
mod storage;
mod template;
mod value;
mod volume;
mod volume_claim;
mod warnings;
mod webhooks;

pub use batch::{CONTROLLER_UID_LABEL, JOB_NAME_LABEL};
pub use cluster::{NAMESPACE_FINALIZER, NAMESPACE_NAME_LABEL};
pub use kinds::components;
pub use pod::qos_class;
pub use service::{has_health_port, has_node_ports};
pub use warnings::warnings;

#[cfg(test)]
mod printer_tests;
#[cfg(test)]
mod rules_tests;
#[cfg(test)]
mod tests;

use crate::definition::{GroupResource, ResourceDefinition};
use crate::validation::{self, NameRule};
use std::sync::OnceLock;

/// Every built-in kind. Built on first use; cloning shares the schemas.
#[must_use]
pub fn definitions() -> Vec<ResourceDefinition> {
    all().to_vec()
}

/// Every built-in kind, without a copy.
#[must_use]
pub fn all() -> &'static [ResourceDefinition] {
    static DEFINITIONS: OnceLock<Vec<ResourceDefinition>> = OnceLock::new();
    DEFINITIONS.get_or_init(kinds::build)
}

/// Where the value of a selectable field is, when not where its name says: the first of these paths with one.
#[must_use]
pub fn selected_from(kind: &GroupResource, field: &str) -> &'static [&'static str] {
    match (kind.group.as_str(), kind.resource.as_str(), field) {
        ("", "events", "source") => &["source.component", "reportingComponent"],
        ("batch", "jobs", "status.successful") => &["status.succeeded"],
        _ => &[],
    }
}

/// The rule for names of a kind: for `validation::validate_object_meta`.
#[must_use]
pub fn name_rule(kind: &GroupResource) -> NameRule {
    match (kind.group.as_str(), kind.resource.as_str()) {
        ("", "namespaces" | "services") => validation::dns1123_label,
        (rbac::GROUP, _) | ("policy", "poddisruptionbudgets") => validation::path_segment,
        // `v1.` is a version of the core group.
        ("apiregistration.k8s.io", _) | ("certificates.k8s.io", _) => validation::path_segment,
        ("networking.k8s.io", "ipaddresses") => addresses::address_name,
        _ => validation::dns1123_subdomain,
    }
}

/// Whether finalizers of a kind must tell whose they are, for `validation::validate_new_finalizers`.
#[must_use]
pub fn knows_finalizers(kind: &GroupResource) -> bool {
    match kind.group.as_str() {
        "" => kind.resource != "events",
        "admissionregistration.k8s.io" | "apiextensions.k8s.io" | "apiregistration.k8s.io" => false,
        "coordination.k8s.io" | "node.k8s.io" | "policy" => false,
        _ => true,
    }
}
