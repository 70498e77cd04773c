//! The `list` verb. JSON lists are assembled from the stored bytes, and large ones are streamed page by page.

use super::accept::Accept;
use super::{options, render};
use crate::codec::{Encoding, Representation, to_partial_metadata};
use crate::http_util::streaming::{self, Chunk, StreamingBodyGuard};
use crate::registry::{Registry, custom_objects};
use crate::request::{RequestInfo, ResourceRequest, query};
use crate::storage::list::Item;
use crate::storage::selection::{ContinueToken, ListOptions, Selection};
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
pub(super) struct RemainingPages {
    pub(super) kind: Arc<Kind>,
    /// `None` for a list across all clusters.
    pub(super) cluster_record: Option<Arc<LogicalClusterRecord>>,
    pub(super) selection: Selection,
    pub(super) continue_token: ContinueToken,
}

pub(super) async fn serve(
    registry: &Registry,
    kind: &Arc<Kind>,
    cluster_record: Option<&Arc<LogicalClusterRecord>>,
    request: &ResourceRequest,
    info: &RequestInfo,
    headers: &HeaderMap,
) -> Result<Response<Body>, ApiError> {
    let accept = Accept::negotiate(headers, kind)?;
    let selection = options::selection(kind, request, info)?;
    let mut options = options::list_options(info)?;
    let use_stored_bytes = accept.is_plain_json();
    // Stream an unpaginated list. The background task keeps the request's slot in the server's concurrency limit, so
    // that task must not wait for a conversion webhook.
    let is_streamed = use_stored_bytes && options.limit.is_none() && !kind.has_conversion_webhook();
    if is_streamed {
        options.limit = Some(page_size(registry));
    }
    let cluster = cluster_record.map(Arc::as_ref);
    let mut page = registry.storage().list_page(kind, cluster, &selection, &options).await?;
    let continue_token = if is_streamed { page.next_page.take() } else { None };
    let all_clusters = cluster_record.is_none();
    let mut metadata = json!({"resourceVersion": page.revision.to_string()});
    if let Some(token) = &page.next_page {
        metadata["continue"] = token.encode().into();
        // Skip the count for all-cluster lists, because controllers do not use it.
        if let Some(cluster_record) = cluster.filter(|_| selection.is_everything()) {
            metadata["remainingItemCount"] =
                registry.storage().count_remaining(kind, cluster_record, &selection, token).await?.into();
        }
    }
    if use_stored_bytes {
        let remaining = continue_token.map(|continue_token| RemainingPages {
            kind: kind.clone(),
            cluster_record: cluster_record.cloned(),
            selection,
            continue_token,
        });
        return Ok(json_list(registry, kind, &metadata, &page.items, all_clusters, remaining));
    }
    converted_list(kind, accept, info, metadata, page.items, all_clusters).await
}

/// Responds with a list in any format other than plain JSON.
pub(super) async fn converted_list(
    kind: &Kind,
    accept: Accept,
    info: &RequestInfo,
    metadata: Value,
    items: Vec<Item>,
    all_clusters: bool,
) -> Result<Response<Body>, ApiError> {
    if accept.encoding == Encoding::Protobuf {
        return protobuf_list(kind, accept.representation, metadata, items, all_clusters).await;
    }
    let items: Vec<Value> = items.iter().map(|item| item.value(all_clusters)).collect::<Result<_, _>>()?;
    let list = match accept.representation {
        Representation::Object => json!({
            "kind": format!("{}List", kind.gvk.kind), "apiVersion": kind.gvk.api_version(),
            "metadata": metadata, "items": items,
        }),
        Representation::PartialMetadata => json!({
            "kind": "PartialObjectMetadataList", "apiVersion": "meta.k8s.io/v1",
            "metadata": metadata, "items": items.iter().map(to_partial_metadata).collect::<Vec<_>>(),
        }),
        Representation::Table => {
            let include = query::include_object(info)?;
            let mut table = apimachinery::table::render(kind, &items, jiff::Timestamp::now(), include);
            table["metadata"] = metadata;
            table
        }
    };
    render::unconverted(StatusCode::OK, accept.encoding, &list)
}

