//! Handles the API server's requests: logs, exec, attach, port forwarding, CONNECT, metrics and health checks.
//!
//! The requests arrive over the *tunnel*, a connection that the node opens to the API server. A *view* is the latest
//! published state of a Pod or container.

// The error type is an HTTP response.
#![allow(clippy::result_large_err)]

use super::reply::{Body, error_response, full_response, streaming_response};
use super::route::{Route, Target, parse_options, parse_route, query_parameter};
use super::{dial, frames, port_forward};
use crate::container::{ExecSpec, Runtime, logs};
use crate::freezer::Freezer;
use crate::kubelet::Kubelet;
use crate::pod::views::{ContainerView, PodView, PodViews};
use bytes::Bytes;
use futures_util::StreamExt;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use jiff::{SignedDuration, Timestamp};
use node_api::tunnel::{ExecOptions, FRAMES_HEADER, LogOptions, QUERY_HEADER};
use runtime::BoxError;
use serde::Serialize;
use std::path::PathBuf;
use std::sync::Arc;
use transport::tcp::ResettingSocket;

/// Number of output chunks buffered for a slow client.
const MAX_BUFFERED_CHUNKS: usize = 8;

/// The tunnel's request handler. Cheap to clone.
#[derive(Clone)]
pub(crate) struct TunnelHandler {
    pub(crate) runtime: Runtime,
    pub(crate) pod_views: PodViews,
    pub(crate) log_root: PathBuf,
    pub(crate) kubelet: Arc<Kubelet>,
    pub(crate) freezer: Freezer,
}

type HandlerResult = Result<Response<Body>, Response<Body>>;

impl TunnelHandler {
    pub(crate) async fn handle<B>(&self, request: Request<B>) -> Response<Body>
    where
        B: hyper::body::Body<Data = Bytes, Error: Send> + Send + Unpin + 'static,
    {
        if request.method() == Method::CONNECT {
            return handle_connect(request).await.unwrap_or_else(|error| error);
        }
        let (parts, body) = request.into_parts();
        let long_query = parts.headers.get(QUERY_HEADER).and_then(|value| value.to_str().ok());
        let query = long_query.or(parts.uri.query());
        let result = match parse_route(parts.uri.path()) {
            Some(Route::Health | Route::Handover) => Ok(full_response(StatusCode::OK, "text/plain", "ok")),
            Some(Route::Flush) => ok_response(crate::pod::persistent::flush_all().await),
            Some(Route::CheckSizes) => {
                crate::pod::persistent::request_size_check();
                Ok(full_response(StatusCode::OK, "text/plain", "ok"))
            }
            Some(Route::Freeze) => json_response(self.freezer.freeze().await),
            Some(Route::Thaw) => ok_response(self.freezer.thaw().await),
            Some(Route::Stats) => json_response(Ok(self.kubelet.usage().await)),
            Some(Route::Kubelet(endpoint)) => match self.kubelet.clone().render(endpoint).await {
                Ok(body) => Ok(full_response(StatusCode::OK, endpoint.content_type(), body)),
                Err(cause) => Err(error_response(500, "InternalError", cause.to_string())),
            },
            Some(Route::Logs(target)) => self.logs(&target, query).await,
            Some(Route::Exec(target)) => self.exec(&target, query, body),
            Some(Route::Attach(target)) => self.attach(&target, query, body),
            Some(Route::PortForward(target)) => self.port_forward(&target, query, body).await,
            Some(Route::StartDigests(target)) => {
                self.find_pod(&target).and_then(|view| json_response(Ok(view.start_digests)))
            }
            None => Err(error_response(404, "NotFound", "the node has no such path")),
        };
        result.unwrap_or_else(|error| error)
    }

    fn find_pod(&self, target: &Target) -> Result<PodView, Response<Body>> {
        self.pod_views.get(&target.namespace, &target.pod, &target.uid).ok_or_else(|| {
            error_response(
                404,
                "NotFound",
                format!("pod {:?} is not on this node", format!("{}_{}", target.pod, target.namespace)),
            )
        })
    }

