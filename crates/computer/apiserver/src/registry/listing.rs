//! Lists as JSON: made of the bytes that are stored, and sent while more are being read. And lists as protobuf.

use super::accept::{Encoding, Shape};
use super::definitions::Kind;
use super::logical::LogicalClusterRecord;
use super::query::{Continue, ListOptions, Selection};
use super::read::Item;
use super::{Registry, respond};
use crate::respond::growing::{self, Growing, Part};
use apimachinery::protobuf;
use apimachinery::status::ApiError;
use bytes::Bytes;
use controller_runtime::Body;
use http::{Response, StatusCode};
use serde_json::Value;
use std::io::Write as _;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Bytes that are usually added to a stored object: its resource version, and a comma.
const SPLICED: usize = 48;

/// Bytes of objects that are made protobuf at once; more is made beside the requests, which it would hold up.
const SMALL: usize = 128 << 10;

/// A list, of which more is to be read.
pub(super) struct Rest {
    pub(super) kind: Arc<Kind>,
    /// None for the objects of every cluster.
    pub(super) record: Option<Arc<LogicalClusterRecord>>,
    pub(super) selection: Selection,
    /// Behind this.
    pub(super) from: Continue,
}

impl Registry {
    /// Objects that are read at a time for a list that is sent as it is read. To know whether there are more, one more
    /// is read.
    pub(super) fn part(&self) -> usize {
        self.options().page_entries.saturating_sub(1).max(1)
    }

    /// Answers with a list that begins with `items`.
    pub(super) fn json_list(
        &self,
        kind: &Kind,
        metadata: &Value,
        items: &[Item],
        every: bool,
        rest: Option<Rest>,
    ) -> Response<Body> {
        let mut out = with_room(items);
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
            item.write(&mut out, every);
        }
        let Some(rest) = rest else {
            out.extend_from_slice(b"]}");
            return respond::json_bytes(StatusCode::OK, out);
        };
        // As long as the list at most. To wait for a slow reader would let the revision expire that it is read at.
        let (parts, body) = mpsc::unbounded_channel();
        let _ = parts.send(Ok(out.into()));
        let (registry, growing) = (self.clone(), Growing::default());
        let mut response = respond::json_bytes(StatusCode::OK, Vec::new()).map(|_| growing::body(body));
        response.extensions_mut().insert(growing.clone());
        runtime::spawn(async move {
            registry.send_rest(rest, &parts).await;
            drop(growing);
        });
        response
    }

    /// Sends what is left of a list, as long as somebody takes it.
    async fn send_rest(&self, mut rest: Rest, parts: &mpsc::UnboundedSender<Part>) {
        let record = rest.record.as_deref();
        loop {
            let options = ListOptions { limit: Some(self.part()), from: Some(rest.from), ..ListOptions::default() };
            let found = match self.find(&rest.kind, record, &rest.selection, &options).await {
                Ok(found) => found,
                Err(error) => {
                    tracing::warn!(kind = rest.kind.gvk.kind, %error, "a list broke off");
                    let _ = parts.send(Err(error.into()));
                    return;
                }
            };
            let mut out = with_room(&found.items);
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
}

/// Answers with a list in protobuf. Its length is said first, so that nothing is sent before all of it is there.
pub(super) async fn protobuf_list(
    kind: &Kind,
    shape: Shape,
    metadata: Value,
    items: Vec<Item>,
    every: bool,
) -> Result<Response<Body>, ApiError> {
    let (api_version, kind) = match shape {
        Shape::Partial => ("meta.k8s.io/v1".to_owned(), "PartialObjectMetadataList".to_owned()),
        _ => (kind.gvk.api_version(), format!("{}List", kind.gvk.kind)),
    };
    let small = items.iter().map(|item| item.object.len()).sum::<usize>() <= SMALL;
    let write = move || {
        let mut list = protobuf::List::new(&api_version, &kind, &metadata).map_err(ApiError::internal)?;
        for item in items {
            list.push(&item.value(every)?).map_err(ApiError::internal)?;
        }
        Ok::<_, ApiError>(list.finish())
    };
    let bytes = if small { write()? } else { runtime::spawn_blocking(write).await.map_err(ApiError::internal)?? };
    Ok(respond::written(StatusCode::OK, Encoding::Protobuf, bytes))
}

/// Room for items and what is around them, so that they are not copied as the list grows.
fn with_room(items: &[Item]) -> Vec<u8> {
    Vec::with_capacity(items.iter().map(|item| item.object.len() + SPLICED).sum::<usize>() + 256)
}
