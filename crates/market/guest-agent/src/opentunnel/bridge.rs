//! The *bridge*: one WebSocket to the opentunnel server that carries the connections of all visitors.

use super::api::{Api, Socket};
use super::connection::{self, Output};
use super::profile::{Identity, Routes};
use bytes::{Buf, Bytes};
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt, StreamExt};
use runtime::BoxError;
use rustls::ServerConfig;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::mpsc::error::SendTimeoutError;
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{MissedTickBehavior, timeout};
use tokio_tungstenite::tungstenite::Message;

const MAX_CONNECTIONS: usize = 256;
/// The length of the output queue, and of each connection's input queue.
const MAX_QUEUED_FRAMES: usize = 16;
const ATTACH_TIMEOUT: Duration = Duration::from_secs(30);
/// The protocol has no flow control for a single connection, so a target that does not read blocks all others. Its
/// connection is reset after this time.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
const MIN_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, thiserror::Error)]
pub(super) enum BridgeError {
    /// A retry cannot succeed.
    #[error("the server rejected the tunnel with {0}; check --api, or create a tunnel under another --profile")]
    Rejected(String),
    #[error(transparent)]
    Unavailable(#[from] BoxError),
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum ServerMessage {
    Attached {
        heartbeat_ms: u32,
        idle_timeout_ms: u32,
    },
    AttachError {
        code: String,
    },
    Open {
        conn: u32,
        sni: String,
    },
    Ping {
        time_sent: Value,
    },
    Drain {
        reason: String,
    },
    End {
        conn: u32,
    },
    Reset {
        conn: u32,
    },
    #[serde(other)]
    Other,
}

/// A bridge that the server has accepted.
pub(super) struct Bridge {
    socket: Socket,
    /// Maps a server name to its `HOST:PORT`.
    targets: HashMap<String, String>,
    heartbeat_interval: Duration,
    idle_timeout: Duration,
}

impl Bridge {
    pub(super) async fn attach(api: &Api, identity: &Identity, routes: &Routes) -> Result<Self, BridgeError> {
        let result = timeout(ATTACH_TIMEOUT, send_attach(api, identity, routes)).await;
        let (socket, reply) = result.map_err(|_| BoxError::from("the server does not answer"))??;
        let server_name = |route: &str| match route {
            "@" => identity.hostname.clone(),
            _ => format!("{route}.{}", identity.hostname),
        };
        match reply {
            ServerMessage::Attached { heartbeat_ms, idle_timeout_ms } => Ok(Self {
                socket,
                targets: routes.iter().map(|(route, target)| (server_name(route), target.clone())).collect(),
                heartbeat_interval: Duration::from_millis(heartbeat_ms.into()).max(MIN_HEARTBEAT_INTERVAL),
                idle_timeout: Duration::from_millis(idle_timeout_ms.into()),
            }),
            ServerMessage::AttachError { code } => match code.as_str() {
                "bad_token" | "cert_not_ready" => Err(BridgeError::Rejected(code)),
                _ => Err(BridgeError::Unavailable(format!("the server answered with {code:.100}").into())),
            },
            _ => Err(BridgeError::Unavailable("the server did not confirm the routes".into())),
        }
    }

    /// Serves visitors until the bridge fails, and returns the cause.
    pub(super) async fn run(self, tls: watch::Receiver<Arc<ServerConfig>>) -> BoxError {
        let Self { socket, targets, heartbeat_interval, idle_timeout } = self;
        let (sink, stream) = socket.split();
        let (sender, queue) = mpsc::channel(MAX_QUEUED_FRAMES);
        let connections =
            Connections { targets, tls, output: Output(sender), open: HashMap::new(), tasks: JoinSet::new() };
        let Err(error) = tokio::select! {
            result = connections.receive(stream, idle_timeout) => result,
            result = send_frames(sink, queue, heartbeat_interval, idle_timeout) => result,
        };
        error
    }
}

/// Claims the routes, and returns the server's reply.
async fn send_attach(api: &Api, identity: &Identity, routes: &Routes) -> Result<(Socket, ServerMessage), BoxError> {
    let mut socket = api.open_socket(identity).await?;
    let attach = json!({
        "type": "attach",
        "token": identity.token.expose(),
        "transport": "ws",
        "routes": routes.keys().collect::<Vec<_>>(),
        "client": {"version": env!("CARGO_PKG_VERSION"), "max_conns": MAX_CONNECTIONS},
    });
    socket.send(Message::text(attach.to_string())).await?;
    loop {
        let Message::Text(text) = socket.next().await.ok_or("the server closed the connection")?? else { continue };
        match serde_json::from_str(&text)? {
            ServerMessage::Other | ServerMessage::Ping { .. } => {}
            reply => return Ok((socket, reply)),
        }
    }
}

async fn send_frames(
    mut sink: SplitSink<Socket, Message>,
    mut queue: mpsc::Receiver<Message>,
    heartbeat_interval: Duration,
    idle_timeout: Duration,
) -> Result<Infallible, BoxError> {
    let mut heartbeat = tokio::time::interval(heartbeat_interval);
    heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let frame = tokio::select! {
            Some(frame) = queue.recv() => frame,
            _ = heartbeat.tick() => {
                let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
                Message::text(json!({"type": "ping", "time_sent": now_ms}).to_string())
            }
        };
        timeout(idle_timeout, sink.send(frame)).await.map_err(|_| "the server has stopped reading")??;
    }
}

struct Connection {
    /// `None` once the visitor has stopped sending.
    input: Option<mpsc::Sender<Bytes>>,
    task: AbortHandle,
}

/// Dispatches the server's frames. Dropping it closes all connections.
struct Connections {
    targets: HashMap<String, String>,
    tls: watch::Receiver<Arc<ServerConfig>>,
    output: Output,
    open: HashMap<u32, Connection>,
    tasks: JoinSet<()>,
}

impl Connections {
    async fn receive(
        mut self,
        mut stream: SplitStream<Socket>,
        idle_timeout: Duration,
    ) -> Result<Infallible, BoxError> {
        loop {
            let frame = timeout(idle_timeout, stream.next()).await.map_err(|_| "the server has stopped answering")?;
            match frame.transpose()? {
                Some(Message::Text(text)) => self.handle_control(serde_json::from_str(&text)?).await?,
                Some(Message::Binary(frame)) => self.handle_data(frame).await,
                Some(Message::Close(_)) | None => return Err("the server closed the connection".into()),
                Some(_) => {}
            }
        }
    }