    fn find_container(&self, target: &Target) -> Result<ContainerView, Response<Body>> {
        self.find_pod(target)?.containers.get(&target.container).cloned().ok_or_else(|| {
            error_response(
                400,
                "BadRequest",
                format!("container {} is not valid for pod {}", target.container, target.pod),
            )
        })
    }

    fn find_running_container(&self, target: &Target) -> Result<(String, ContainerView), Response<Body>> {
        let view = self.find_container(target)?;
        match view.id.clone() {
            Some(id) => Ok((id, view)),
            None => Err(error_response(400, "BadRequest", format!("container not found ({:?})", target.container))),
        }
    }

    async fn logs(&self, target: &Target, query: Option<&str>) -> HandlerResult {
        let bad_request = |message: String| error_response(400, "BadRequest", message);
        let view = self.find_container(target)?;
        let requested: LogOptions = parse_options(query).map_err(bad_request)?;
        let (container, pod) = (&target.container, &target.pod);
        let attempt = if requested.previous {
            view.attempt.checked_sub(1).ok_or_else(|| {
                bad_request(format!("previous terminated container {container:?} in pod {pod:?} not found"))
            })?
        } else if view.has_started {
            view.attempt
        } else {
            let reason = match view.waiting_reason.as_str() {
                "ErrImagePull" => "image can't be pulled",
                "ImagePullBackOff" => "trying and failing to pull image",
                reason => reason,
            };
            return Err(bad_request(format!("container {container:?} in pod {pod:?} is waiting to start: {reason}")));
        };
        let since = match (requested.since_seconds, &requested.since_time) {
            (Some(seconds), _) => {
                let seconds = SignedDuration::from_secs(i64::try_from(seconds).unwrap_or(i64::MAX));
                Timestamp::now().checked_sub(seconds).ok()
            }
            (None, Some(time)) => Some(time.parse().map_err(|error| bad_request(format!("bad sinceTime: {error}")))?),
            (None, None) => None,
        };
        let log_options = logs::LogOptions {
            follow: requested.follow,
            tail_lines: requested.tail_lines,
            since,
            timestamps: requested.timestamps,
            limit_bytes: requested.limit_bytes,
            stream: None,
        };
        let path = logs::path(&self.log_root, &target.namespace, pod, &target.uid, container, attempt);
        // During a rotation only the directory exists.
        if !path.parent().is_some_and(std::path::Path::exists) {
            return Err(error_response(404, "NotFound", format!("container {container:?} in pod {pod:?} has no log")));
        }
        let id = if requested.previous { None } else { view.id.as_deref() };
        let mut chunks = self
            .runtime
            .logs(&path, id, log_options)
            .await
            .map_err(|error| error_response(500, "InternalError", format!("cannot read the log: {error}")))?;
        let (sender, response) = streaming_response("text/plain", MAX_BUFFERED_CHUNKS);
        runtime::spawn(async move {
            loop {
                let chunk = tokio::select! {
                    chunk = chunks.next() => chunk,
                    () = sender.closed() => return,
                };
                let Some(chunk) = chunk else { return };
                if sender.send(chunk.map_err(Into::into)).await.is_err() {
                    return;
                }
            }
        });
        Ok(response)
    }

    fn exec<B>(&self, target: &Target, query: Option<&str>, body: B) -> HandlerResult
    where
        B: hyper::body::Body<Data = Bytes, Error: Send> + Send + Unpin + 'static,
    {
        let requested: ExecOptions =
            parse_options(query).map_err(|message| error_response(400, "BadRequest", message))?;
        let (id, _) = self.find_running_container(target)?;
        let spec = ExecSpec { command: requested.command, tty: requested.tty, stdin: requested.stdin };
        let runtime = self.runtime.clone();
        // A process with a low CPU limit can need longer to start than the API server waits for a response.
        let starting = async move {
            let mut session = runtime.exec(&id, &spec).await?;
            discard_unrequested(&mut session, requested.stdout, requested.stderr);
            Ok(session)
        };
        Ok(frames::stream_session(starting, body, true))
    }

