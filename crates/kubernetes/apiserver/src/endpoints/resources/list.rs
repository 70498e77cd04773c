//! The `list` verb. JSON lists are assembled from the stored bytes, and large ones are streamed page by page.

mod encoder;

use super::accept::Accept;
use super::{options, render};
use crate::codec::Encoding;
use crate::concurrency::budget::Purpose;
use crate::http_util::streaming::{self, Chunk, StreamingBodyGuard};
use crate::registry::{Registry, custom_objects};
use crate::request::{RequestInfo, ResourceRequest};
use crate::storage::list::Item;
use crate::storage::paging::{FIRST_PAGE_WAIT, MAX_PAGE_BYTES, NEXT_PAGE_WAIT, Pager};
use crate::storage::selection::{ContinueToken, ListOptions};
use crate::storage::{Kind, LogicalClusterRecord};
use apimachinery::status::ApiError;
use controller_runtime::Body;
use encoder::TextEncoder;
use http::{HeaderMap, Response, StatusCode};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc};

/// Maximum stored size of an account's unpaginated protobuf list, which is length-prefixed and cannot be streamed.
const MAX_PROTOBUF_BYTES: u64 = 4 * MAX_PAGE_BYTES;
/// The number of pages that an account's list reads ahead of its client.
const READ_AHEAD_PAGES: usize = 3;

pub(super) async fn serve(
    registry: &Registry,
    kind: &Arc<Kind>,
    cluster_record: Option<&Arc<LogicalClusterRecord>>,
    request: &ResourceRequest,
    info: &RequestInfo,
    headers: &HeaderMap,
) -> Result<Response<Body>, ApiError> {
    let mut accept = Accept::negotiate(headers, kind)?;
    let selection = options::selection(kind, request, info)?;
    let mut options = options::list_options(info)?;
    let pager = Pager::new(registry.storage(), kind, cluster_record, selection, Purpose::Responses);
    let is_paginated = options.limit.is_some();
    // Storage reads one extra entry to detect whether more follow.
    let page_entries = registry.options().page_entries.saturating_sub(1).max(1);
    // The failure of a conversion webhook can be reported only for the first page, so that page is not shortened.
    if !is_paginated && accept.is_plain_json() && !kind.has_conversion_webhook() {
        options.limit = Some(page_entries);
    }
    let is_whole_protobuf = !is_paginated && accept.encoding == Encoding::Protobuf;
    let max_bytes = if is_whole_protobuf { MAX_PROTOBUF_BYTES } else { MAX_PAGE_BYTES };
    let earlier_count = options.continue_token.as_ref().and_then(|token| token.remaining);
    let (page, charge) = pager.read(options, max_bytes, FIRST_PAGE_WAIT).await?;
    let all_clusters = cluster_record.is_none();
    let mut metadata = json!({"resourceVersion": page.revision.to_string()});
    let continue_token = match page.next_page {
        Some(token) if !is_paginated => token,
        next_page => {
            if let Some(mut token) = next_page {
                // Skip the count for all-cluster lists, because controllers do not use it.
                if let Some(record) = cluster_record.filter(|_| pager.selection.is_everything()) {
                    // A count reads all further keys, so one for each page would take quadratic time.
                    let remaining = match earlier_count {
                        Some(count) if count > page.items.len() => count - page.items.len(),
                        _ => registry.storage().count_remaining(kind, record, &pager.selection, &token).await?,
                    };
                    metadata["remainingItemCount"] = remaining.into();
                    token.remaining = Some(remaining);
                }
                metadata["continue"] = token.encode().into();
            }
            return whole_list(kind, accept, info, &metadata, &page.items, all_clusters).await;
        }
    };
    if is_whole_protobuf {
        accept = Accept::negotiate_without_protobuf(headers).map_err(|_| too_large_for_protobuf())?;
    }
    let mut encoder = TextEncoder::new(kind, accept, info, &metadata, all_clusters)?;
    let first_chunk = charge.attach(encoder.page(&page.items, false).await?.into());
    // If a slow client delays the reads, the list's revision might be compacted before the last page is read. A list
    // without a budget is therefore read at once.
    let (chunks, body) = mpsc::channel(if pager.budget.is_some() { READ_AHEAD_PAGES } else { Semaphore::MAX_PERMITS });
    let _ = chunks.try_send(Ok(first_chunk));
    let guard = StreamingBodyGuard::default();
    let mut response = render::encoded(StatusCode::OK, accept.encoding, Vec::new()).map(|_| streaming::body(body));
    response.extensions_mut().insert(guard.clone());
    let seat = (!kind.has_conversion_webhook()).then_some(guard);
    let mut producer = Producer { pager, encoder, page_entries, chunks, seat };
    runtime::spawn(async move {
        if let Err(error) = producer.run(continue_token).await {
            let kind = &producer.pager.kind.gvk.kind;
            tracing::warn!(kind, %error, "failed to read the next page of a streamed list");
            producer.seat = None;
            let _ = producer.chunks.send(Err(error.into())).await;
        }
    });
    Ok(response)
}

