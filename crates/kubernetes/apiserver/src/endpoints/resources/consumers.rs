//! Lists and watches one kind in all clusters that bind an APIExport.

use super::accept::Accept;
use super::{list, options, watch};
use crate::registry::Registry;
use crate::request::RequestInfo;
use crate::storage::sharing::view::ExportView;
use crate::storage::{Kind, LogicalClusterRecord};
use apimachinery::status::ApiError;
use controller_runtime::Body;
use http::{HeaderMap, Response};
use serde_json::json;
use std::sync::Arc;

/// `identity` is that of the export, and `provider` is the cluster that contains it.
pub(in crate::endpoints) async fn serve_consumers(
    registry: &Registry,
    kind: Arc<Kind>,
    identity: String,
    provider: Arc<LogicalClusterRecord>,
    info: &RequestInfo,
    headers: &HeaderMap,
) -> Result<Response<Body>, ApiError> {
    let request = info.resource.as_ref().ok_or_else(ApiError::no_such_path)?;
    if !matches!(info.verb.as_str(), "list" | "watch") || request.subresource.is_some() {
        let message =
            "/clusters/* supports only list and watch; use the cluster in the object's kcp.io/cluster annotation";
        return Err(ApiError::new(405, "MethodNotAllowed", message));
    }
    if request.namespace.is_some() && !kind.is_namespaced() {
        return Err(ApiError::no_such_path());
    }
    let (storage, verb) = (registry.storage().clone(), info.verb.clone());
    if verb == "watch" {
        let options = watch::watch_options(&kind, request, info, headers)?;
        let (encoding, selection) = (options.encoding, options.selection.clone());
        let view = ExportView { storage, kind, identity, provider, verb, selection };
        return watch::respond_with_events(registry, info, encoding, registry.watch_consumers(view, options).await);
    }
    let (accept, selection) = (Accept::negotiate(headers, &kind)?, options::selection(&kind, request, info)?);
    let view = ExportView { storage, kind, identity, provider, verb, selection };
    let page = view.list_page(&options::list_options(info)?).await?;
    let mut metadata = json!({"resourceVersion": page.revision.to_string()});
    if let Some(token) = &page.next_page {
        metadata["continue"] = token.encode().into();
    }
    list::whole_list(&view.kind, accept, info, &metadata, &page.items, true).await
}