    fn attach<B>(&self, target: &Target, query: Option<&str>, body: B) -> HandlerResult
    where
        B: hyper::body::Body<Data = Bytes, Error: Send> + Send + Unpin + 'static,
    {
        let requested: ExecOptions =
            parse_options(query).map_err(|message| error_response(400, "BadRequest", message))?;
        let (id, view) = self.find_running_container(target)?;
        let mut session = self
            .runtime
            .attach(&id, requested.stdin && view.stdin)
            .map_err(|error| error_response(500, "InternalError", runtime::error_chain(&error).to_string()))?;
        discard_unrequested(&mut session, requested.stdout, requested.stderr);
        Ok(frames::stream_session(std::future::ready(Ok(session)), body, false))
    }

    async fn port_forward<B>(&self, target: &Target, query: Option<&str>, body: B) -> HandlerResult
    where
        B: hyper::body::Body<Data = Bytes, Error: Send> + Send + Unpin + 'static,
    {
        let view = self.find_pod(target)?;
        let port: u16 = query_parameter(query, "port")
            .and_then(|port| port.parse().ok())
            .ok_or_else(|| error_response(400, "BadRequest", "the port is missing or not a number"))?;
        let connection = dial::connect_loopback(view.network_namespace, port).await.map_err(|error| {
            error_response(
                502,
                "InternalError",
                format!("failed to connect to localhost:{port} inside the pod: {error}"),
            )
        })?;
        let (sender, response) = streaming_response("application/octet-stream", MAX_BUFFERED_CHUNKS);
        runtime::spawn(port_forward::relay(ResettingSocket::new(connection), body, sender));
        Ok(response)
    }
}

fn ok_response(result: Result<(), BoxError>) -> HandlerResult {
    result.map(|()| full_response(StatusCode::OK, "text/plain", "ok")).map_err(internal_error)
}

fn json_response(result: Result<impl Serialize, BoxError>) -> HandlerResult {
    let json = result.and_then(|value| Ok(serde_json::to_vec(&value)?));
    json.map(|json| full_response(StatusCode::OK, "application/json", json)).map_err(internal_error)
}

fn internal_error(cause: BoxError) -> Response<Body> {
    error_response(500, "InternalError", runtime::error_chain(&*cause).to_string())
}

/// Handles `CONNECT` by proxying a TCP connection to the requested address.
pub(super) async fn handle_connect<B>(mut request: Request<B>) -> HandlerResult {
    let address = request.uri().authority().and_then(|authority| authority.as_str().parse().ok());
    let address =
        address.ok_or_else(|| error_response(400, "BadRequest", "the target is not an address with a port"))?;
    let connection = dial::connect_address(address).await.map_err(|error| {
        let reason = dial::describe_error(&error);
        error_response(503, "ServiceUnavailable", format!("dial tcp {address}: {reason}"))
    })?;
    let is_framed = request.headers().contains_key(FRAMES_HEADER);
    let upgrade = hyper::upgrade::on(&mut request);
    runtime::spawn(async move {
        let Ok(tunnel) = upgrade.await else { return };
        port_forward::relay_upgraded(connection, TokioIo::new(tunnel), is_framed).await;
    });
    let mut response = full_response(StatusCode::OK, "application/octet-stream", Bytes::new());
    if is_framed {
        response.headers_mut().insert(FRAMES_HEADER, HeaderValue::from_static("1"));
    }
    Ok(response)
}

/// Drains the output streams that the client did not request. Closing them would cause SIGPIPE in the process.
fn discard_unrequested(session: &mut crate::container::Session, stdout: bool, stderr: bool) {
    for (requested, stream) in [(stdout, &mut session.stdout), (stderr, &mut session.stderr)] {
        if !requested && let Some(mut stream) = stream.take() {
            runtime::spawn(async move {
                let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
            });
        }
    }
}
