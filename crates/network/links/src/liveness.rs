//! Decides from a connection's frame counters whether its peer still responds.

use std::time::Duration;

use iroh::endpoint::{Connection, PathId};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Replaces [`SAMPLE_INTERVAL`] while a peer responds and is sent little more than pings.
const QUIET_SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// The frames that a quiet connection sends between two samples.
const MAX_QUIET_FRAMES: u64 = 4;
/// A peer gets at least two seconds to acknowledge a frame.
const MAX_UNANSWERED_SAMPLES: u32 = 3;
/// The same, after the longest interval between pings.
const MAX_SILENCE: Duration = Duration::from_secs(8);

/// How often the dialing side pings a quiet connection. Pings are most of the cost of an idle link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PingRate {
    High,
    /// For a connection whose peer a follower observes.
    Low,
}

impl PingRate {
    pub(crate) fn ping_interval(self) -> Duration {
        match self {
            Self::High => Duration::from_secs(2),
            // iroh allows no longer interval.
            Self::Low => Duration::from_secs(5),
        }
    }

    /// The interval between the dials that check whether the peer of a silent connection has restarted.
    pub(crate) fn probe_interval(self) -> Duration {
        match self {
            Self::High => Duration::from_secs(2),
            // A failed peer's clients are about to be redirected, and an overloaded peer needs no further handshakes.
            Self::Low => Duration::from_secs(15),
        }
    }

    /// The time limit for one of these dials.
    pub(crate) fn probe_timeout(self) -> Duration {
        match self {
            // QUIC doubles the pause between the packets of a dial, so a long one finds a restarted peer late.
            Self::High => Duration::from_secs(3),
            Self::Low => Duration::from_secs(10),
        }
    }

    /// A healthy connection receives a packet in each such interval.
    pub(crate) fn check_interval(self) -> Duration {
        self.ping_interval() * 5 / 4
    }
}

/// The counters of a connection at one moment.
#[derive(Clone, Copy)]
pub(crate) struct FrameCounts {
    /// The network path that carries the data. Any other gets pings too, but may be down without harm.
    path: Option<PathId>,
    /// The frames on that path that the peer must acknowledge. QUIC sends probes until it does.
    sent: u64,
    /// The received acknowledgements.
    acks: u64,
    /// The received data and pings. Only the process that has the keys of the connection can send these.
    received: u64,
}

impl FrameCounts {
    pub(crate) fn of(connection: &Connection) -> Self {
        let paths = connection.paths();
        let path = paths.iter().find(|path| path.is_selected());
        let sent = path.as_ref().map(|path| path.stats().frame_tx).unwrap_or_default();
        let received = connection.stats().frame_rx;
        Self {
            path: path.map(|path| path.id()),
            sent: sent.stream + sent.datagram + sent.ping + sent.immediate_ack,
            acks: received.acks + received.path_acks,
            received: received.stream + received.ping + received.datagram,
        }
    }

    fn is_silent_since(self, last: Self) -> bool {
        self.acks == last.acks && self.received == last.received
    }
}

/// Returns the number of acknowledgements that a peer has sent on `connections`.
pub(crate) fn total_acks(connections: &[FrameCounts]) -> u64 {
    connections.iter().map(|counts| counts.acks).sum()
}

/// Completes when the peer has sent nothing for `period`. A stall of this process counts as one sample.
pub(crate) async fn until_silent(connection: &Connection, period: Duration) {
    let mut silent_samples = 0;
    let mut last = FrameCounts::of(connection);
    while QUIET_SAMPLE_INTERVAL * silent_samples < period {
        tokio::time::sleep(QUIET_SAMPLE_INTERVAL).await;
        let now = FrameCounts::of(connection);
        silent_samples = if now.is_silent_since(last) { silent_samples + 1 } else { 0 };
        last = now;
    }
}

/// The sums of the counters of all connections to a peer.
#[derive(Clone, Copy, Default)]
struct Totals {
    sent: u64,
    received: u64,
}

impl Totals {
    fn of(connections: &[FrameCounts]) -> Self {
        Self {
            sent: connections.iter().map(|counts| counts.sent).sum(),
            received: connections.iter().map(|counts| counts.acks + counts.received).sum(),
        }
    }
}

/// Counts the samples since a peer's last frame.
#[derive(Default)]
struct Silence {
    last: Totals,
    /// The sum of their intervals.
    duration: Duration,
    /// The samples since this side first sent a frame that needs an acknowledgement.
    unanswered_samples: u32,
    is_busy: bool,
}

impl Silence {
    /// The time until the next sample.
    fn interval(&self) -> Duration {
        if self.is_busy || self.unanswered_samples > 0 { SAMPLE_INTERVAL } else { QUIET_SAMPLE_INTERVAL }
    }

