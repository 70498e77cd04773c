//! Decides when an idle store compacts a large history. It holds the values of deleted keys, which would otherwise take
//! their disk space until later writes displace them.

use super::Options;
use super::schema::State;
use crate::Revision;
use std::time::Duration;
use tokio::time::Instant;

/// The next step of an idle store.
pub(super) enum Step {
    None,
    Wait(Duration),
    Compact(Revision),
}

/// The revision at which the history was found to be large, and the time of that.
#[derive(Default)]
pub(super) struct HistoryExpiry(Option<(Revision, Instant)>);

impl HistoryExpiry {
    pub(super) fn next_step(&mut self, state: State, options: &Options, now: Instant) -> Step {
        if state.history_bytes <= options.idle_history_bytes {
            self.0 = None;
            return Step::None;
        }
        let (revision, found_at) = *self.0.get_or_insert((Revision(state.revision), now));
        let remaining = options.history_age.saturating_sub(now.duration_since(found_at));
        if !remaining.is_zero() {
            return Step::Wait(remaining);
        }
        self.0 = None;
        Step::Compact(revision)
    }
}
