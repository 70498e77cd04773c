//! The built-in strategies and the table that registers them.
//!
//! A strategy is a set of hooks that the registry calls when it writes objects of particular kinds.

mod admission_configuration;
pub(crate) mod api_services;
mod certificate_requests;
mod classes;
mod clusters;
mod crds;
mod member_grants;
pub(crate) mod namespaces;
mod node_claims;
mod nodes;
pub(crate) mod pod_actions;
mod pod_security;
pub(super) mod pods;
mod quotas;
pub(super) mod services;
mod status_conditions;
mod token_secrets;
mod volume_claims;
pub(crate) mod workspaces;

use super::{Options, Strategy};
use runtime::KeyedMutex;
use std::sync::Arc;

/// Returns all strategies in the order in which they run.
pub(super) fn all(options: &Options) -> Vec<Arc<dyn Strategy>> {
    let mut strategies: Vec<Arc<dyn Strategy>> = vec![
        Arc::new(admission_configuration::AdmissionConfiguration),
        Arc::new(api_services::ApiServices),
        Arc::new(certificate_requests::CertificateRequests { max_lifetime: options.certificate_lifetime }),
        Arc::new(classes::DefaultClass),
        Arc::new(classes::PriorityClasses),
        // `hosts` names the resource whose objects represent clusters.
        Arc::new(clusters::Clusters { resource: options.hosts.clone() }),
        Arc::new(crds::Crds),
        Arc::new(member_grants::MemberGrants),
        Arc::new(namespaces::Namespaces),
        Arc::new(node_claims::NodeClaims),
        Arc::new(nodes::Nodes),
        Arc::new(pods::Pods { default_grace_seconds: options.default_grace_seconds }),
        Arc::new(services::Services),
        Arc::new(status_conditions::StatusConditions),
        Arc::new(token_secrets::TokenSecrets { keys: options.keys.clone() }),
        Arc::new(volume_claims::VolumeClaims),
        Arc::new(workspaces::Workspaces),
        Arc::new(workspaces::WorkspaceTypes),
        Arc::new(workspaces::LogicalClusters),
        // The following strategies apply to many kinds, and must see the results of those above.
        Arc::new(workspaces::MountTargets),
        Arc::new(pod_security::PodSecurity),
        Arc::new(quotas::Quotas { locks: KeyedMutex::default() }),
    ];
    strategies.extend(super::sharing::strategies());
    strategies.extend(options.strategies.iter().cloned());
    strategies
}
