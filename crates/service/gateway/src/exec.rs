//! `execPod`: a WebSocket over which the owner of a cluster runs a command with a terminal in one of its Pods.
//!
//! Binary messages are those of Kubernetes' `v5.channel.k8s.io` protocol, and are relayed unchanged. The gateway relays
//! them itself, rather than handing the connection to the API server, so that it can close it when the caller signs out.

use crate::auth::{Access, Caller};
use crate::cluster::ClusterName;
use crate::kubernetes::check_status;
use crate::limits::Lease;
use crate::methods::{Input, path_segment};
use crate::service::Gateway;
use crate::websocket::{self, PING_INTERVAL, Upgrade};
use crate::{Error, ErrorKind, Result};
use atproto::Did;
use axum::extract::ws::{Message, WebSocket};
use axum::response::Response;
use bytes::Bytes;
use controller_runtime::{Body, Transport, encode};
use futures_util::{SinkExt, StreamExt};
use http::request::Parts;
use http::{HeaderValue, Request, header};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use serde::Deserialize;
use std::sync::Arc;
use tokio::io::DuplexStream;
use tokio::time::Instant;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::{self, Message as PodMessage};
use transport::http_server::Config;

const PROTOCOL: &str = "v5.channel.k8s.io";
/// 64 KiB and the channel's number.
const MAX_MESSAGE_BYTES: usize = (64 << 10) + 1;
const PIPE_BYTES: usize = 32 << 10;
const DEFAULT_COMMAND: [&str; 3] =
    ["sh", "-c", "export TERM=xterm-256color; if command -v bash >/dev/null; then exec bash; else exec sh; fi"];

type PodSocket = WebSocketStream<DuplexStream>;

#[derive(Deserialize)]
struct Target {
    cluster: ClusterName,
    namespace: String,
    name: String,
    container: Option<String>,
}

pub(crate) async fn serve(gateway: &Arc<Gateway>, mut parts: Parts, nsid: Option<&str>) -> Result<Response> {
    let authorized = authorize(gateway, &parts, nsid).await;
    let upgrade = match Upgrade::with_message_limit(&mut parts, MAX_MESSAGE_BYTES).await {
        Ok(upgrade) => upgrade,
        Err(error) => return Err(authorized.err().unwrap_or(error)),
    };
    Ok(upgrade.run(move |mut socket| async move {
        let result = match authorized {
            Ok(session) => tokio::select! {
                result = session.run(&mut socket) => result,
                error = session.caller.wait_for_shell_end() => Err(error),
            },
            Err(error) => Err(error),
        };
        websocket::close(socket, result.err().map(|error| Message::text(error.to_json().to_string()))).await;
    }))
}

/// An authorized request to run a command.
struct Session {
    caller: Caller,
    cluster: api::Cluster,
    /// The path and query of the `exec` subresource.
    path: String,
    _permit: Lease<Did>,
}

async fn authorize(gateway: &Arc<Gateway>, parts: &Parts, nsid: Option<&str>) -> Result<Session> {
    let caller = Caller::authenticate(gateway, parts, nsid, Access::Full).await?;
    let query = Input::query(parts);
    let target: Target = query.parse()?;
    let path = exec_path(&target, &query.parse::<Vec<(String, String)>>()?)?;
    let cluster = caller.ready_cluster(&target.cluster).await?;
    let limit = gateway.options.limits.terminals_per_account;
    let permit = caller.lease(&gateway.terminals, &caller.account.did, limit, "terminals")?;
    Ok(Session { caller, cluster, path, _permit: permit })
}

