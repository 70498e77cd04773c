//! The kinds, initial objects and admission rules of the bidder's API server.

use crate::{OperatorAction, trust};
use apimachinery::builtin;
use apimachinery::definition::{ConnectSubresource, ResourceDefinition};
use serde_json::json;
use server_base::api_profile::{OperatorRules, Profile};
use std::sync::Arc;
use std::time::Duration;

/// How long open requests may take to finish at shutdown. It is short, because watches never finish.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

/// `vault_kind` describes the bidder's vault.
pub(crate) fn profile(vault_kind: Option<ResourceDefinition>) -> Profile {
    // Events about cluster-scoped objects are stored in this namespace.
    let namespace = json!({
        "apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default"}, "status": {"phase": "Active"},
    });
    let mut profile = Profile::new(definitions().into_iter().chain(vault_kind).collect());
    profile.base_objects = Box::new(move |_| vec![namespace]);
    profile.options.shutdown_grace = SHUTDOWN_GRACE;
    profile.registry.strategies = vec![Arc::new(OperatorRules)];
    profile
}

/// Returns the definitions of the resources that the bidder serves.
pub fn definitions() -> Vec<ResourceDefinition> {
    let mut definitions = market::definitions();
    let actions = OperatorAction::ALL.map(OperatorAction::resource_and_subresource);
    for (resource, subresource) in actions.into_iter().chain([trust::RESOURCE_AND_SUBRESOURCE]) {
        let definition = definitions.iter_mut().find(|definition| definition.names.plural == resource);
        let definition = definition.expect("the market defines this resource");
        let name = subresource.into();
        let kind = definition.gvk.clone();
        let verbs = vec!["create".into()];
        definition.subresources.connect.push(ConnectSubresource { name, kind, verbs });
    }
    definitions.extend(applications::definitions());
    definitions.push(api::host_process::definition());
    definitions.extend(builtin::definitions());
    definitions
}
