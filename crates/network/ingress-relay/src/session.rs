//! Multiplexes *channels* (requests, subscriptions and streams) over the WebSocket between a relay and a subscriber.
//!
//! The reader never waits for a channel, so a slow consumer cannot delay other channels or the keepalive. Each channel
//! has a queue with a size limit instead, and is closed if the peer exceeds it. Senders take turns in FIFO order.

use crate::frame::{self, Close, Frame, MAX_FRAME_BYTES, MAX_RELAY_FRAME_BYTES};
use data_encoding::BASE64;
use futures_util::{SinkExt, StreamExt};
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use transport::tcp::Stream;

const DATA_QUEUE_FRAMES: usize = 4;
const CONTROL_QUEUE_FRAMES: usize = 256;
/// Added to the size of each message, so that a queue's limit also bounds the number of its messages.
const MESSAGE_OVERHEAD_BYTES: usize = 64;
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the settings of the `side` end of a connection. A message above the limit ends the connection.
pub(crate) fn socket_config(side: Side) -> WebSocketConfig {
    let limit = match side {
        Side::Relay => Some(MAX_FRAME_BYTES),
        Side::Subscriber => Some(MAX_RELAY_FRAME_BYTES),
    };
    WebSocketConfig::default().read_buffer_size(32 << 10).max_message_size(limit).max_frame_size(limit)
}

/// Returns the size with which a message counts towards a queue's limit and a stream's credit.
pub(crate) fn cost(payload_bytes: usize) -> usize {
    payload_bytes + MESSAGE_OVERHEAD_BYTES
}

/// The local end of a session.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    Relay,
    Subscriber,
}

/// A message from the peer to one channel.
pub(crate) enum Incoming {
    Binary(Vec<u8>),
    Text(String),
    Response(Box<frame::Response>),
    /// The last message of a channel.
    Close(Close),
}

impl Incoming {
    fn cost(&self) -> usize {
        match self {
            Self::Binary(bytes) => cost(bytes.len()),
            Self::Text(text) => cost(text.len()),
            Self::Response(_) | Self::Close(_) => 0,
        }
    }
}

/// The state that the users of one connection share.
pub(crate) struct Session {
    side: Side,
    data: mpsc::Sender<String>,
    control: mpsc::Sender<String>,
    /// The open channels by ID. `None` once the session has ended.
    routes: Mutex<Option<HashMap<String, Route>>>,
}

/// The frames that wait to be written. Control frames go first.
pub(crate) struct Outbox {
    data: mpsc::Receiver<String>,
    control: mpsc::Receiver<String>,
}

struct Route {
    inbox: mpsc::UnboundedSender<Incoming>,
    flow: Arc<Flow>,
}

struct Flow {
    limit_bytes: usize,
    /// The cost of the messages in the channel's inbox.
    queued_bytes: AtomicUsize,
    /// The bytes that a stream may still send.
    credit: Semaphore,
}

impl Session {
    pub(crate) fn new(side: Side) -> (Arc<Self>, Outbox) {
        let (data, data_receiver) = mpsc::channel(DATA_QUEUE_FRAMES);
        let (control, control_receiver) = mpsc::channel(CONTROL_QUEUE_FRAMES);
        let session = Self { side, data, control, routes: Mutex::new(Some(HashMap::new())) };
        (Arc::new(session), Outbox { data: data_receiver, control: control_receiver })
    }

    /// Opens a channel whose inbox holds `limit_bytes`. Returns `None` if the session has ended or the ID is in use.
    pub(crate) fn open(self: &Arc<Self>, id: String, limit_bytes: usize) -> Option<Channel> {
        let (sender, inbox) = mpsc::unbounded_channel();
        let flow = Arc::new(Flow { limit_bytes, queued_bytes: 0.into(), credit: Semaphore::new(limit_bytes) });
        match self.routes().as_mut()?.entry(id.clone()) {
            Entry::Vacant(entry) => entry.insert(Route { inbox: sender, flow: flow.clone() }),
            Entry::Occupied(_) => return None,
        };
        Some(Channel { id, session: self.clone(), flow, inbox: inbox.into() })
    }

