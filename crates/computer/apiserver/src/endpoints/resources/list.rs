//! The `list` verb. JSON lists are assembled from the stored bytes, and large ones are streamed page by page.

use super::accept::Accept;
use super::{options, render};
use crate::codec::{Encoding, Representation, partial};
use crate::http_util::streaming::{self, Chunk, StreamingBodyGuard};
use crate::registry::{Registry, custom_objects};
use crate::request::{RequestInfo, ResourceRequest, query};
use crate::storage::list::Item;
use crate::storage::selection::{Continue, ListOptions, Selection};
use crate::storage::{Kind, LogicalClusterRecord};
use apimachinery::protobuf;
use apimachinery::status::ApiError;
use bytes::Bytes;
use controller_runtime::Body;
use http::{HeaderMap, Response, StatusCode};
use serde_json::{Value, json};
use std::io::Write as _;
use std::sync::Arc;
use tokio::sync::mpsc;

/// The typical number of bytes added to a stored object: its resource version and a comma.
const ITEM_OVERHEAD_BYTES: usize = 48;

/// Larger lists are encoded as protobuf on a blocking thread.
const MAX_INLINE_BYTES: usize = 128 << 10;

/// The part of a streamed list that has not been read yet.
pub(super) struct Rest {
    pub(super) kind: Arc<Kind>,
    /// `None` for a list across all clusters.
    pub(super) record: Option<Arc<LogicalClusterRecord>>,
    pub(super) selection: Selection,
    pub(super) from: Continue,
}

pub(super) async fn serve(
    registry: &Registry,
    kind: &Arc<Kind>,
    record: Option<&Arc<LogicalClusterRecord>>,
    request: &ResourceRequest,
    info: &RequestInfo,
    headers: &HeaderMap,
) -> Result<Response<Body>, ApiError> {
    let accept = Accept::negotiate(headers, kind)?;
    let selection = options::selection(kind, request, info)?;
    let mut options = options::list_options(info)?;
    let stored = accept.is_plain_json();
    // Stream an unpaginated list. The background task keeps the request's seat, so it must not wait for a conversion
    // webhook.
    let is_streamed = stored && options.limit.is_none() && !kind.has_conversion_webhook();
    if is_streamed {
        options.limit = Some(page_size(registry));
    }
    let cluster = record.map(Arc::as_ref);
    let mut found = registry.storage().find(kind, cluster, &selection, &options).await?;
    let from = if is_streamed { found.rest.take() } else { None };
    let all_clusters = record.is_none();
    let mut metadata = json!({"resourceVersion": found.revision.to_string()});
    if let Some(rest) = &found.rest {
        metadata["continue"] = rest.encode().into();
        // Skip the count for all-cluster lists, because controllers do not use it.
        if let Some(record) = cluster.filter(|_| selection.is_everything()) {
            metadata["remainingItemCount"] = registry.storage().remaining(kind, record, &selection, rest).await?.into();
        }
    }
    if stored {
        let rest = from.map(|from| Rest { kind: kind.clone(), record: record.cloned(), selection, from });
        return Ok(json_list(registry, kind, &metadata, &found.items, all_clusters, rest));
    }
    if accept.encoding == Encoding::Protobuf {
        return protobuf_list(kind, accept.representation, metadata, found.items, all_clusters).await;
    }
    let items: Vec<Value> = found.items.iter().map(|item| item.value(all_clusters)).collect::<Result<_, _>>()?;
    let list = match accept.representation {
        Representation::Object => json!({
            "kind": format!("{}List", kind.gvk.kind), "apiVersion": kind.gvk.api_version(),
            "metadata": metadata, "items": items,
        }),
        Representation::Partial => json!({
            "kind": "PartialObjectMetadataList", "apiVersion": "meta.k8s.io/v1",
            "metadata": metadata, "items": items.iter().map(partial).collect::<Vec<_>>(),
        }),
        Representation::Table => {
            let include = query::include_object(info)?;
            let mut table = apimachinery::table::render(kind, &items, jiff::Timestamp::now(), include);
            table["metadata"] = metadata;
            table
        }
    };
    render::plain(StatusCode::OK, accept.encoding, &list)
}

