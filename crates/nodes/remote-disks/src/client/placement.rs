//! Decides which connection carries the session of a disk.
//!
//! Each QUIC connection costs pings, so a quiet disk uses the node's pipe connection, which carries the API. A busy disk
//! uses the connection of [`ALPN`], which closes when its last disk has left. A move is an ordinary reconnect: the new
//! session fences the old one, and the client resends all that is not known to be durable.
//!
//! The server can refuse a connection for a long time. A busy disk therefore keeps working within its share of the pipe
//! connection until the other one is open.

use super::Pipeline;
use crate::protocol::{ALPN, Request};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, pending};
use links::{Client, PipeShare, Stream};
use std::collections::VecDeque;
use std::io;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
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
    /// The next session is to begin on the disks' connection.
    Opening,
    Disks,
    Pipe(PipeLane),
}

struct PipeLane {
    share: PipeShare,
    /// The reservations of the requests that have been sent and have no reply, oldest first.
    sent: VecDeque<OwnedSemaphorePermit>,
    /// The reservation of the next request.
    next: Option<OwnedSemaphorePermit>,
    /// Set while that request waits for room.
    reserving: Option<BoxFuture<'static, OwnedSemaphorePermit>>,
    /// The time since which a request has been in flight without any reply.
    waiting_since: Option<Instant>,
    /// Completes when the disks' connection is open.
    dial: Option<BoxFuture<'static, ()>>,
}

impl PipeLane {
    fn new(share: PipeShare) -> Self {
        Self { share, sent: VecDeque::new(), next: None, reserving: None, waiting_since: None, dial: None }
    }

    /// Releases the reservations of the requests that have a reply, and makes that of the next one.
    fn update_reservations(&mut self, pipeline: &mut impl Pipeline) {
        let unsent = pipeline.output().to_server.len();
        let sent = pipeline.in_flight().count().saturating_sub(unsent);
        while self.sent.len() > sent {
            self.sent.pop_front();
        }
        if self.next.is_some() || self.reserving.is_some() {
            return;
        }
        let Some(bytes) = pipeline.in_flight().nth(sent).map(Request::transfer_bytes) else { return };
        self.next = self.share.try_reserve(bytes);
        if self.next.is_none() {
            self.reserving = Some(self.share.reserve(bytes));
        }
    }
}

pub(super) struct Placement {
    /// Without it, the forwarder's caller provides every stream.
    server: Option<Client>,
    lane: Lane,
    busy_until: Instant,
    replies: u32,
    counted_since: Instant,
    /// The time at which the session moves or is checked again, unless something happens before.
    wake_at: Option<Instant>,
    next_dial_at: Instant,
}

impl Placement {
    pub(super) fn new(server: Option<Client>) -> Self {
        let now = Instant::now();
        Self {
            server,
            lane: Lane::Fixed,
            busy_until: now,
            replies: 0,
            counted_since: now,
            wake_at: None,
            next_dial_at: now,
        }
    }

    /// Makes the first session begin on the disks' connection.
    pub(super) fn start_busy(&mut self) {
        self.busy_until = Instant::now() + QUIET_PERIOD;
    }

    /// Returns the stream for the next session, or `None` if that needs the disks' connection.
    pub(super) async fn open_on_pipe(&mut self) -> io::Result<Option<Stream>> {
        let Some(server) = &self.server else { return Ok(None) };
        if Instant::now() < self.busy_until {
            self.lane = Lane::Opening;
            return Ok(None);
        }
        let Some((stream, share)) = server.open_on_pipe(ALPN).await? else { return Ok(None) };
        self.lane = Lane::Pipe(PipeLane::new(share));
        Ok(Some(stream))
    }

    pub(super) fn end_session(&mut self) {
        if matches!(self.lane, Lane::Opening) {
            // The session has not begun, so the next one uses the pipe connection.
            self.busy_until = Instant::now();
            self.next_dial_at = self.busy_until + DIAL_RETRY_INTERVAL;
        }
        self.lane = Lane::Fixed;
        self.wake_at = None;
    }