    /// Queues a frame behind the channels' data. It is discarded if the session has ended.
    pub(crate) async fn send_encoded(&self, frame: String) {
        let _ = self.data.send(frame).await;
    }

    /// Queues a frame ahead of the channels' data, without waiting. It is discarded if the peer is not reading.
    pub(crate) fn send_control(&self, frame: &Frame) {
        let _ = self.control.try_send(frame.encode());
    }

    /// Reads and writes frames until the connection fails, the peer is silent for too long, or `stop` completes.
    /// `handle` receives the frames that are not for a channel. Returns the reason for the end.
    pub(crate) async fn run(
        &self,
        socket: WebSocketStream<impl Stream>,
        mut outbox: Outbox,
        silence_timeout: Duration,
        stop: impl Future<Output = Close>,
        mut handle: impl FnMut(Frame),
    ) -> Close {
        let (mut sink, mut source) = socket.split();
        let gone = |reason: &str| Close::new(Close::PEER_GONE, reason);
        let read = async {
            loop {
                match timeout(silence_timeout, source.next()).await {
                    Ok(Some(Ok(Message::Close(close)))) => return Close::from(close),
                    Ok(Some(Ok(message))) => {
                        if let Some(frame) = Frame::decode(&message.into_data()).and_then(|frame| self.route(frame)) {
                            handle(frame);
                        }
                    }
                    Ok(Some(Err(error))) => return gone(&error.to_string()),
                    Ok(None) => return gone("the connection was closed"),
                    Err(_) => return gone("the keepalive timed out"),
                }
                // Messages that are already buffered would otherwise starve the writer and the channels.
                tokio::task::coop::consume_budget().await;
            }
        };
        let write = async {
            loop {
                let frame = tokio::select! {
                    biased;
                    Some(frame) = outbox.control.recv() => frame,
                    Some(frame) = outbox.data.recv() => frame,
                    else => return Close::normal(),
                };
                match timeout(silence_timeout, sink.send(Message::text(frame))).await {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => return gone(&error.to_string()),
                    Err(_) => return gone("the peer has stopped reading"),
                }
            }
        };
        let close = tokio::select! {
            close = read => close,
            close = write => close,
            close = stop => close,
        };
        *self.routes() = None;
        drop(outbox);
        let _ = timeout(CLOSE_TIMEOUT, sink.send(Message::Close(Some(close.to_websocket())))).await;
        close
    }

    /// Delivers a frame to its channel, or returns it if it is not of a kind that channels receive.
    fn route(&self, frame: Frame) -> Option<Frame> {
        match frame {
            Frame::Response(response) => {
                self.deliver(&response.request_id.clone(), Incoming::Response(Box::new(response)));
            }
            Frame::SubscriptionEvent { subscription_id, message } => {
                self.deliver(&subscription_id, Incoming::Text(message.to_string()));
            }
            Frame::SubscriptionData { subscription_id, data } => {
                let invalid = |_| Incoming::Close(Close::new(Close::INTERNAL_ERROR, "the data is not base64"));
                self.deliver(&subscription_id, BASE64.decode(data.as_bytes()).map_or_else(invalid, Incoming::Binary));
            }
            Frame::SubscriptionClose { subscription_id, close }
            | Frame::SubscriptionCancel { subscription_id, close } => {
                self.deliver(&subscription_id, Incoming::Close(Close::new(close.code, &close.reason)));
            }
            Frame::StreamCredit { subscription_id, bytes } => {
                if let Some(Route { flow, .. }) = self.routes().as_ref()?.get(&subscription_id) {
                    let used = flow.limit_bytes.saturating_sub(flow.credit.available_permits());
                    flow.credit.add_permits(bytes.min(used));
                }
            }
            other => return Some(other),
        }
        None
    }