/// Lists the custom resources of all clusters.
pub(super) async fn serve_custom_objects(registry: &Registry, info: &RequestInfo) -> Result<Response<Body>, ApiError> {
    let list = custom_objects::list(registry, options::list_options(info)?).await?;
    render::plain(StatusCode::OK, Encoding::Json, &list)
}

/// The number of objects per page of a streamed list. Storage reads one extra entry to detect whether more follow.
fn page_size(registry: &Registry) -> usize {
    registry.options().page_entries.saturating_sub(1).max(1)
}

/// Responds with `items`, followed by `rest` as it is read.
fn json_list(
    registry: &Registry,
    kind: &Kind,
    metadata: &Value,
    items: &[Item],
    all_clusters: bool,
    rest: Option<Rest>,
) -> Response<Body> {
    let mut out = list_buffer(items);
    // Writing to a Vec cannot fail.
    let _ = write!(
        out,
        "{{\"kind\":\"{}List\",\"apiVersion\":\"{}\",\"metadata\":{metadata},\"items\":[",
        kind.gvk.kind,
        kind.gvk.api_version()
    );
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        item.write(&mut out, all_clusters);
    }
    let Some(rest) = rest else {
        out.extend_from_slice(b"]}");
        return render::json_bytes(StatusCode::OK, out);
    };
    // The channel holds at most the whole list. With backpressure from a slow client, the list's revision could be
    // compacted.
    let (parts, body) = mpsc::unbounded_channel();
    let _ = parts.send(Ok(out.into()));
    let (registry, streaming) = (registry.clone(), StreamingBodyGuard::default());
    let mut response = render::json_bytes(StatusCode::OK, Vec::new()).map(|_| streaming::body(body));
    response.extensions_mut().insert(streaming.clone());
    runtime::spawn(async move {
        send_rest(&registry, rest, &parts).await;
        drop(streaming);
    });
    response
}

/// Sends the remaining pages. Stops early if the client disconnects.
async fn send_rest(registry: &Registry, mut rest: Rest, parts: &mpsc::UnboundedSender<Chunk>) {
    let record = rest.record.as_deref();
    loop {
        let options = ListOptions { limit: Some(page_size(registry)), from: Some(rest.from), ..ListOptions::default() };
        let found = match registry.storage().find(&rest.kind, record, &rest.selection, &options).await {
            Ok(found) => found,
            Err(error) => {
                tracing::warn!(kind = rest.kind.gvk.kind, %error, "failed to read the next page of a streamed list");
                let _ = parts.send(Err(error.into()));
                return;
            }
        };
        let mut out = list_buffer(&found.items);
        for item in &found.items {
            out.push(b',');
            item.write(&mut out, record.is_none());
        }
        if found.rest.is_none() {
            out.extend_from_slice(b"]}");
        }
        match (parts.send(Ok(Bytes::from(out))), found.rest) {
            (Ok(()), Some(next)) => rest.from = next,
            _ => return,
        }
    }
}

/// Responds with a protobuf list. It is length-prefixed, so it cannot be streamed.
pub(super) async fn protobuf_list(
    kind: &Kind,
    representation: Representation,
    metadata: Value,
    items: Vec<Item>,
    all_clusters: bool,
) -> Result<Response<Body>, ApiError> {
    let (api_version, kind) = match representation {
        Representation::Partial => ("meta.k8s.io/v1".to_owned(), "PartialObjectMetadataList".to_owned()),
        _ => (kind.gvk.api_version(), format!("{}List", kind.gvk.kind)),
    };
    let small = items.iter().map(|item| item.object.len()).sum::<usize>() <= MAX_INLINE_BYTES;
    let write = move || {
        let mut list = protobuf::List::new(&api_version, &kind, &metadata).map_err(ApiError::internal)?;
        for item in items {
            list.push(&item.value(all_clusters)?).map_err(ApiError::internal)?;
        }
        Ok::<_, ApiError>(list.finish())
    };
    let bytes = if small { write()? } else { runtime::spawn_blocking(write).await.map_err(ApiError::internal)?? };
    Ok(render::encoded(StatusCode::OK, Encoding::Protobuf, bytes))
}

/// Allocates a buffer that is large enough for `items` and the list's envelope.
fn list_buffer(items: &[Item]) -> Vec<u8> {
    Vec::with_capacity(items.iter().map(|item| item.object.len() + ITEM_OVERHEAD_BYTES).sum::<usize>() + 256)
}
