//! The parts that the API servers of all roles share: the control plane, the bidder and the embedded requester.

use anyhow::{Context, Result};
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use apimachinery::definition::{GroupResource, ResourceDefinition};
use apimachinery::status::ApiError;
use apiserver::registry::{Strategy, WriteContext};
use apiserver::request::ROOT_CLUSTER;
use apiserver::{Server, ServerBuilder, registry};
use async_trait::async_trait;
use controller_runtime::Client;
use serde_json::Value;
use std::sync::Arc;
use store::Store;

/// Returns the objects that every cluster starts with. The argument is the serving CA, as PEM.
pub type BaseObjects = Box<dyn FnOnce(&str) -> Vec<Value> + Send>;

/// The settings in which the roles' API servers differ.
pub struct Profile {
    /// The kinds.
    pub definitions: Vec<ResourceDefinition>,
    /// The initial objects.
    pub base_objects: BaseObjects,
    /// The limits.
    pub options: apiserver::Options,
    /// The admission rules.
    pub registry: registry::Options,
}

impl Profile {
    /// Returns a profile with these kinds, no initial objects and the default limits.
    pub fn new(definitions: Vec<ResourceDefinition>) -> Self {
        Self {
            definitions,
            base_objects: Box::new(|_| Vec::new()),
            options: apiserver::Options::default(),
            registry: registry::Options::default(),
        }
    }

    /// Opens the API server on `store`. The caller adds the handlers of its subresources.
    pub async fn open(self, store: Arc<dyn Store>) -> Result<ServerBuilder> {
        let builder = ServerBuilder::open(store, self.definitions, self.base_objects, self.options, self.registry);
        builder.await.context("cannot open the API server")
    }
}

/// Returns the in-process controllers' client for the operator's workspace.
pub fn root_client(server: &Server) -> Client {
    Client::new(Arc::new(server.local(controller_user())), ROOT_CLUSTER)
}

/// The identity of the in-process controllers.
pub fn controller_user() -> UserInfo {
    UserInfo {
        name: "system:socialweb:controller".to_owned(),
        groups: vec![GROUP_MASTERS.to_owned(), apiserver::GROUP_CONTROLLERS.to_owned()],
        ..UserInfo::default()
    }
}

/// Rejects the writes to application objects that could have no effect.
#[derive(Debug)]
pub struct OperatorRules;

#[async_trait]
impl Strategy for OperatorRules {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        resource.group == applications::GROUP
    }

    fn validate_create(&self, context: &WriteContext<'_>, object: &Value) -> Result<(), ApiError> {
        if *context.record.name != *api::account::ROOT {
            return Err(context.forbidden(object, "this kind exists only in the operator's root workspace"));
        }
        if context.user.in_group(apiserver::GROUP_CONTROLLERS) {
            return Ok(());
        }
        applications::check_create(object).map_err(|reason| context.forbidden(object, &reason))
    }

    async fn admit_update(&self, context: &mut WriteContext<'_>, old: &Value, new: &mut Value) -> Result<(), ApiError> {
        let errors = applications::check_edit(old, new);
        if errors.is_empty() || context.user.in_group(apiserver::GROUP_CONTROLLERS) {
            return Ok(());
        }
        let kind = new["kind"].as_str();
        let name = new["metadata"]["name"].as_str();
        Err(ApiError::invalid(applications::GROUP, kind.unwrap_or_default(), name.unwrap_or_default(), &errors))
    }
}
