//! Assembles the API server of each role: its kinds, initial objects, admission rules and limits.
//!
//! | Role | Content |
//! | --- | --- |
//! | [`hosting`] | All clusters of the control plane, with the subresources that reach nodes, vaults and accounts |
//! | [`Profile::bidder`] | The bidder's own objects, for its operator |
//! | [`Profile::requester`] | The contracts of one account, without a listener |

mod hosting;

pub use hosting::ApiConfig;
pub(crate) use hosting::{Api, Listener};

use crate::application::OperatorRules;
use crate::bidder::OperatorAction;
use anyhow::{Context, Result};
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use apimachinery::builtin;
use apimachinery::definition::{ConnectSubresource, ResourceDefinition};
use apiserver::request::ROOT_CLUSTER;
use apiserver::{Server, ServerBuilder, registry};
use controller_runtime::Client;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use store::Store;

/// How long the bidder's open requests may take to finish at shutdown. It is short, because watches never finish.
const BIDDER_SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

/// Returns the objects that every cluster starts with. The argument is the serving CA, as PEM.
type BaseObjects = Box<dyn FnOnce(&str) -> Vec<Value> + Send>;

/// The settings in which the roles' API servers differ.
pub(crate) struct Profile {
    definitions: Vec<ResourceDefinition>,
    base_objects: BaseObjects,
    options: apiserver::Options,
    registry: registry::Options,
}

impl Profile {
    /// The profile of the embedded requester.
    pub(crate) fn requester() -> Self {
        Self {
            definitions: [builtin::definitions(), market::definitions()].concat(),
            base_objects: Box::new(|_| Vec::new()),
            options: apiserver::Options::default(),
            registry: registry::Options::default(),
        }
    }

    /// The profile of the bidder. `vault_kind` describes its vault.
    pub(crate) fn bidder(vault_kind: Option<ResourceDefinition>) -> Self {
        // Events about cluster-scoped objects are stored in this namespace.
        let namespace = json!({
            "apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default"}, "status": {"phase": "Active"},
        });
        Self {
            definitions: bidder_definitions().into_iter().chain(vault_kind).collect(),
            base_objects: Box::new(move |_| vec![namespace]),
            options: apiserver::Options { shutdown_grace: BIDDER_SHUTDOWN_GRACE, ..Default::default() },
            registry: registry::Options { strategies: vec![Arc::new(OperatorRules)], ..Default::default() },
        }
    }

    /// Opens the API server on `store`. The caller adds the handlers of its subresources.
    pub(crate) async fn open(self, store: Arc<dyn Store>) -> Result<ServerBuilder> {
        let builder = ServerBuilder::open(store, self.definitions, self.base_objects, self.options, self.registry);
        builder.await.context("cannot open the API server")
    }
}

/// Returns the definitions of the resources that the control plane serves.
pub(crate) fn definitions() -> Vec<ResourceDefinition> {
    let mut definitions = builtin::definitions();
    definitions.extend(api::definitions());
    definitions.extend(api::kcp::apis::definitions());
    definitions.extend(market::definitions());
    definitions.extend(applications::definitions());
    definitions.extend(infra::definitions());
    definitions.push(api::host_process::definition());
    definitions
}

/// Returns the definitions of the resources that the bidder serves.
pub(crate) fn bidder_definitions() -> Vec<ResourceDefinition> {
    let mut definitions = market::definitions();
    let actions = OperatorAction::ALL.map(OperatorAction::resource_and_subresource);
    for (resource, subresource) in actions.into_iter().chain([crate::bidder::trust::RESOURCE_AND_SUBRESOURCE]) {
        let definition = definitions.iter_mut().find(|definition| definition.names.plural == resource);
        let definition = definition.expect("the market defines this resource");
        let (name, kind, verbs) = (subresource.into(), definition.gvk.clone(), vec!["create".into()]);
        definition.subresources.connect.push(ConnectSubresource { name, kind, verbs });
    }
    definitions.extend(applications::definitions());
    definitions.push(api::host_process::definition());
    definitions.extend(builtin::definitions());
    definitions
}

/// Returns the in-process controllers' client for the operator's workspace.
pub(crate) fn root_client(server: &Server) -> Client {
    Client::new(Arc::new(server.local(controller_user())), ROOT_CLUSTER)
}

/// The identity of the in-process controllers.
fn controller_user() -> UserInfo {
    UserInfo {
        name: "system:socialweb:controller".to_owned(),
        groups: vec![GROUP_MASTERS.to_owned(), apiserver::GROUP_CONTROLLERS.to_owned()],
        ..UserInfo::default()
    }
}