fn exec_path(target: &Target, parameters: &[(String, String)]) -> Result<String> {
    let (namespace, name) = (path_segment("namespace", &target.namespace)?, path_segment("name", &target.name)?);
    let mut path = format!("/api/v1/namespaces/{namespace}/pods/{name}/exec?stdin=true&stdout=true&tty=true");
    let mut command: Vec<&str> =
        parameters.iter().filter(|(name, _)| name == "command").map(|(_, word)| word.as_str()).collect();
    if command.is_empty() {
        command.extend(DEFAULT_COMMAND);
    }
    path.extend(command.into_iter().map(|word| format!("&command={}", encode(word))));
    path.extend(target.container.as_deref().map(|container| format!("&container={}", encode(container))));
    Ok(path)
}

impl Session {
    async fn run(&self, socket: &mut WebSocket) -> Result<()> {
        let transport = match &self.caller.member {
            Some(member) => member.transport(&self.cluster),
            None => self.caller.gateway.control_plane.owner_transport(&self.caller.account, &self.cluster),
        };
        let mut request = format!("ws://localhost{}", self.path).into_client_request().map_err(Error::invalid)?;
        request.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(PROTOCOL));
        match tokio_tungstenite::client_async(request, connect(transport)).await {
            Ok((pod, _)) => relay(socket, pod).await,
            Err(tungstenite::Error::Http(refusal)) => {
                let refusal = refusal.map(|body| full_body(body.unwrap_or_default().into()));
                check_status(&self.caller.client_of(&self.cluster), refusal).await.map(drop)
            }
            Err(error) => Err(ErrorKind::ClusterUnavailable.with(error)),
        }
    }
}

fn full_body(bytes: Bytes) -> Body {
    Full::new(bytes).map_err(|never| match never {}).boxed_unsync()
}

/// Opens an in-memory HTTP connection to the API server, which can upgrade only a request that has a connection. The
/// server's side ends when the returned stream is dropped.
fn connect(transport: Arc<dyn Transport>) -> DuplexStream {
    let (client, server) = tokio::io::duplex(PIPE_BYTES);
    let service = service_fn(move |request: Request<Incoming>| {
        let transport = transport.clone();
        async move {
            let response = transport.send(request.map(|_| Bytes::new())).await;
            response.map(|response| response.map(axum::body::Body::new)).map_err(axum::Error::new)
        }
    });
    let connection = Config::new().without_header_timeout().serve_http1(server, service);
    runtime::spawn(async move {
        if let Err(error) = connection.await {
            tracing::debug!(%error, "the connection for an exec request failed");
        }
    });
    client
}

/// Copies messages until the command exits or the client disconnects. The directions are independent, so a command that
/// does not read its input still delivers its output.
async fn relay(socket: &mut WebSocket, pod: PodSocket) -> Result<()> {
    let ((mut to_client, mut from_client), (mut to_pod, mut from_pod)) = (socket.split(), pod.split());
    let input = async {
        while let Some(Ok(message)) = from_client.next().await {
            match message {
                // After a failure, the other direction delivers the command's status.
                Message::Binary(frame) => drop(to_pod.send(PodMessage::Binary(frame)).await),
                Message::Text(_) => return Err(Error::invalid("send binary messages whose first byte is the channel")),
                Message::Close(_) => break,
                Message::Ping(_) | Message::Pong(_) => {}
            }
        }
        Ok(())
    };
    let output = async {
        // The API server's pongs are not relayed, so they must not postpone a ping.
        let mut next_ping = Instant::now() + PING_INTERVAL;
        loop {
            let message = match tokio::time::timeout_at(next_ping, from_pod.next()).await {
                Err(_) => Message::Ping(Bytes::new()),
                Ok(Some(Ok(PodMessage::Binary(frame)))) => Message::Binary(frame),
                Ok(Some(Ok(PodMessage::Close(_))) | None) => return Ok(()),
                Ok(Some(Ok(_))) => continue,
                Ok(Some(Err(_))) => {
                    return Err(ErrorKind::ClusterUnavailable.with("the connection to the Pod was lost"));
                }
            };
            if to_client.send(message).await.is_err() {
                return Ok(());
            }
            next_ping = Instant::now() + PING_INTERVAL;
        }
    };
    tokio::select! { result = input => result, result = output => result }
}
