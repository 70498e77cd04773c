//! The API server of the control plane, with all clusters and the subresources that reach nodes, vaults and accounts.

mod hosting;

pub(crate) use hosting::{Api, Listener, base_params, cluster_objects, workspaces};

use apimachinery::builtin;
use apimachinery::definition::ResourceDefinition;

/// Returns the definitions of the resources that the control plane serves.
pub(crate) fn definitions() -> Vec<ResourceDefinition> {
    let mut definitions = builtin::definitions();
    // Two groups have `computecontracts`, and kubectl takes the first for that name in `root`.
    definitions.extend(market::definitions());
    definitions.extend(api::definitions());
    definitions.extend(api::kcp::apis::definitions());
    definitions.extend(applications::definitions().into_iter().map(crate::admitted_bidders::with_subresource));
    definitions.extend(infra::definitions());
    definitions.push(api::host_process::definition());
    definitions.push(api::takedown::definition());
    definitions
}
