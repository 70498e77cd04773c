//! The states that the current server and its predecessors have had. A state's index is its *position*.
//!
//! The writes of a drill copy and of a replaced host are not in it. Times are by the test's clock, which no step sets.

use super::state::{Data, State};
use jiff::{SignedDuration, Timestamp};

/// A volume is read after the objects. The manual allows a moment 3 s for that, and a busy host needs more.
const MAX_VOLUME_LEAD: SignedDuration = SignedDuration::from_secs(10);

struct Entry {
    state: State,
    acknowledged_at: Timestamp,
    /// A creation, a deletion and a restore each start an epoch. No backup may mix the states of two.
    epoch: u32,
}

pub(super) struct History {
    entries: Vec<Entry>,
}

impl History {
    pub(super) fn new(now: Timestamp) -> Self {
        Self { entries: vec![Entry { state: None, acknowledged_at: now, epoch: 0 }] }
    }

    pub(super) fn last_position(&self) -> usize {
        self.entries.len() - 1
    }

    pub(super) fn current(&self) -> &State {
        &self.entries[self.last_position()].state
    }

    pub(super) fn add_write(&mut self, data: Data, now: Timestamp) {
        let epoch = self.entries[self.last_position()].epoch;
        self.entries.push(Entry { state: Some(data), acknowledged_at: now, epoch });
    }

    pub(super) fn start_epoch(&mut self, state: State, now: Timestamp) {
        let epoch = self.entries[self.last_position()].epoch + 1;
        self.entries.push(Entry { state, acknowledged_at: now, epoch });
    }

    /// Returns the position of the last state that was acknowledged by `time`.
    pub(super) fn position_at(&self, time: Timestamp) -> usize {
        self.entries.iter().rposition(|entry| entry.acknowledged_at <= time).unwrap_or(0)
    }

    /// Returns the last position up to which `restored` has all writes, or `None` if that state has never existed. Its
    /// volume may be older than its object only if the restore has reported a delay.
    pub(super) fn position_of(&self, restored: &State, is_delayed: bool) -> Option<usize> {
        let Some(restored) = restored else { return self.entries.iter().rposition(|entry| entry.state.is_none()) };
        let volume_positions = self.positions(|data| data.volume == restored.volume);
        let mut last: Option<usize> = None;
        for object in self.positions(|data| data.object == restored.object) {
            for &volume in &volume_positions {
                if self.may_combine(object, volume, is_delayed) {
                    last = last.max(Some(object.min(volume)));
                }
            }
        }
        last
    }

    fn positions(&self, matches: impl Fn(&Data) -> bool) -> Vec<usize> {
        (0..self.entries.len())
            .filter(|position| self.entries[*position].state.as_ref().is_some_and(&matches))
            .collect()
    }

    /// Whether a restore may have the object of one position and the volume of another.
    fn may_combine(&self, object: usize, volume: usize, is_delayed: bool) -> bool {
        if self.entries[object].epoch != self.entries[volume].epoch {
            return false;
        }
        if volume <= object {
            return volume == object || is_delayed;
        }
        let object_replaced_at = self.entries[object + 1].acknowledged_at;
        self.entries[volume].acknowledged_at.duration_since(object_replaced_at) <= MAX_VOLUME_LEAD
    }
}

#[test]
fn a_restored_state_has_a_position_only_if_it_has_existed() {
    let time = |second: i64| Timestamp::from_second(second).unwrap();
    let data = |object: u64, rows: &[u64]| Data { object, volume: rows.iter().copied().collect() };
    let mut history = History::new(time(0));
    history.start_epoch(Some(data(1, &[1])), time(10));
    history.add_write(data(2, &[1, 2]), time(20));
    history.add_write(data(3, &[1, 2, 3]), time(40));
    // A restore in place returns to the second write.
    history.start_epoch(Some(data(2, &[1, 2])), time(50));
    history.add_write(data(4, &[1, 2, 4]), time(60));
    for (restored, is_delayed, expected) in [
        (None, false, Some(0)),
        (Some(data(2, &[1, 2])), false, Some(4)),
        (Some(data(1, &[1, 2])), false, Some(1)),
        (Some(data(1, &[1, 2, 3])), false, None),
        (Some(data(3, &[1])), false, None),
        (Some(data(3, &[1])), true, Some(1)),
        (Some(data(4, &[1, 2, 3])), true, None),
        (Some(data(5, &[1, 2, 4])), true, None),
    ] {
        assert_eq!(history.position_of(&restored, is_delayed), expected, "{restored:?}");
    }
    assert_eq!([9, 20, 99].map(|second| history.position_at(time(second))), [0, 2, 5]);
}