    async fn handle_control(&mut self, message: ServerMessage) -> Result<(), BoxError> {
        match message {
            ServerMessage::Open { conn, sni } => self.start(conn, &sni).await,
            ServerMessage::End { conn } => {
                if let Some(connection) = self.open.get_mut(&conn) {
                    connection.input = None;
                }
            }
            ServerMessage::Reset { conn } => self.abort(conn),
            ServerMessage::Ping { time_sent } => {
                self.output.control(json!({"type": "pong", "time_sent": time_sent})).await;
            }
            ServerMessage::Drain { reason } => return Err(format!("the server is draining: {reason:.100}").into()),
            ServerMessage::Attached { .. } | ServerMessage::AttachError { .. } | ServerMessage::Other => {}
        }
        Ok(())
    }

    async fn handle_data(&mut self, mut frame: Bytes) {
        let Ok(id) = frame.try_get_u32() else { return };
        let Some(Connection { input: Some(input), .. }) = self.open.get(&id) else { return };
        let sent = input.send_timeout(frame, STALL_TIMEOUT).await;
        if matches!(sent, Err(SendTimeoutError::Timeout(_))) {
            self.abort(id);
            self.output.reset(id, connection::IO_ERROR).await;
        }
    }

    async fn start(&mut self, id: u32, server_name: &str) {
        self.abort(id);
        self.remove_finished();
        let Some(target) = self.targets.get(&server_name.to_ascii_lowercase()) else {
            return self.output.reset(id, "unknown_route").await;
        };
        if self.open.len() >= MAX_CONNECTIONS {
            return self.output.reset(id, "too_many_connections").await;
        }
        let (sender, input) = mpsc::channel(MAX_QUEUED_FRAMES);
        let tls = self.tls.borrow().clone();
        let task = self.tasks.spawn(connection::run(id, target.clone(), tls, input, self.output.clone()));
        self.open.insert(id, Connection { input: Some(sender), task });
    }

    fn abort(&mut self, id: u32) {
        if let Some(connection) = self.open.remove(&id) {
            connection.task.abort();
        }
    }

    fn remove_finished(&mut self) {
        std::iter::from_fn(|| self.tasks.try_join_next()).for_each(drop);
        self.open.retain(|_, connection| !connection.task.is_finished());
    }
}
