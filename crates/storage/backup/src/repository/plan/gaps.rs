//! Finds the periods in which a server may have had changes, but of which no moment can be restored.

use crate::repository::timeline::Moment;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A period whose states cannot be restored. A restore to such a time fails, or gives the state of `from`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Gap {
    /// The time of the last state before it.
    pub from: Timestamp,
    /// The time of the first state after it.
    pub to: Timestamp,
    /// The logical cluster, if it affects only the volumes of that one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
}

impl Gap {
    /// A late upload is a gap if it is at least this late.
    pub const MIN_DELAY: SignedDuration = SignedDuration::from_secs(60);
}

/// A moment that can be restored, and the Unix time of its upload by the clock of the storage.
pub(super) type Stored<'a> = (&'a Moment, i64);

/// `moments` has the oldest first. A server without changes adds no moment, so time alone does not make a gap.
pub(super) fn find(moments: &[Stored<'_>]) -> Vec<Gap> {
    let ids: BTreeSet<&str> = moments.iter().map(|(moment, _)| moment.id.as_str()).collect();
    // The fastest upload shows by how much the two clocks differ.
    let offsets = moments.iter().map(|(moment, written_at)| written_at - moment.time.as_second());
    let clock_offset = offsets.min().unwrap_or_default();
    let min_delay = Gap::MIN_DELAY.as_secs();
    let mut gaps = Vec::new();
    for ((moment, written_at), (next, _)) in moments.iter().zip(moments.iter().skip(1)) {
        let is_continued = ids.contains(next.previous.as_str());
        let uploaded_at = written_at - clock_offset;
        let is_late = uploaded_at - moment.time.as_second() >= min_delay;
        // The next moment waits for this upload. If it has not, the object's time is that of a later copy.
        let was_awaited = uploaded_at - next.time.as_second() < min_delay;
        if !is_continued {
            gaps.push(Gap { from: moment.time, to: next.time, cluster: None });
        } else if is_late && was_awaited {
            let to = Timestamp::from_second(uploaded_at).map_or(next.time, |time| time.min(next.time));
            gaps.push(Gap { from: moment.time, to, cluster: None });
        }
    }
    gaps
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::repository::timeline::tests::moments;

    #[test]
    fn a_late_upload_a_lost_moment_and_a_new_timeline_are_gaps_but_idleness_is_not() {
        // The moment 1300 is lost, and 1400 is a checkpoint.
        let mut all = moments('a', &[(10, 5), (1000, 10), (1240, 1000), (1400, 1300)]);
        all.extend(moments('b', &[(1500, 1450)]));
        let gaps = |upload_times: [i64; 5]| {
            let stored: Vec<Stored<'_>> = all.values().zip(upload_times).collect();
            Vec::from_iter(find(&stored).iter().map(|gap| (gap.from.as_second(), gap.to.as_second())))
        };
        let breaks = [(1240, 1400), (1400, 1500)];
        assert_eq!(gaps([11, 1001, 1241, 1401, 1501]), breaks);
        assert_eq!(gaps([11, 1236, 1241, 1401, 1501]), [(1000, 1235), breaks[0], breaks[1]]);
        // The clock of the storage is ahead, or the repository is a copy.
        assert_eq!(gaps([310, 1300, 1540, 1700, 1800]), breaks);
        assert_eq!(gaps([9000; 5]), breaks);
    }
}
