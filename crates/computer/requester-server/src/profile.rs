//! The kinds and admission rules of a requester's API server.

use super::calls::SUBRESOURCE;
use super::handler::CallHandler;
use super::root::RootRules;
use anyhow::Result;
use apimachinery::builtin::base;
use apimachinery::definition::{ConnectSubresource, GroupResource};
use apimachinery::status::ApiError;
use apiserver::registry::{Strategy, WriteContext};
use async_trait::async_trait;
use serde_json::Value;
use server_base::addresses::local_url;
use server_base::api_profile::{OperatorRules, Profile};
use server_base::infra::InfraRules;
use server_base::kinds::{self, workspaces};
use server_base::record_rules::RecordRules;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use store::Store;

/// How long open requests may take to finish at shutdown. It is short, because watches never finish.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

/// Opens a server with the kinds of a gateway.
pub(super) async fn open(
    store: Arc<dyn Store>,
    address: SocketAddr,
    handler: Arc<CallHandler>,
) -> Result<apiserver::Server> {
    let mut definitions = kinds::definitions();
    let workspace = definitions.iter_mut().find(|definition| definition.names.plural == "workspaces");
    let workspace = workspace.expect("the control plane serves Workspaces");
    let kind = workspace.gvk.clone();
    workspace.subresources.connect =
        vec![ConnectSubresource { name: SUBRESOURCE.into(), kind, verbs: vec!["create".into()] }];

    let mut profile = Profile::new(definitions);
    profile.base_objects = Box::new(move |ca_pem| base::objects(&kinds::base_params(ca_pem, address)));
    profile.options.shutdown_grace = SHUTDOWN_GRACE;
    profile.registry.strategies = vec![
        Arc::new(RootRules),
        Arc::new(OperatorRules),
        Arc::new(InfraRules { is_renting_enabled: true }),
        Arc::new(RecordRules::default()),
        Arc::new(SingleWorkspace),
    ];
    Ok(profile.open(store).await?.url(&local_url(address)).connect(workspaces(), SUBRESOURCE, handler).build())
}

/// Rejects Clusters and further Workspaces, whose controllers do not run.
#[derive(Debug)]
struct SingleWorkspace;

#[async_trait]
impl Strategy for SingleWorkspace {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        [workspaces(), kinds::cluster_objects()].contains(resource)
    }

    fn validate_create(&self, context: &WriteContext<'_>, object: &Value) -> Result<(), ApiError> {
        if context.user.in_group(apiserver::GROUP_CONTROLLERS) {
            return Ok(());
        }
        Err(context.forbidden(object, "a requester has one workspace and no clusters; create this object on a gateway"))
    }
}