    /// Returns whether the session may send the next request of `pipeline`.
    pub(super) fn admit(&mut self, pipeline: &mut impl Pipeline) -> bool {
        let now = Instant::now();
        match &mut self.lane {
            Lane::Fixed => true,
            Lane::Opening | Lane::Disks => {
                self.lane = Lane::Disks;
                if exceeds(&*pipeline, BUSY_BYTES) {
                    self.busy_until = now + QUIET_PERIOD;
                }
                let has_nothing_to_resend = pipeline.in_flight().next().is_none() && !pipeline.has_cached_writes();
                self.wake_at = has_nothing_to_resend.then_some(self.busy_until);
                true
            }
            Lane::Pipe(pipe) => {
                pipe.update_reservations(pipeline);
                let is_waiting = pipeline.in_flight().next().is_some();
                pipe.waiting_since = is_waiting.then_some(pipe.waiting_since.unwrap_or(now));
                let stalls_at = pipe.waiting_since.map(|since| since + STALL_TIMEOUT);
                let is_stalled = stalls_at.is_some_and(|stalls_at| now >= stalls_at);
                if is_stalled || pipe.reserving.is_some() || exceeds(&*pipeline, PipeShare::MAX_BYTES) {
                    self.busy_until = now + QUIET_PERIOD;
                }
                if now < self.busy_until {
                    if pipe.dial.is_none() {
                        let start_at = self.next_dial_at;
                        pipe.dial = self.server.clone().map(|server| dial(server, start_at).boxed());
                    }
                    self.wake_at = Some(self.busy_until);
                } else {
                    pipe.dial = None;
                    self.wake_at = stalls_at;
                }
                pipe.next.is_some()
            }
        }
    }

    /// Records that the next request has been sent completely.
    pub(super) fn record_request(&mut self) {
        if let Lane::Pipe(pipe) = &mut self.lane {
            pipe.sent.extend(pipe.next.take());
        }
    }

    pub(super) fn record_reply(&mut self) {
        let now = Instant::now();
        if now - self.counted_since >= COUNTING_PERIOD {
            self.counted_since = now;
            self.replies = 0;
        }
        self.replies += 1;
        if self.replies >= BUSY_REPLIES {
            self.busy_until = now + QUIET_PERIOD;
        }
        if let Lane::Pipe(pipe) = &mut self.lane {
            pipe.waiting_since = None;
        }
    }

    /// Waits until the result of [`Self::admit`] may have changed. Returns whether the session must end, so that the next
    /// one uses the other connection. It is cancel safe.
    pub(super) async fn until_change(&mut self) -> bool {
        let timer = until(self.wake_at);
        let Lane::Pipe(pipe) = &mut self.lane else {
            timer.await;
            return true;
        };
        tokio::select! {
            () = complete(&mut pipe.dial) => {
                self.busy_until = Instant::now() + QUIET_PERIOD;
                true
            }
            permit = complete(&mut pipe.reserving) => {
                pipe.next = Some(permit);
                false
            }
            () = timer => false,
        }
    }
}

/// Stops early, because a busy disk can have thousands of requests in flight.
fn exceeds(pipeline: &impl Pipeline, max_bytes: usize) -> bool {
    let mut bytes = 0;
    pipeline.in_flight().any(|request| {
        bytes += request.transfer_bytes();
        bytes > max_bytes
    })
}

/// Waits for the future in `slot`, and then removes it.
async fn complete<T>(slot: &mut Option<BoxFuture<'static, T>>) -> T {
    let Some(future) = slot.as_mut() else { return pending().await };
    let output = future.await;
    *slot = None;
    output
}

async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => pending().await,
    }
}

/// The connection outlasts the stream that this opens.
async fn dial(server: Client, start_at: Instant) {
    sleep_until(start_at).await;
    while server.open(ALPN).await.is_err() {
        sleep(DIAL_RETRY_INTERVAL).await;
    }
}