    fn record(&mut self, now: Totals) {
        let is_busy = now.sent.saturating_sub(self.last.sent) > MAX_QUIET_FRAMES;
        if now.received == self.last.received {
            self.duration += self.interval();
            if self.unanswered_samples > 0 || now.sent != self.last.sent {
                self.unanswered_samples += 1;
            }
        } else {
            *self = Self::default();
        }
        self.last = now;
        self.is_busy = is_busy;
    }

    fn is_too_long(&self) -> bool {
        self.unanswered_samples >= MAX_UNANSWERED_SAMPLES || self.duration >= MAX_SILENCE
    }
}

/// Completes when a peer responds on none of the connections that `sample` returns. Any data serves as a ping, so this is
/// sooner while the connections are in use. A stall of this process counts as one sample.
pub(crate) async fn until_unanswered(sample: impl Fn() -> Vec<FrameCounts>) {
    let mut silence = Silence { last: Totals::of(&sample()), ..Silence::default() };
    while !silence.is_too_long() {
        tokio::time::sleep(silence.interval()).await;
        silence.record(Totals::of(&sample()));
    }
}

/// Whether the peer has been silent since `last`, or has acknowledged nothing of what was sent between `before_last`
/// and `last`. At least one check interval has passed since `last`.
///
/// Data alone does not show that the peer responds. When another process takes over its key, the relay delivers
/// nothing more to the old process, but still forwards its data and pings.
pub(crate) fn is_unresponsive(before_last: FrameCounts, last: FrameCounts, now: FrameCounts) -> bool {
    let is_silent = now.is_silent_since(last);
    let has_same_path = before_last.path == last.path && last.path == now.path;
    let is_ack_overdue = has_same_path && last.sent > before_last.sent && now.acks == before_last.acks;
    is_silent || is_ack_overdue
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_must_send_frames_and_acknowledge_ours() {
        for (case, samples, expected) in [
            ("silent", [(0, 0, 0), (1, 1, 1), (2, 1, 1)], true),
            ("sends, but receives nothing", [(0, 0, 0), (1, 0, 1), (2, 0, 2)], true),
            ("only acknowledges", [(0, 0, 0), (1, 1, 0), (2, 2, 0)], false),
            ("has nothing to acknowledge", [(0, 0, 0), (0, 0, 1), (0, 0, 2)], false),
            ("has had no time to acknowledge", [(0, 0, 0), (0, 0, 1), (1, 0, 2)], false),
            ("has acknowledged earlier", [(0, 0, 0), (1, 1, 1), (1, 1, 2)], false),
        ] {
            let [before_last, last, now] =
                samples.map(|(sent, acks, received)| FrameCounts { path: Some(PathId::ZERO), sent, acks, received });
            assert_eq!(is_unresponsive(before_last, last, now), expected, "{case}");
        }
    }

    #[test]
    fn the_failure_of_a_peer_is_noticed_sooner_while_data_is_sent() {
        // The counters at the end of each second.
        for (case, sent, received, expected_seconds) in [
            ("busy", [9, 18, 27, 36, 45, 54, 63, 72], [1; 8], Some(5)),
            ("sends after a quiet time", [1, 2, 3, 4, 5, 6, 7, 8], [0; 8], Some(4)),
            ("idle until a ping", [0, 0, 0, 0, 1, 1, 1, 1], [0; 8], Some(8)),
            ("without a path", [0; 8], [0; 8], Some(8)),
            ("answers late", [0, 0, 0, 0, 1, 1, 1, 1], [0, 0, 0, 0, 0, 0, 1, 1], None),
        ] {
            let mut silence = Silence::default();
            let mut seconds = 0;
            while !silence.is_too_long() {
                seconds += usize::try_from(silence.interval().as_secs()).unwrap();
                if seconds > sent.len() {
                    break;
                }
                silence.record(Totals { sent: sent[seconds - 1], received: received[seconds - 1] });
            }
            assert_eq!(silence.is_too_long().then_some(seconds), expected_seconds, "{case}");
        }
    }

    #[test]
    fn pings_alone_are_sampled_at_the_longer_interval() {
        let mut silence = Silence::default();
        for pings in [0, 1, 1, 2] {
            silence.record(Totals { sent: pings, received: pings });
            assert_eq!(silence.interval(), QUIET_SAMPLE_INTERVAL);
        }
    }

    #[test]
    fn the_counters_of_two_paths_are_not_compared() {
        let before_last = FrameCounts { path: Some(PathId::ZERO), sent: 1, acks: 0, received: 0 };
        let last = FrameCounts { path: Some(PathId::MAX), sent: 9, ..before_last };
        assert!(!is_unresponsive(before_last, last, FrameCounts { received: 1, ..last }));
    }
}
