//! The built-in Kubernetes kinds.
//!
//! Each kind is a [`ResourceDefinition`] with pure [`crate::definition::Rules`]; nothing here performs I/O.
//!
//! - `groups` has one module per API group, with its kinds, defaults, validation and table columns.
//! - `common` has the helpers that the groups share.
//! - `status_rules` has the validation of statuses.
//! - [`admission`] has the built-in admission plugins.
//! - [`base`] has the objects that every new cluster contains.

pub mod admission;
pub mod base;
pub mod conditions;

mod common;
mod components;
mod groups;
mod kind;
mod status_rules;
mod warnings;

pub use components::components;
pub(crate) use groups::core::namespace::{NAMESPACE_FINALIZER, NAMESPACE_NAME_LABEL};
pub use groups::core::service::{has_health_port, has_node_ports};
pub use groups::{apiextensions, certificates, policy};
pub use status_rules::{has_status_rules, repair_status, validate_container_restarts, validate_status};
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
pub fn definitions() -> Vec<ResourceDefinition> {
    all().to_vec()
}

/// Every built-in kind, without a copy.
pub fn all() -> &'static [ResourceDefinition] {
    static DEFINITIONS: OnceLock<Vec<ResourceDefinition>> = OnceLock::new();
    DEFINITIONS.get_or_init(groups::build)
}

/// Returns the object paths behind a field selector alias; the first one that is set applies. Empty if `field` is not
/// an alias.
pub fn field_selector_paths(kind: &GroupResource, field: &str) -> &'static [&'static str] {
    match (kind.group.as_str(), kind.resource.as_str(), field) {
        ("", "events", "source") => &["source.component", "reportingComponent"],
        ("batch", "jobs", "status.successful") => &["status.succeeded"],
        _ => &[],
    }
}

/// Returns the name rule to pass to [`validation::validate_object_meta`].
pub fn name_rule(kind: &GroupResource) -> NameRule {
    match (kind.group.as_str(), kind.resource.as_str()) {
        ("", "namespaces" | "services") => validation::dns1123_label,
        (groups::rbac::GROUP, _) | ("policy", "poddisruptionbudgets") => validation::path_segment,
        // The core group's APIService is named `v1.`, which is not a valid subdomain.
        ("apiregistration.k8s.io", _) | ("certificates.k8s.io", _) => validation::path_segment,
        ("networking.k8s.io", "ipaddresses") => groups::networking::addresses::ip_address_name_errors,
        _ => validation::dns1123_subdomain,
    }
}

/// Whether [`validation::validate_new_finalizers`] applies to this kind.
pub fn validates_finalizers(kind: &GroupResource) -> bool {
    match kind.group.as_str() {
        "" => kind.resource != "events",
        "admissionregistration.k8s.io" | "apiextensions.k8s.io" | "apiregistration.k8s.io" => false,
        "coordination.k8s.io" | "node.k8s.io" | "policy" => false,
        _ => true,
    }
}
