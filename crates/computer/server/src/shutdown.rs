//! Stops the control plane, or hands it over to the next process, without failing a request.
//!
//! | Signal | Effect |
//! | --- | --- |
//! | SIGINT, or a second signal | The tasks stop immediately |
//! | SIGTERM | The server [drains](transport::drain), saves a last moment, and then its tasks stop |
//! | SIGUSR2 | Like SIGTERM, without the moment. The process then unlocks the state directory for its successor, and finishes its streams |

mod resources;
mod signals;

pub(crate) use self::resources::Resources;
pub(crate) use self::signals::{Request, Requests, forward_signals};

use crate::link_endpoint::LinkHandover;
use crate::replication::Replication;
use apiserver::streams::TunnelHub;
use runtime::Shutdown;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::mpsc::Receiver;
use tokio::time::timeout;
use transfers::backups::LastMomentSaver;
use transport::drain::Drain;

/// The maximum time for which the open streams delay a shutdown. The server serves normally meanwhile. With the other
/// timeouts, it must stay below the 30 s after which the service managers send SIGKILL.
const MAX_STREAM_DELAY: Duration = Duration::from_secs(10);
/// An HTTP/1.1 connection that has had no request for this long counts as idle.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long requests may take once the server accepts no connections. New clients wait meanwhile.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the continuous backup may take to save the last writes.
const LAST_MOMENT_TIMEOUT: Duration = Duration::from_secs(4);
/// How long the last responses may take to reach their sockets before the process exits.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(200);

/// Responds to the requests to stop.
pub(crate) struct Lifecycle {
    pub(crate) drain: Drain,
    /// Stops the server's tasks.
    pub(crate) shutdown: Shutdown,
    drain_timeout: Duration,
    /// Set once the server is ready. Until then, every signal stops it immediately.
    serving: OnceLock<Serving>,
    /// Triggered by a second signal.
    interrupted: Shutdown,
}

struct Serving {
    tunnels: Arc<TunnelHub>,
    link_handover: Arc<LinkHandover>,
    replication: Option<Replication>,
    last_moment: LastMomentSaver,
}

impl Lifecycle {
    /// `drain_timeout` is the time that streams get after a handover.
    pub(crate) fn start(drain_timeout: Duration) -> (Arc<Self>, Requests) {
        let (requests, receiver) = Requests::channel();
        let lifecycle = Arc::new(Self {
            drain: Drain::default(),
            shutdown: Shutdown::new(),
            drain_timeout,
            serving: OnceLock::new(),
            interrupted: Shutdown::new(),
        });
        runtime::spawn(lifecycle.clone().handle(receiver));
        (lifecycle, requests)
    }

    /// Makes later signals drain the server.
    pub(crate) fn set_serving(
        &self,
        tunnels: Arc<TunnelHub>,
        link_handover: Arc<LinkHandover>,
        replication: Option<Replication>,
        last_moment: LastMomentSaver,
    ) {
        self.serving.get_or_init(|| Serving { tunnels, link_handover, replication, last_moment });
    }

    async fn handle(self: Arc<Self>, mut requests: Receiver<Request>) {
        let request = requests.recv().await.unwrap_or(Request::Interrupt);
        tracing::info!(signal = request.signal_name(), "shutting down");
        let stop = async {
            if let (Some(serving), Request::Drain | Request::HandOver) = (self.serving.get(), request) {
                let draining = self.shutdown.unless_triggered(self.drain_servers(serving, request));
                self.interrupted.unless_triggered(draining).await;
            }
            self.shutdown.trigger();
        };
        let interrupt = async {
            while requests.recv().await == Some(Request::HandOver) {}
            self.interrupted.trigger();
        };
        tokio::join!(stop, interrupt);
    }

    async fn drain_servers(&self, serving: &Serving, request: Request) {
        let (drain, has_successor) = (&self.drain, request == Request::HandOver);
        // A successor inherits the shards and the clients. Without one, the other replicas take them.
        let departing_replica = serving.replication.as_ref().filter(|_| !has_successor);
        if departing_replica.is_some() {
            drain.withdraw();
        }
        let _ = timeout(self.drain_timeout.min(MAX_STREAM_DELAY), drain.begin()).await;
        if let Some(replication) = departing_replica {
            replication.drain_before_exit().await;
        }
        if has_successor {
            serving.link_handover.migrate().await;
        }
        let _ = timeout(KEEP_ALIVE_TIMEOUT, drain.disable_keep_alive()).await;

        tracing::info!("no longer accepting connections");
        let finish_requests = async {
            drain.close().await;
            if !(has_successor && serving.tunnels.can_keep_all_streams()) {
                drain.finish_exchanges().await;
            }
        };
        if timeout(REQUEST_TIMEOUT, finish_requests).await.is_err() {
            tracing::warn!("some requests have not finished within {REQUEST_TIMEOUT:?}");
        }
        if has_successor {
            drain.hand_over();
            // A remote node that misses this request would not notice the exit of the process for several seconds.
            let responses = serving.tunnels.begin_handover();
            let hold = drain.stream();
            runtime::spawn(async move {
                let _ = timeout(MAX_STREAM_DELAY, responses).await;
                drop(hold);
            });
        } else {
            let _ = timeout(FLUSH_TIMEOUT, drain.finish()).await;
            serving.last_moment.save(LAST_MOMENT_TIMEOUT).await;
        }
        serving.link_handover.disconnect_nodes().await;
    }

    /// Lets the successor start, and waits for the open streams. The server's tasks must have stopped.
    pub(crate) async fn finish_handover(&self, mut resources: Resources) {
        let time_left = match resources.hand_over().await {
            Ok(()) => {
                tracing::info!("handed over; open streams have {:?} to end", self.drain_timeout);
                self.drain_timeout.max(FLUSH_TIMEOUT)
            }
            Err(error) => {
                tracing::warn!(error = format!("{error:#}"), "the next process can start only after this one exits");
                let _ = timeout(REQUEST_TIMEOUT, self.drain.finish_exchanges()).await;
                FLUSH_TIMEOUT
            }
        };
        let finished = timeout(time_left, self.interrupted.unless_triggered(self.drain.finish())).await;
        if finished.is_err() {
            tracing::info!("closing the streams that are still open after {time_left:?}");
        }
        if let Some(serving) = self.serving.get() {
            serving.link_handover.close().await;
        }
    }
}
