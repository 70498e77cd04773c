//! Receives the requester's events.
//!
//! The bidder verifies the events, keeps the latest ones, and streams them over a WebSocket. The features of the agent
//! share one connection, which is open only while one of them is subscribed.

use crate::Agent;
use futures_util::StreamExt;
use http::header::AUTHORIZATION;
use market_protocol::RecordType;
use market_protocol::guest_events::{FRAME_TYPE, GuestEvent, SUBSCRIBE_PATH};
use parking_lot::Mutex;
use runtime::{Backoff, BackoffOptions, BoxError};
use serde_json::Value;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::{WebSocketStream, client_async_with_config};

/// The number of events that are kept for late and slow subscribers.
const MAX_RECENT_EVENTS: usize = 64;
const MAX_FRAME_BYTES: usize = 128 << 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The bidder sends an empty frame every 25 seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const RECONNECT: BackoffOptions =
    BackoffOptions { initial: Duration::from_millis(100), max: Duration::from_secs(5), factor: 2.0, jitter: 0.2 };

#[derive(Default)]
struct Received {
    /// The number of events so far, including those that are no longer in `recent`.
    count: usize,
    recent: VecDeque<GuestEvent>,
}

/// Refers to the agent's connection while it has subscribers.
#[derive(Clone, Default)]
pub(crate) struct SharedConnection(Arc<Mutex<Weak<watch::Receiver<Received>>>>);

/// One feature's position in the requester's events.
pub struct Subscription {
    /// Lets later subscribers find the connection.
    _connection: Arc<watch::Receiver<Received>>,
    received: watch::Receiver<Received>,
    position: usize,
}

impl Agent {
    /// Subscribes to the requester's events. The subscription reconnects by itself and resumes without duplicates.
    ///
    /// It starts with the oldest retained event. A feature therefore misses nothing that was sent while the VM booted,
    /// but it sees events again after the agent restarts, and must handle them idempotently.
    pub fn events(&self) -> Subscription {
        let mut shared = self.event_connection.0.lock();
        let connection = shared.upgrade().unwrap_or_else(|| {
            let agent = self.clone();
            let (sender, receiver) = watch::channel(Received::default());
            runtime::spawn(async move {
                tokio::select! {
                    () = sender.closed() => {}
                    () = follow(&agent, &sender) => {}
                }
            });
            Arc::new(receiver)
        });
        *shared = Arc::downgrade(&connection);
        Subscription { received: (*connection).clone(), _connection: connection, position: 0 }
    }
}

impl Subscription {
    /// Waits for the next event. This method is cancel safe.
    pub async fn next(&mut self) -> GuestEvent {
        let position = self.position;
        if let Ok(received) = self.received.wait_for(|received| received.count > position).await {
            let unread = (received.count - position).min(received.recent.len());
            self.position = received.count - unread + 1;
            return received.recent[received.recent.len() - unread].clone();
        }
        // The connection's task ends early only when the runtime shuts down.
        std::future::pending().await
    }

    /// Waits for the next event of type `T`, and skips all others. This method is cancel safe.
    pub async fn next_of<T: RecordType>(&mut self) -> T {
        loop {
            if let Some(payload) = self.next().await.parse() {
                return payload;
            }
        }
    }
}

async fn follow(agent: &Agent, sender: &watch::Sender<Received>) {
    let mut cursor = 0;
    let mut backoff = Backoff::new(RECONNECT);
    loop {
        let error = match connect(agent, cursor).await {
            Ok(mut socket) => loop {
                match read_frame(&mut socket, &mut cursor, sender).await {
                    Ok(()) => backoff = Backoff::new(RECONNECT),
                    Err(error) => break error,
                }
            },
            Err(error) => error,
        };
        // The log gets sparser during a long outage.
        if (backoff.attempts() + 1).is_power_of_two() {
            tracing::warn!(%error, "reconnecting to the bidder's event stream");
        }
        sleep(backoff.next_delay()).await;
    }
}

async fn connect(agent: &Agent, cursor: u64) -> Result<WebSocketStream<TcpStream>, BoxError> {
    let address = agent.control_plane().address();
    let token = agent.control_plane().token(&agent.config().audience).await?;
    let mut request = format!("ws://{address}{SUBSCRIBE_PATH}?cursor={cursor}").into_client_request()?;
    request.headers_mut().insert(AUTHORIZATION, format!("Bearer {}", token.expose()).parse()?);
    let config = WebSocketConfig::default().max_message_size(Some(MAX_FRAME_BYTES));
    let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
    Ok(timeout(CONNECT_TIMEOUT, client_async_with_config(request, stream, Some(config))).await??.0)
}

/// Handles one frame, and updates `cursor`. An error ends the connection.
async fn read_frame(
    socket: &mut WebSocketStream<TcpStream>,
    cursor: &mut u64,
    sender: &watch::Sender<Received>,
) -> Result<(), BoxError> {
    let message = timeout(IDLE_TIMEOUT, socket.next()).await?.ok_or("the bidder closed the connection")??;
    let Message::Text(text) = message else { return Ok(()) };
    let frame: Value = serde_json::from_str(&text)?;
    if frame["error"] == "FutureCursor" {
        *cursor = 0;
        return Err("the bidder has lost its latest events".into());
    }
    if frame["$type"] == FRAME_TYPE {
        let event: GuestEvent = serde_json::from_value(frame)?;
        *cursor = event.seq;
        sender.send_modify(|received| {
            received.count += 1;
            received.recent.push_back(event);
            if received.recent.len() > MAX_RECENT_EVENTS {
                received.recent.pop_front();
            }
        });
    }
    Ok(())
}