/// Lists the custom resources of all clusters.
pub(super) async fn serve_custom_objects(registry: &Registry, info: &RequestInfo) -> Result<Response<Body>, ApiError> {
    let list = custom_objects::list(registry, options::list_options(info)?).await?;
    render::unconverted(StatusCode::OK, Encoding::Json, &list)
}

/// The number of objects per page of a streamed list. Storage reads one extra entry to detect whether more follow.
fn page_size(registry: &Registry) -> usize {
    registry.options().page_entries.saturating_sub(1).max(1)
}

/// Responds with `items`, followed by `remaining` as it is read.
pub(super) fn json_list(
    registry: &Registry,
    kind: &Kind,
    metadata: &Value,
    items: &[Item],
    all_clusters: bool,
    remaining: Option<RemainingPages>,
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
    let Some(remaining) = remaining else {
        out.extend_from_slice(b"]}");
        return render::json_bytes(StatusCode::OK, out);
    };
    // The channel is unbounded, but it never holds more than one list. If a slow client could delay the reads, the
    // list's revision might be compacted before the last page is read.
    let (chunks, body) = mpsc::unbounded_channel();
    let _ = chunks.send(Ok(out.into()));
    let (registry, body_guard) = (registry.clone(), StreamingBodyGuard::default());
    let mut response = render::json_bytes(StatusCode::OK, Vec::new()).map(|_| streaming::body(body));
    response.extensions_mut().insert(body_guard.clone());
    runtime::spawn(async move {
        send_remaining_pages(&registry, remaining, &chunks).await;
        drop(body_guard);
    });
    response
}

/// Sends the remaining pages. Stops early if the client disconnects.
async fn send_remaining_pages(
    registry: &Registry,
    mut remaining: RemainingPages,
    chunks: &mpsc::UnboundedSender<Chunk>,
) {
    let cluster_record = remaining.cluster_record.as_deref();
    loop {
        let options = ListOptions {
            limit: Some(page_size(registry)),
            continue_token: Some(remaining.continue_token),
            ..ListOptions::default()
        };
        let page =
            match registry.storage().list_page(&remaining.kind, cluster_record, &remaining.selection, &options).await {
                Ok(page) => page,
                Err(error) => {
                    let kind = &remaining.kind.gvk.kind;
                    tracing::warn!(kind, %error, "failed to read the next page of a streamed list");
                    let _ = chunks.send(Err(error.into()));
                    return;
                }
            };
        let mut out = list_buffer(&page.items);
        for item in &page.items {
            out.push(b',');
            item.write(&mut out, cluster_record.is_none());
        }
        if page.next_page.is_none() {
            out.extend_from_slice(b"]}");
        }
        match (chunks.send(Ok(Bytes::from(out))), page.next_page) {
            (Ok(()), Some(next)) => remaining.continue_token = next,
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
        Representation::PartialMetadata => ("meta.k8s.io/v1".to_owned(), "PartialObjectMetadataList".to_owned()),
        _ => (kind.gvk.api_version(), format!("{}List", kind.gvk.kind)),
    };
    let is_small = items.iter().map(|item| item.object.len()).sum::<usize>() <= MAX_INLINE_BYTES;
    let encode = move || {
        let mut list = protobuf::List::new(&api_version, &kind, &metadata).map_err(ApiError::internal)?;
        for item in items {
            list.push(&item.value(all_clusters)?).map_err(ApiError::internal)?;
        }
        Ok::<_, ApiError>(list.finish())
    };
    let bytes =
        if is_small { encode()? } else { runtime::spawn_blocking(encode).await.map_err(ApiError::internal)?? };
    Ok(render::encoded(StatusCode::OK, Encoding::Protobuf, bytes))
}

/// Allocates a buffer that is large enough for `items` and the list's envelope.
fn list_buffer(items: &[Item]) -> Vec<u8> {
    Vec::with_capacity(items.iter().map(|item| item.object.len() + ITEM_OVERHEAD_BYTES).sum::<usize>() + 256)
}
