//! The `log` subresource of Pods. Logs come from the Pod's node, or from a retained copy if the Pod has finished and
//! its node is unavailable.

use super::pod::{Target, flag};
use super::spawn_session;
use super::websocket::{self, Handshake};
use crate::backends::forward::hold_until_end;
use crate::backends::tunnel::{TunnelHub, empty};
use crate::connect::ConnectHandler;
use crate::endpoints::sleep::counts_as_activity;
use crate::request::RequestContext;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use controller_runtime::{Body, BoxError};
use futures_util::{SinkExt as _, StreamExt as _};
use http::{Request, Response, header};
use http_body_util::{BodyExt, Full};
use node_api::tunnel::LogOptions;
use serde_json::Value;
use std::sync::Arc;
use tokio_tungstenite::tungstenite::Message;

/// How long a node has to respond before the retained copy is served. A node on another host appears to be connected
/// for some time after its VM was destroyed.
const FALLBACK_DELAY: std::time::Duration = std::time::Duration::from_secs(3);
const BASE64_PROTOCOL: &str = "base64.binary.k8s.io";
const TRUNCATED_WARNING: &str = "299 - \"the Pod's node is gone, and only the end of this log was retained\"";

/// Copies of the logs of finished Pods.
#[async_trait]
pub trait RetainedLogs: Send + Sync + 'static {
    /// Reads the lines of a container's log that `options` select. Returns `None` if there is no copy.
    async fn read(
        &self,
        cluster: &str,
        pod_uid: &str,
        container: &str,
        options: &LogOptions,
    ) -> Result<Option<RetainedLog>, ApiError>;
}

/// The result of [`RetainedLogs::read`].
#[derive(Clone, Debug, Default)]
pub struct RetainedLog {
    /// The response body.
    pub text: Vec<u8>,
    /// Whether the copy lacks the oldest lines. The client gets a warning.
    pub truncated: bool,
}

impl RetainedLog {
    fn into_response(self) -> Result<Response<Body>, ApiError> {
        let mut response = text_response(Full::from(self.text).map_err(|never| match never {}).boxed_unsync())?;
        if self.truncated {
            response.headers_mut().append(header::WARNING, header::HeaderValue::from_static(TRUNCATED_WARNING));
        }
        Ok(response)
    }
}

pub(super) struct Log {
    /// The connections through which the server reaches nodes.
    pub(super) hub: Arc<TunnelHub>,
    pub(super) retained: Arc<dyn RetainedLogs>,
}

#[async_trait]
impl ConnectHandler for Log {
    async fn connect(
        &self,
        context: &RequestContext,
        pod: Value,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let log = self.read(context, &pod).await?;
        if !websocket::is_requested(request.headers()) {
            return Ok(log);
        }
        let handshake = Handshake::new(&mut request, &["binary.k8s.io", BASE64_PROTOCOL, websocket::NO_PROTOCOL])?;
        let response = handshake.response();
        spawn_session(send_over_websocket(handshake, log.into_body(), self.hub.options.max_message_bytes));
        Ok(response)
    }
}