    fn deliver(&self, id: &str, mut message: Incoming) {
        let mut routes = self.routes();
        let Some(routes) = routes.as_mut() else { return };
        let Some(Route { inbox, flow }) = routes.get(id) else { return };
        // Only this function increases the counter, and it holds the lock.
        if flow.queued_bytes.load(Ordering::Relaxed) + message.cost() > flow.limit_bytes {
            message = Incoming::Close(Close::new(Close::POLICY_VIOLATION, "the consumer is too slow"));
        }
        flow.queued_bytes.fetch_add(message.cost(), Ordering::Relaxed);
        let is_last = matches!(message, Incoming::Response(_) | Incoming::Close(_));
        let _ = inbox.send(message);
        if is_last {
            routes.remove(id);
        }
    }

    fn routes(&self) -> MutexGuard<'_, Option<HashMap<String, Route>>> {
        self.routes.lock()
    }
}

/// One request, subscription or stream. After it is dropped, the session discards the peer's frames for it.
pub(crate) struct Channel {
    id: String,
    session: Arc<Session>,
    flow: Arc<Flow>,
    /// The lock lets one task receive and send concurrently through a shared reference.
    inbox: tokio::sync::Mutex<mpsc::UnboundedReceiver<Incoming>>,
}

impl Channel {
    pub(crate) fn id(&self) -> String {
        self.id.clone()
    }

    pub(crate) fn side(&self) -> Side {
        self.session.side
    }

    /// Returns the next message. The end of the session appears as [`Incoming::Close`].
    pub(crate) async fn receive(&self) -> Incoming {
        let Some(message) = self.inbox.lock().await.recv().await else {
            return Incoming::Close(Close::new(Close::PEER_GONE, "the subscriber has disconnected"));
        };
        self.flow.queued_bytes.fetch_sub(message.cost(), Ordering::Relaxed);
        message
    }

    /// Sends a frame after the channel's earlier ones.
    pub(crate) async fn send(&self, frame: &Frame) {
        self.session.send_encoded(frame.encode()).await;
    }

    pub(crate) async fn send_data(&self, data: &[u8]) {
        self.send(&Frame::SubscriptionData { subscription_id: self.id(), data: BASE64.encode(data) }).await;
    }

    /// Waits until the peer has room for a message of this size, and reserves it.
    pub(crate) async fn acquire_credit(&self, payload_bytes: usize) {
        let permits = u32::try_from(cost(payload_bytes)).unwrap_or(u32::MAX);
        self.flow.credit.acquire_many(permits).await.expect("the semaphore is never closed").forget();
    }

    /// Allows the peer to send `bytes` more.
    pub(crate) async fn grant_credit(&self, bytes: usize) {
        let _ = self.session.control.send(Frame::StreamCredit { subscription_id: self.id(), bytes }.encode()).await;
    }

    /// Notifies the peer that the channel has ended.
    pub(crate) async fn close(self, close: Close) {
        let subscription_id = self.id();
        let frame = match self.side() {
            Side::Relay => Frame::SubscriptionCancel { subscription_id, close },
            Side::Subscriber => Frame::SubscriptionClose { subscription_id, close },
        };
        self.send(&frame).await;
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        if let Some(routes) = self.session.routes().as_mut() {
            routes.remove(&self.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_full_queue_closes_only_its_own_channel() {
        let (session, _outbox) = Session::new(Side::Relay);
        let [slow, other] = ["slow", "other"].map(|id| session.open(id.into(), 2 * cost(3)).unwrap());
        for id in ["slow", "slow", "slow", "slow", "other"] {
            session.route(Frame::SubscriptionData { subscription_id: id.into(), data: "AAAA".into() });
        }
        for channel in [&slow, &slow, &other] {
            assert!(matches!(channel.receive().await, Incoming::Binary(data) if data == [0; 3]));
        }
        assert!(matches!(slow.receive().await, Incoming::Close(close) if close.code == Close::POLICY_VIOLATION));

        session.route(Frame::StreamCredit { subscription_id: "other".into(), bytes: usize::MAX });
        assert_eq!(other.flow.credit.available_permits(), 2 * cost(3));
    }
}