/// Responds with a list that consists of `items`.
pub(super) async fn whole_list(
    kind: &Arc<Kind>,
    accept: Accept,
    info: &RequestInfo,
    metadata: &Value,
    items: &[Item],
    all_clusters: bool,
) -> Result<Response<Body>, ApiError> {
    let bytes = match accept.encoding {
        Encoding::Protobuf => encoder::protobuf(kind, accept.representation, metadata, items, all_clusters).await?,
        _ => TextEncoder::new(kind, accept, info, metadata, all_clusters)?.page(items, true).await?,
    };
    Ok(render::encoded(StatusCode::OK, accept.encoding, bytes))
}

/// Lists the custom resources of all clusters.
pub(super) async fn serve_custom_objects(registry: &Registry, info: &RequestInfo) -> Result<Response<Body>, ApiError> {
    let list = custom_objects::list(registry, options::list_options(info)?).await?;
    render::unconverted(StatusCode::OK, Encoding::Json, &list)
}

fn too_large_for_protobuf() -> ApiError {
    let message = format!(
        "a protobuf list is limited to {MAX_PROTOBUF_BYTES} bytes of objects; read it in pages with the limit \
         parameter, or also accept application/json"
    );
    ApiError::new(413, "RequestEntityTooLarge", message)
}

/// Reads and sends the pages of a streamed list that follow the first.
struct Producer {
    pager: Pager,
    encoder: TextEncoder,
    page_entries: usize,
    chunks: mpsc::Sender<Chunk>,
    /// Holds the request's seat in the server's concurrency limit, until the list waits for something that the tenant
    /// controls: the client, the budget or a conversion webhook.
    seat: Option<StreamingBodyGuard>,
}

impl Producer {
    /// Stops early if the client disconnects.
    async fn run(&mut self, continue_token: ContinueToken) -> Result<(), ApiError> {
        let mut next_page = Some(continue_token);
        while next_page.is_some() {
            if self.chunks.capacity() == 0 {
                self.seat = None;
            }
            let Ok(slot) = self.chunks.reserve().await else { break };
            let options =
                ListOptions { limit: Some(self.page_entries), continue_token: next_page, ..ListOptions::default() };
            let mut result = self.pager.read(options.clone(), MAX_PAGE_BYTES, Duration::ZERO).await;
            if result.as_ref().is_err_and(|error| error.code == 429) {
                self.seat = None;
                result = tokio::select! {
                    result = self.pager.read(options, MAX_PAGE_BYTES, NEXT_PAGE_WAIT) => result,
                    () = self.chunks.closed() => break,
                };
            }
            let (page, charge) = result?;
            let bytes = self.encoder.page(&page.items, page.next_page.is_none()).await?;
            slot.send(Ok(charge.attach(bytes.into())));
            next_page = page.next_page;
        }
        Ok(())
    }
}
