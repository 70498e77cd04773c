//! Decides which connection carries the session of a disk.
//!
//! Each QUIC connection costs pings, so a quiet disk uses the node's pipe connection, which carries the API. A busy disk
//! uses the connection of [`ALPN`], which closes when its last disk has left. A move is an ordinary reconnect: the new
//! session fences the old one, and the client resends all that is not known to be durable.

use super::Pipeline;
use crate::protocol::{ALPN, Request};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, pending};
use links::{Client, PipeShare, Stream};
use std::io;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// A disk returns to the pipe connection when it has not been busy for this time.
const QUIET_PERIOD: Duration = Duration::from_secs(30);
/// A disk is busy while its requests in flight and their replies are larger than this.
const BUSY_BYTES: usize = 64 << 10;
/// It is also busy if it receives this many times within [`COUNTING_PERIOD`].
const BUSY_REPLIES: u32 = 100;
const COUNTING_PERIOD: Duration = Duration::from_secs(10);
/// A disk leaves the pipe connection after this time without a reply, because other streams may have used up its window.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
const DIAL_RETRY_INTERVAL: Duration = Duration::from_secs(10);

enum Lane {
    /// The session cannot move.
    Fixed,
    Disks,
    Pipe(PipeLane),
}

struct PipeLane {
    share: PipeShare,
    /// The time since which a request has been in flight without any reply.
    waiting_since: Option<Instant>,
    /// Completes when the disks' connection is open. A busy disk stays until then, if its requests fit its share.
    dial: Option<BoxFuture<'static, ()>>,
}

pub(super) struct Placement {
    /// Without it, the forwarder's caller provides every stream.
    server: Option<Client>,
    lane: Lane,
    busy_until: Instant,
    replies: u32,
    counted_since: Instant,
    /// The time at which the session moves, unless something happens before.
    move_at: Option<Instant>,
}

impl Placement {
    pub(super) fn new(server: Option<Client>) -> Self {
        let now = Instant::now();
        Self { server, lane: Lane::Fixed, busy_until: now, replies: 0, counted_since: now, move_at: None }
    }

    /// Returns the stream for the next session, or `None` if that needs the disks' connection.
    pub(super) async fn open_on_pipe(&mut self) -> io::Result<Option<Stream>> {
        let Some(server) = &self.server else { return Ok(None) };
        if Instant::now() < self.busy_until {
            self.lane = Lane::Disks;
            return Ok(None);
        }
        // A server of an earlier release serves disks only on their own connection.
        let Some((stream, share)) = server.open_on_pipe(ALPN).await? else { return Ok(None) };
        self.lane = Lane::Pipe(PipeLane { share, waiting_since: None, dial: None });
        Ok(Some(stream))
    }

    pub(super) fn end_session(&mut self) {
        self.lane = Lane::Fixed;
        self.move_at = None;
    }

    /// Returns whether the session may send the requests of `pipeline`. Otherwise it must move first.
    pub(super) fn admit(&mut self, pipeline: &impl Pipeline) -> bool {
        let now = Instant::now();
        match &mut self.lane {
            Lane::Fixed => {}
            Lane::Disks => {
                if exceeds_busy_bytes(pipeline) {
                    self.busy_until = now + QUIET_PERIOD;
                }
                let has_nothing_to_resend = pipeline.in_flight().next().is_none() && !pipeline.has_cached_writes();
                self.move_at = has_nothing_to_resend.then_some(self.busy_until);
            }
            Lane::Pipe(pipe) => {
                let bytes: usize = pipeline.in_flight().map(Request::transfer_bytes).sum();
                if !pipe.share.try_resize(bytes) {
                    self.busy_until = now + QUIET_PERIOD;
                    return false;
                }
                pipe.waiting_since = if bytes == 0 { None } else { pipe.waiting_since.or(Some(now)) };
                self.move_at = pipe.waiting_since.map(|since| since + STALL_TIMEOUT);
            }
        }
        true
    }

    pub(super) fn record_reply(&mut self) {
        let now = Instant::now();
        if now - self.counted_since >= COUNTING_PERIOD {
            self.counted_since = now;
            self.replies = 0;
        }
        self.replies += 1;
        let is_busy = self.replies >= BUSY_REPLIES;
        match &mut self.lane {
            Lane::Disks if is_busy => self.busy_until = now + QUIET_PERIOD,
            Lane::Fixed | Lane::Disks => {}
            Lane::Pipe(pipe) => {
                pipe.waiting_since = None;
                if is_busy && pipe.dial.is_none() {
                    pipe.dial = self.server.clone().map(|server| dial(server).boxed());
                }
            }
        }
    }

    /// Completes when the session must end, so that the next one uses the other connection. It is cancel safe.
    pub(super) async fn until_move(&mut self) {
        let timer = until(self.move_at);
        let Lane::Pipe(pipe) = &mut self.lane else { return timer.await };
        match &mut pipe.dial {
            Some(dial) => {
                tokio::select! {
                    () = dial => {}
                    () = timer => {}
                }
            }
            None => timer.await,
        }
        self.busy_until = Instant::now() + QUIET_PERIOD;
    }
}

/// Stops early, because a busy disk can have thousands of requests in flight.
fn exceeds_busy_bytes(pipeline: &impl Pipeline) -> bool {
    let mut bytes = 0;
    pipeline.in_flight().any(|request| {
        bytes += request.transfer_bytes();
        bytes > BUSY_BYTES
    })
}

async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => pending().await,
    }
}

/// The connection outlasts the stream that this opens.
async fn dial(server: Client) {
    while server.open(ALPN).await.is_err() {
        sleep(DIAL_RETRY_INTERVAL).await;
    }
}
