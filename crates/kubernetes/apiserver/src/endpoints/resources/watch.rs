//! The `watch` verb.

use super::accept::Accept;
use super::options;
use crate::codec::Encoding;
use crate::http_util::respond;
use crate::registry::watch::{EventStream, WatchError, WatchOptions, error_event};
use crate::registry::{Registry, custom_objects};
use crate::request::{RequestInfo, ResourceRequest, query};
use crate::storage::{Kind, LogicalClusterRecord, meta};
use apimachinery::status::ApiError;
use controller_runtime::{Body, BoxError};
use futures_util::StreamExt as _;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use std::sync::Arc;
use std::time::Duration;

/// The upper limit for `timeoutSeconds`.
const MAX_TIMEOUT_SECONDS: u64 = 86_400;

/// The media types of a watch. YAML is not supported.
const WATCH_MEDIA_TYPES: &[&str] =
    &["application/json;stream=watch", "application/vnd.kubernetes.protobuf;stream=watch"];

pub(super) async fn serve(
    registry: &Registry,
    kind: &Arc<Kind>,
    cluster_record: Option<&Arc<LogicalClusterRecord>>,
    request: &ResourceRequest,
    info: &RequestInfo,
    headers: &HeaderMap,
) -> Result<Response<Body>, ApiError> {
    let mut options = watch_options(kind, request, info, headers)?;
    if cluster_record.is_none() {
        options.shards = query::shard_mask(info)?;
    }
    let encoding = options.encoding;
    respond_with_events(registry, info, encoding, registry.watch(kind, cluster_record, options).await)
}

pub(super) fn watch_options(
    kind: &Kind,
    request: &ResourceRequest,
    info: &RequestInfo,
    headers: &HeaderMap,
) -> Result<WatchOptions, ApiError> {
    let accept = Accept::negotiate(headers, kind)?;
    let encoding = accept.encoding;
    if encoding == Encoding::Yaml {
        return Err(ApiError::not_acceptable(WATCH_MEDIA_TYPES));
    }
    let mut selection = options::selection(kind, request, info)?;
    if let Some(name) = &request.name {
        selection = selection.named(name)?;
    }
    let requested = query::non_empty(info, "resourceVersion").map(query::parse_resource_version).transpose()?;
    let send_initial = parse_send_initial_events(info)?;
    Ok(WatchOptions {
        selection,
        resource_version: requested,
        send_initial_events: send_initial,
        representation: accept.representation,
        encoding,
        include: query::include_object(info)?,
        bookmarks: query::flag(info, "allowWatchBookmarks"),
        shards: None,
    })
}

/// Watches the custom resources of all clusters.
pub(super) async fn serve_custom_objects(registry: &Registry, info: &RequestInfo) -> Result<Response<Body>, ApiError> {
    let start_revision = query::non_empty(info, "resourceVersion").map(query::parse_resource_version).transpose()?;
    let events = custom_objects::watch(registry, start_revision, query::shard_mask(info)?).await;
    respond_with_events(registry, info, Encoding::Json, events)
}

pub(super) fn respond_with_events(
    registry: &Registry,
    info: &RequestInfo,
    encoding: Encoding,
    started: Result<EventStream, WatchError>,
) -> Result<Response<Body>, ApiError> {
    let body = match started {
        Ok(events) => {
            let timeout = tokio::time::sleep(watch_timeout(info, registry.options().watch_lifetime)?);
            let frames = events.map(|bytes| Ok::<_, BoxError>(Frame::data(bytes))).take_until(timeout);
            StreamBody::new(frames).boxed_unsync()
        }
        // Like kube-apiserver, report an expired resource version in an ERROR event, with status 200.
        Err(WatchError::Expired(error)) => respond::full_body(error_event(&error, encoding)),
        Err(WatchError::Failed(error)) => return Err(error),
    };
    Ok(stream_response(body, encoding))
}

fn stream_response(body: Body, encoding: Encoding) -> Response<Body> {
    let media_type = match encoding {
        Encoding::Protobuf => "application/vnd.kubernetes.protobuf;stream=watch",
        _ => encoding.media_type(),
    };
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

/// Parses `sendInitialEvents`, which must be used together with `resourceVersionMatch=NotOlderThan`.
fn parse_send_initial_events(info: &RequestInfo) -> Result<Option<bool>, ApiError> {
    if query::non_empty(info, "sendInitialEvents").is_none() {
        if query::non_empty(info, "resourceVersionMatch").is_some() {
            let message = "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided";
            return Err(query::forbidden_option("resourceVersionMatch", message));
        }
        return Ok(None);
    }
    if query::non_empty(info, "resourceVersionMatch") != Some("NotOlderThan") {
        let message = "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan";
        return Err(query::forbidden_option("resourceVersionMatch", message));
    }
    Ok(Some(query::flag(info, "sendInitialEvents")))
}

fn watch_timeout(info: &RequestInfo, default: Duration) -> Result<Duration, ApiError> {
    let requested = query::number(info, "timeoutSeconds")?.and_then(|seconds| u64::try_from(seconds).ok());
    if let Some(seconds) = requested.filter(|seconds| *seconds > 0) {
        return Ok(Duration::from_secs(seconds.min(MAX_TIMEOUT_SECONDS)));
    }
    let jitter_permille = meta::random() % 1000;
    Ok(default + default.mul_f64(f64::from(u32::try_from(jitter_permille).unwrap_or(0)) / 1000.0))
}
