//! The registered subscribers, and the lifetime of each one's connection.

use super::Relay;
use super::respond::{Failure, Socket};
use crate::frame::{self, Close, Frame, KEEPALIVE_PATH};
use crate::session::{Channel, Session, Side};
use crate::websocket;
use atproto::PublicKey;
use ingress_relay_url::subdomain;
use parking_lot::{Mutex, MutexGuard};
use runtime::Shutdown;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};

/// A subscriber's connection. Channel IDs are local to it, so a subscriber cannot answer another's requests.
pub(super) struct Subscriber {
    pub(super) supports_streams: bool,
    session: Arc<Session>,
    calls: Arc<Semaphore>,
    /// Triggered when the same key registers again.
    replaced: Shutdown,
}

impl Subscriber {
    /// Returns `None` if the subscriber has too many calls in flight.
    pub(super) fn begin_call(&self) -> Option<Call> {
        Some(Call { session: self.session.clone(), _slot: self.calls.clone().try_acquire_owned().ok()? })
    }
}

/// A visitor's request or WebSocket. It counts towards the subscriber's limit until it is dropped.
pub(super) struct Call {
    pub(super) session: Arc<Session>,
    _slot: OwnedSemaphorePermit,
}

impl Call {
    pub(super) fn open_channel(&self, queue_bytes: usize) -> Result<Channel, Failure> {
        let channel = self.session.open(atproto::random_token(), queue_bytes);
        channel.ok_or_else(|| Failure::relay("the subscriber has disconnected"))
    }
}

/// The subscribers by subdomain.
#[derive(Default)]
pub(super) struct Subscribers(Mutex<HashMap<String, Arc<Subscriber>>>);

impl Subscribers {
    pub(super) fn get(&self, subdomain: &str) -> Option<Arc<Subscriber>> {
        self.lock().get(subdomain).cloned()
    }

    /// Returns false if the relay is full. A key's new connection replaces its old one, which may be dead unnoticed.
    fn insert(&self, subdomain: &str, subscriber: Arc<Subscriber>, limit: usize) -> bool {
        let mut subscribers = self.lock();
        if subscribers.len() >= limit && !subscribers.contains_key(subdomain) {
            return false;
        }
        if let Some(previous) = subscribers.insert(subdomain.to_owned(), subscriber) {
            previous.replaced.trigger();
        }
        true
    }

    fn remove(&self, subdomain: &str, subscriber: &Arc<Subscriber>) {
        let mut subscribers = self.lock();
        if subscribers.get(subdomain).is_some_and(|current| Arc::ptr_eq(current, subscriber)) {
            subscribers.remove(subdomain);
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, Arc<Subscriber>>> {
        self.0.lock()
    }
}

/// Routes the subdomain of a verified key to `socket` until the connection ends.
pub(super) async fn serve(relay: &Relay, socket: Socket, key: &PublicKey, supports_streams: bool) {
    let (subdomain, limits) = (subdomain(key), &relay.limits);
    let (session, outbox) = Session::new(Side::Relay);
    let ingress_ref = format!("did:web:{subdomain}.{}", relay.url.domain());
    session.send_control(&Frame::Registered { subdomain: subdomain.clone(), ingress_ref, streams: supports_streams });
    let calls = Arc::new(Semaphore::new(limits.requests_per_subscriber.min(Semaphore::MAX_PERMITS)));
    let subscriber =
        Arc::new(Subscriber { supports_streams, session: session.clone(), calls, replaced: Shutdown::new() });
    if !relay.subscribers.insert(&subdomain, subscriber.clone(), limits.subscribers) {
        let close = Close::new(Close::TRY_AGAIN_LATER, "the relay has reached its limit on subscribers");
        return websocket::close(socket, &close).await;
    }
    tracing::info!(%key, "a subscriber has registered with the ingress relay");

    let registered_at = Instant::now();
    let stop = async {
        loop {
            tokio::select! {
                () = relay.shutdown.triggered() => return Close::new(Close::GOING_AWAY, "the relay is shutting down"),
                () = subscriber.replaced.triggered() => {
                    return Close::new(Close::POLICY_VIOLATION, "another client has registered the same key");
                }
                // Any frame from the subscriber shows that it is alive, so the response needs no channel.
                () = sleep(limits.keepalive_interval) => session.send_control(&keepalive_request()),
            }
            if registered_at.elapsed() >= limits.claim_timeout && !relay.serves(&subdomain) {
                let reason =
                    "this relay serves only VMs that its gateway has rented, and bidders with a valid --join token";
                return Close::new(Close::POLICY_VIOLATION, reason);
            }
        }
    };
    let reason = session.run(socket, outbox, limits.silence_timeout, stop, drop).await;
    relay.subscribers.remove(&subdomain, &subscriber);
    tracing::info!(%key, %reason, "a subscriber has left the ingress relay");
}

fn keepalive_request() -> Frame {
    let (request_id, method, path) = (atproto::random_token(), "GET".into(), KEEPALIVE_PATH.into());
    Frame::Request(frame::Request { request_id, method, path, ..Default::default() })
}
