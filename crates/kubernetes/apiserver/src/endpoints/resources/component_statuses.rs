//! Serves ComponentStatuses, which are computed for each request.
//!
//! A request reaches the replica that owns its cluster, so they describe the controllers that serve that cluster.

use super::accept::Accept;
use super::{list, options, render};
use crate::registry::Registry;
use crate::request::{RequestInfo, ResourceRequest};
use crate::storage::list::Item;
use crate::storage::{Kind, LogicalClusterRecord, keys};
use apimachinery::status::ApiError;
use controller_runtime::Body;
use http::{HeaderMap, Response, StatusCode};
use serde_json::{Value, json};
use std::sync::Arc;

pub(super) const RESOURCE: &str = "componentstatuses";

/// Serves `get` and `list`.
pub(super) async fn serve(
    registry: &Registry,
    kind: &Arc<Kind>,
    cluster_record: &LogicalClusterRecord,
    request: &ResourceRequest,
    info: &RequestInfo,
    headers: &HeaderMap,
) -> Result<Response<Body>, ApiError> {
    let controllers = registry.controller_health().check();
    // The store's error can name the operator's hosts, which a tenant must not see.
    let store = match registry.has_logical_cluster(&cluster_record.name).await {
        Ok(_) => Ok(()),
        Err(_) => Err("a read from the store failed"),
    };
    let components = [("controller-manager", controllers), ("etcd-0", store), ("scheduler", controllers)];
    if let Some(requested) = request.name.as_deref().filter(|_| info.verb == "get") {
        let component = components.into_iter().find(|(name, _)| *name == requested);
        let (name, health) = component.ok_or_else(|| ApiError::not_found("", RESOURCE, requested))?;
        return render::object(StatusCode::OK, kind, info, headers, &component_status(name, health), &[]);
    }
    let selection = options::selection(kind, request, info)?;
    let revision = registry.store().revision();
    let to_item = |(name, health)| Item {
        object: kind.encode(&component_status(name, health)),
        revision,
        key: format!("{}/{}", cluster_record.name, keys::relative(None, name)),
    };
    let mut items = Vec::from(components.map(to_item));
    items.retain(|item| item.key_parts().is_some_and(|key_parts| selection.matches(key_parts, &item.object)));
    list::whole_list(kind, Accept::negotiate(headers, kind)?, info, &json!({}), &items, false).await
}

fn component_status(name: &str, health: Result<(), &str>) -> Value {
    let condition = match health {
        Ok(()) => json!({"type": "Healthy", "status": "True", "message": "ok"}),
        Err(cause) => json!({"type": "Healthy", "status": "False", "message": cause}),
    };
    json!({"apiVersion": "v1", "kind": "ComponentStatus", "metadata": {"name": name}, "conditions": [condition]})
}
