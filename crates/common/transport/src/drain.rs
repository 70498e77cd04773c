//! Stops the servers of a process without failing a request.
//!
//! The servers share one [`Drain`], and register their work in it. The program advances it through these stages:
//!
//! | Method | Effect on the servers | Waits for |
//! | --- | --- | --- |
//! | [`Drain::begin`] | None | The work that was already open |
//! | [`Drain::disable_keep_alive`] | HTTP/1.1 responses have `Connection: close` | The HTTP/1.1 connections that a client may reuse |
//! | [`Drain::close`] | No connection is accepted. HTTP/2 connections get GOAWAY, and idle ones are closed | The requests |
//! | [`Drain::hand_over`] | Requests are refused. Exchanges and streams outlive the servers' tasks | Nothing |
//!
//! The caller limits each wait. Clients pause only from `close` until the next process accepts their connections.

#[cfg(feature = "http1")]
mod http;
#[cfg(all(test, feature = "http1"))]
mod tests;

#[cfg(feature = "http1")]
pub use http::{Connection, HeldBody};

use runtime::Shutdown;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// How long a server may take to register a connection that it has accepted.
pub const REGISTRATION_DELAY: Duration = Duration::from_millis(25);
/// How long [`Drain::complete`] waits for a further request on an idle HTTP/1.1 connection.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long [`Drain::complete`] waits for the open work.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    #[default]
    Serving,
    Begun,
    NoKeepAlive,
    Closed,
    HandedOver,
}

/// The stage of a process's shutdown, and its open work. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Drain(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    stage: watch::Sender<Stage>,
    withdrawals: AtomicUsize,
    /// The work that started before the drain.
    early_work: TaskTracker,
    /// The HTTP/1.1 connections whose last response allowed another request.
    reusable_connections: TaskTracker,
    /// The requests, and the connections on which one may still arrive.
    requests: TaskTracker,
    /// The exchanges that started during the drain.
    late_exchanges: TaskTracker,
    /// All connections, exchanges and streams.
    open: TaskTracker,
}

/// Registers work in a [`Drain`] until it is dropped.
#[derive(Debug)]
pub struct Hold {
    _tokens: [Option<TaskTrackerToken>; 2],
}

impl Drain {
    /// Registers a *request*: work that needs the state of this process, such as its store.
    pub fn request(&self) -> Hold {
        Hold { _tokens: [Some(self.0.requests.token()), self.early_token()] }
    }

    /// Registers an *exchange*: a proxied request or connection. It needs only its sockets, and usually ends soon.
    pub fn exchange(&self) -> Hold {
        let token = self.early_token().unwrap_or_else(|| self.0.late_exchanges.token());
        Hold { _tokens: [Some(self.0.open.token()), Some(token)] }
    }

    /// Registers a *stream*, such as a WebSocket. It needs only its sockets, and lasts as long as its client wants.
    pub fn stream(&self) -> Hold {
        Hold { _tokens: [Some(self.0.open.token()), self.early_token()] }
    }

    fn early_token(&self) -> Option<TaskTrackerToken> {
        (!self.has_reached(Stage::Begun)).then(|| self.0.early_work.token())
    }

    /// Makes the readiness checks fail, so that a load balancer chooses other servers. It changes nothing else.
    pub fn withdraw(&self) {
        self.0.withdrawals.fetch_add(1, Ordering::Relaxed);
    }

    /// Undoes one call of [`Self::withdraw`].
    pub fn restore(&self) {
        self.0.withdrawals.fetch_sub(1, Ordering::Relaxed);
    }

    /// Whether the readiness checks must fail.
    pub fn is_withdrawn(&self) -> bool {
        self.0.withdrawals.load(Ordering::Relaxed) > 0
    }

    /// Waits for the work that is open now.
    pub async fn begin(&self) {
        self.advance(Stage::Begun);
        wait_until_empty(&self.0.early_work).await;
    }

    /// Waits until no client may send another request on an HTTP/1.1 connection. A server cannot close such a
    /// connection safely, because a request may be on its way.
    pub async fn disable_keep_alive(&self) {
        self.advance(Stage::NoKeepAlive);
        wait_until_empty(&self.0.reusable_connections).await;
    }

    /// Stops accepting connections, and waits for the requests.
    pub async fn close(&self) {
        self.advance(Stage::Closed);
        tokio::time::sleep(REGISTRATION_DELAY).await;
        wait_until_empty(&self.0.requests).await;
    }

    /// Waits for the exchanges that [`begin`](Self::begin) has not waited for.
    pub async fn finish_exchanges(&self) {
        wait_until_empty(&self.0.late_exchanges).await;
    }

    /// Cancels the remaining requests, and lets exchanges and streams continue when the servers' tasks stop.
    pub fn hand_over(&self) {
        self.advance(Stage::HandedOver);
    }

    /// Waits until no connection, exchange or stream is open.
    pub async fn finish(&self) {
        wait_until_empty(&self.0.open).await;
    }

    /// Drains a server that has no successor and no stages of its own, within six seconds.
    pub async fn complete(&self) {
        let _ = tokio::time::timeout(KEEP_ALIVE_TIMEOUT, self.disable_keep_alive()).await;
        let close = async {
            self.close().await;
            self.finish().await;
        };
        let _ = tokio::time::timeout(COMPLETION_TIMEOUT, close).await;
    }

    /// Whether the servers have stopped accepting connections.
    pub fn is_closed(&self) -> bool {
        self.has_reached(Stage::Closed)
    }

    /// Completes when the servers stop accepting connections. Cancel safe.
    pub async fn closed(&self) {
        self.reached(Stage::Closed).await;
    }

    /// Whether the state of this process belongs to its successor.
    pub fn is_handed_over(&self) -> bool {
        self.has_reached(Stage::HandedOver)
    }

    /// Runs a request, or returns `None` if the process hands over first.
    pub async fn unless_handed_over<T>(&self, request: impl Future<Output = T>) -> Option<T> {
        if self.is_handed_over() {
            return None;
        }
        tokio::select! {
            biased;
            output = request => Some(output),
            () = self.reached(Stage::HandedOver) => None,
        }
    }

    /// Like [`Shutdown::unless_triggered`], except that `work` continues after a handover.
    pub async fn unless_stopped<T>(&self, shutdown: &Shutdown, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            output = work => Some(output),
            () = self.stopped(shutdown) => None,
        }
    }

    /// Completes when `shutdown` is triggered, unless the process has handed over.
    pub async fn stopped(&self, shutdown: &Shutdown) {
        shutdown.triggered().await;
        if self.is_handed_over() {
            std::future::pending::<()>().await;
        }
    }

    fn advance(&self, next: Stage) {
        self.0.stage.send_modify(|stage| *stage = next.max(*stage));
    }

    fn has_reached(&self, stage: Stage) -> bool {
        *self.0.stage.borrow() >= stage
    }

    async fn reached(&self, wanted: Stage) {
        // This cannot fail, because `self` holds the sender.
        let _ = self.0.stage.subscribe().wait_for(|stage| *stage >= wanted).await;
    }
}

async fn wait_until_empty(tracker: &TaskTracker) {
    // A closed tracker still issues tokens. Only a closed one completes `wait`.
    tracker.close();
    tracker.wait().await;
}
