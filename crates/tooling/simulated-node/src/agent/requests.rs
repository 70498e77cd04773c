//! Handles the requests that the API server sends through the tunnel.

use super::{Node, exec};
use crate::container::body::{self, Body};
use crate::pod::{ContainerState, PodState};
use crate::power::State;
use api_values::status::ApiError;
use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use node_api::suspension::Frozen;
use node_api::tunnel::{ExecOptions, LogOptions};
use serde::de::DeserializeOwned;
use serde_json::json;
use std::net::SocketAddrV4;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

const CHUNK_BYTES: usize = 16 << 10;

type HandlerResult = Result<Response<Body>, ApiError>;

pub(super) async fn handle(node: &Node, request: Request<Incoming>) -> Response<Body> {
    route(node, request).await.unwrap_or_else(|error| {
        let status = StatusCode::from_u16(error.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        body::response(status, "application/json", body::full(error.to_status().to_string()))
    })
}

async fn route(node: &Node, request: Request<Incoming>) -> HandlerResult {
    if request.method() == Method::CONNECT {
        return connect(node, request);
    }
    let uri = request.uri().clone();
    let long_query = request.headers().get(node_api::tunnel::QUERY_HEADER).and_then(|value| value.to_str().ok());
    let query = long_query.or(uri.query()).unwrap_or_default().to_owned();
    let segments: Vec<&str> = uri.path().split('/').skip(1).collect();
    match segments[..] {
        ["healthz" | "handover"] | ["kubelet", "healthz"] => {}
        ["flush"] => node.volumes.flush().await,
        ["check-sizes"] => node.volumes.request_size_check(),
        ["freeze"] => {
            node.guest.power.change(State::Running, State::Frozen);
            node.volumes.flush().await;
            let frozen = body::full(json!(Frozen::default()).to_string());
            return Ok(body::response(StatusCode::OK, "application/json", frozen));
        }
        ["thaw"] => drop(node.guest.power.change(State::Frozen, State::Running)),
        ["start-digests", _, name, uid] => {
            let digests = find_pod(node, name, uid)?.start_digests.lock().clone();
            return Ok(body::response(StatusCode::OK, "application/json", body::full(json!(digests).to_string())));
        }
        ["logs", _, name, uid, container] => {
            let state = find_container(node, name, uid, container)?;
            return logs(&state, name, container, parse_options(&query)?);
        }
        ["exec", _, name, uid, container] => {
            let process = find_container(node, name, uid, container)?.process();
            let process = process.ok_or_else(|| bad_request(format!("container not found ({container:?})")))?;
            return Ok(stream_response(exec::start(&process, parse_options(&query)?, request.into_body())));
        }
        ["portforward", _, name, uid] => {
            let port = query_parameter(&query, "port").and_then(|port| port.parse().ok());
            let port = port.ok_or_else(|| bad_request("the port is missing or not a number".into()))?;
            let address = SocketAddrV4::new(find_pod(node, name, uid)?.ip, port);
            let connection = node.network.connect(address).map_err(|error| {
                let message = format!("failed to connect to localhost:{port} inside the pod: {error}");
                ApiError::new(502, "InternalError", message)
            })?;
            return Ok(stream_response(forward_port(connection, request.into_body())));
        }
        ["attach", _, name, uid, container] => {
            let options: ExecOptions = parse_options(&query)?;
            if options.stdin {
                return Err(ApiError::new(
                    501,
                    "InternalError",
                    node.guest.host.report_unsupported("attach with stdin"),
                ));
            }
            let log = find_container(node, name, uid, container)?.log;
            let log = log.ok_or_else(|| bad_request(format!("container not found ({container:?})")))?;
            return Ok(stream_response(exec::attach(log)));
        }
        _ => return Err(ApiError::new(404, "NotFound", "a simulated node has no such path")),
    }
    Ok(body::response(StatusCode::OK, "text/plain", body::full("ok")))
}

fn find_pod(node: &Node, name: &str, uid: &str) -> Result<Arc<PodState>, ApiError> {
    node.pods.get(uid).ok_or_else(|| ApiError::new(404, "NotFound", format!("pod {name:?} is not on this node")))
}

fn find_container(node: &Node, name: &str, uid: &str, container: &str) -> Result<ContainerState, ApiError> {
    let state = find_pod(node, name, uid)?.container(container);
    state.ok_or_else(|| bad_request(format!("container {container} is not valid for pod {name}")))
}

fn logs(state: &ContainerState, pod: &str, container: &str, options: LogOptions) -> HandlerResult {
    let log = if options.previous {
        let message = format!("previous terminated container {container:?} in pod {pod:?} not found");
        state.previous_log.clone().ok_or_else(|| bad_request(message))?
    } else {
        let message = format!("container {container:?} in pod {pod:?} is waiting to start: ContainerCreating");
        state.log.clone().ok_or_else(|| bad_request(message))?
    };
    let (sender, body) = body::channel();
    runtime::spawn(async move { log.send(&options, &sender).await });
    Ok(body::response(StatusCode::OK, "text/plain", body))
}

/// Connects the request to a port of a Pod on this node.
fn connect(node: &Node, request: Request<Incoming>) -> HandlerResult {
    let address = request.uri().authority().and_then(|authority| authority.as_str().parse().ok());
    let address = address.ok_or_else(|| bad_request("the target is not an address with a port".into()))?;
    let mut connection = node
        .network
        .connect(address)
        .map_err(|error| ApiError::new(503, "ServiceUnavailable", format!("dial tcp {address}: connect: {error}")))?;
    runtime::spawn(async move {
        if let Ok(upgraded) = hyper::upgrade::on(request).await {
            // Either peer may disconnect at any time.
            let _ = tokio::io::copy_bidirectional(&mut TokioIo::new(upgraded), &mut connection).await;
        }
    });
    Ok(stream_response(body::full("")))
}

fn forward_port(connection: DuplexStream, mut input: Incoming) -> Body {
    let (mut reader, mut writer) = tokio::io::split(connection);
    let (sender, output) = body::channel();
    let upload = async move {
        while let Some(Ok(frame)) = input.frame().await {
            if writer.write_all(&frame.into_data().unwrap_or_default()).await.is_err() {
                break;
            }
        }
        let _ = writer.shutdown().await;
        std::future::pending().await
    };
    runtime::spawn(async move {
        let download = async {
            let mut buffer = vec![0; CHUNK_BYTES];
            while let Ok(length @ 1..) = reader.read(&mut buffer).await {
                if sender.send(buffer[..length].to_vec().into()).await.is_err() {
                    break;
                }
            }
        };
        tokio::select! {
            () = upload => {}
            () = download => {}
            () = sender.closed() => {}
        }
    });
    output
}

fn stream_response(body: Body) -> Response<Body> {
    body::response(StatusCode::OK, "application/octet-stream", body)
}

fn query_parameter(query: &str, name: &str) -> Option<String> {
    // The values are percent-encoded, so a plus sign is not a space.
    let query = query.replace('+', "%2B");
    url::form_urlencoded::parse(query.as_bytes()).find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
}

fn parse_options<T: DeserializeOwned>(query: &str) -> Result<T, ApiError> {
    let options = query_parameter(query, "options").unwrap_or_else(|| "{}".to_owned());
    serde_json::from_str(&options).map_err(|error| bad_request(format!("bad options: {error}")))
}

fn bad_request(message: String) -> ApiError {
    ApiError::new(400, "BadRequest", message)
}
