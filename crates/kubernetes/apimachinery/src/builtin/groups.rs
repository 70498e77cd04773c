//! One module per API group. Each has a `kinds` function that defines the group's resources.

pub(super) mod admissionregistration;
pub mod apiextensions;
pub(super) mod apiregistration;
pub(super) mod apps;
pub(super) mod authentication;
pub(super) mod authorization;
pub(super) mod autoscaling;
pub(super) mod batch;
pub mod certificates;
pub(super) mod coordination;
pub(super) mod core;
pub(super) mod discovery;
pub(super) mod events;
pub(super) mod flowcontrol;
pub(super) mod networking;
pub(super) mod node;
pub mod policy;
pub(super) mod rbac;
pub(super) mod resource;
pub(super) mod scheduling;
pub(super) mod storage;

use super::kind::Kind;
use crate::definition::ResourceDefinition;

/// Builds every definition, in the order discovery lists groups and their versions.
pub(super) fn build() -> Vec<ResourceDefinition> {
    let groups = [
        core::kinds(),
        apiregistration::kinds(),
        apps::kinds(),
        events::kinds(),
        authentication::kinds(),
        authorization::kinds(),
        autoscaling::kinds(),
        batch::kinds(),
        certificates::kinds(),
        networking::kinds(),
        policy::kinds(),
        rbac::kinds(),
        storage::kinds(),
        admissionregistration::kinds(),
        apiextensions::kinds(),
        scheduling::kinds(),
        coordination::kinds(),
        node::kinds(),
        discovery::kinds(),
        resource::kinds(),
        flowcontrol::kinds(),
    ];
    groups.into_iter().flatten().map(Kind::build).collect()
}