impl Log {
    async fn read(&self, context: &RequestContext, pod: &Value) -> Result<Response<Body>, ApiError> {
        let target = Target::new(context, pod)?;
        let options = parse_options(context)?;
        let container = target.container(context.info.query("container"))?;
        // As in Kubernetes, an unscheduled Pod has an empty log.
        let Some(node) = target.node else { return text_response(empty()) };
        let path = target.path("logs", Some(&container), &options);
        let request = Request::get(path).body(empty()).map_err(ApiError::internal)?;
        let from_node = async {
            let node_response = self.hub.send(target.cluster, node, request).await?;
            let is_activity = options.follow && counts_as_activity(&context.user);
            let stream_guard = is_activity.then(|| self.hub.begin_stream(target.cluster));
            let keeps_node = counts_as_activity(&context.user) && !(options.follow && target.is_daemon());
            let read_guard = keeps_node.then(|| self.hub.begin_read(target.cluster, node));
            text_response(hold_until_end(node_response.into_body(), (stream_guard, read_guard)))
        };
        let is_finished = matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
        if !is_finished {
            return from_node.await;
        }
        let from_retained = self.retained.read(target.cluster, target.uid, &container, &options);
        // The node is preferred, because the copy may be truncated.
        if self.hub.is_connected(target.cluster, node) {
            let mut from_node = std::pin::pin!(from_node);
            return match tokio::time::timeout(FALLBACK_DELAY, &mut from_node).await {
                Ok(Ok(response)) => Ok(response),
                Ok(Err(error)) => from_retained.await?.ok_or(error)?.into_response(),
                Err(_) => match from_retained.await? {
                    Some(log) => log.into_response(),
                    None => from_node.await,
                },
            };
        }
        if let Some(log) = from_retained.await? {
            return log.into_response();
        }
        // The node may be suspended, or about to reconnect.
        let _awake = self.hub.wake_if_suspended(target.cluster).await;
        from_node.await.map_err(|error| match error.code {
            503 => ApiError::unavailable(format!(
                "node {node:?} is not connected, and this log of container {container:?} was not retained: it never \
                 existed, was lost with the node, or was deleted to make room for newer logs"
            )),
            _ => error,
        })
    }
}

/// Streams a log until it ends or the client disconnects.
async fn send_over_websocket(handshake: Handshake, log: Body, max_message_bytes: usize) -> Result<(), BoxError> {
    let is_base64 = handshake.protocol == BASE64_PROTOCOL;
    let (mut sink, mut source) = handshake.socket(max_message_bytes).await?.split();
    let send = async {
        let mut chunks = log.into_data_stream();
        while let Some(chunk) = chunks.next().await.transpose()? {
            sink.send(if is_base64 { Message::text(STANDARD.encode(chunk)) } else { Message::Binary(chunk) }).await?;
        }
        Ok::<(), BoxError>(())
    };
    let disconnected = async { while let Some(Ok(_)) = source.next().await {} };
    tokio::select! { result = send => result?, () = disconnected => return Ok(()) }
    websocket::close(sink, source).await
}

fn text_response(body: Body) -> Result<Response<Body>, ApiError> {
    Response::builder().header(header::CONTENT_TYPE, "text/plain").body(body).map_err(ApiError::internal)
}

/// Reads `PodLogOptions` from the query.
fn parse_options(context: &RequestContext) -> Result<LogOptions, ApiError> {
    let integer_parameter = |name: &str, min: u64| -> Result<Option<u64>, ApiError> {
        let Some(value) = context.info.query(name) else { return Ok(None) };
        match value.parse::<u64>() {
            Ok(number) if number >= min => Ok(Some(number)),
            _ => Err(ApiError::bad_request(format!("{name}: Invalid value: {value:?}: must be an integer >= {min}"))),
        }
    };
    let since_time = context.info.query("sinceTime").map(str::to_owned);
    if let Some(time) = &since_time {
        time.parse::<jiff::Timestamp>().map_err(|_| {
            ApiError::bad_request(format!("sinceTime: Invalid value: {time:?}: must be an RFC 3339 time"))
        })?;
    }
    let options = LogOptions {
        follow: flag(context, "follow"),
        previous: flag(context, "previous"),
        timestamps: flag(context, "timestamps"),
        tail_lines: integer_parameter("tailLines", 0)?,
        since_seconds: integer_parameter("sinceSeconds", 1)?,
        since_time,
        limit_bytes: integer_parameter("limitBytes", 1)?,
    };
    if options.since_seconds.is_some() && options.since_time.is_some() {
        return Err(ApiError::bad_request("at most one of `sinceTime` or `sinceSeconds` may be specified"));
    }
    Ok(options)
}
