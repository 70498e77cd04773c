//! Decides which results of the checks cause a notification.
//!
//! A check is *failing* if it has an error, *unknown* if it could not observe its subject, and otherwise *ok*.
//!
//! - Errors are counted instead of compared, because their messages contain times.
//! - A change is reported once a second run confirms it.
//! - A delivery that fails or is interrupted may have arrived, so the next confirmed count is sent in any case.
//! - An unknown result lowers no count, and counts as an error after [`MAX_UNKNOWN_TIME`].
//! - A check without findings keeps its count while its [`Phase`] is not running. The check `controllers` is unknown
//!   meanwhile, or another replica is the leader and runs the check.
//! - A check that its running phase has not registered is no longer configured, which resolves its errors.

use super::{Finding, Severity};
use crate::phases::Phase;
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

const MAX_UNKNOWN_TIME: SignedDuration = SignedDuration::from_mins(15);

/// A confirmed change of the number of a check's errors.
pub(super) struct Change {
    pub(super) check: String,
    pub(super) errors: Vec<Finding>,
    pub(super) is_configured: bool,
}

/// The state of each check, by the name under which it is registered.
#[derive(Default)]
pub(super) struct States {
    /// The numbers of errors in the last delivered notifications.
    pub(super) notified: BTreeMap<String, usize>,
    pub(super) unknown_since: BTreeMap<String, Timestamp>,
    /// The checks whose last notification the receiver may or may not have.
    pub(super) unacknowledged: BTreeSet<String>,
    /// The numbers of errors that were last observed.
    previous: BTreeMap<String, usize>,
    /// Whether the last run has found a change that the next one must confirm.
    pub(super) is_confirming: bool,
}

impl States {
    /// Takes the state that survives a restart.
    pub(super) fn new(
        notified: BTreeMap<String, usize>,
        unknown_since: BTreeMap<String, Timestamp>,
        unacknowledged: BTreeSet<String>,
    ) -> Self {
        Self { notified, unknown_since, unacknowledged, previous: BTreeMap::new(), is_confirming: true }
    }

    /// Applies the results of one run, during which `phase` was running. Later runs return a change again until
    /// [`Self::set_notified`].
    pub(super) fn update(&mut self, results: Vec<(&str, Vec<Finding>)>, phase: Phase, now: Timestamp) -> Vec<Change> {
        let mut checks = BTreeMap::new();
        for check in self.notified.keys().chain(self.unknown_since.keys()).chain(&self.unacknowledged) {
            checks.insert(check.clone(), None);
        }
        for (check, findings) in results {
            checks.insert(check.to_owned(), Some(findings));
        }
        self.is_confirming = false;
        let mut changes = Vec::new();
        for (check, findings) in checks {
            let is_configured = findings.is_some();
            let notified = self.notified.get(&check).copied().unwrap_or(0);
            let Some(errors) = self.observed_errors(&check, findings.unwrap_or_default(), notified, phase, now) else {
                // A repair needs two consecutive runs. A failure does not, because it can alternate with timeouts.
                if self.previous.get(&check).is_some_and(|previous| *previous < notified) {
                    self.previous.remove(&check);
                }
                continue;
            };
            let previous = self.previous.insert(check.clone(), errors.len());
            if errors.len() == notified && !self.unacknowledged.contains(&check) {
                continue;
            }
            // The two runs need not have the same count, because an outage can grow in each run.
            if previous.is_some_and(|previous| previous.cmp(&notified) == errors.len().cmp(&notified)) {
                changes.push(Change { check, errors, is_configured });
            } else {
                self.is_confirming = true;
            }
        }
        changes
    }

    pub(super) fn set_notified(&mut self, change: &Change) {
        self.notified.insert(change.check.clone(), change.errors.len());
        self.unacknowledged.remove(&change.check);
    }

    /// Returns the findings that count as errors, or `None` if the check keeps its `notified` count.
    fn observed_errors(
        &mut self,
        check: &str,
        mut findings: Vec<Finding>,
        notified: usize,
        phase: Phase,
        now: Timestamp,
    ) -> Option<Vec<Finding>> {
        // The stored state can name a check of another release.
        let needed_phase = Phase::of_check(check).unwrap_or(Phase::Leader);
        if findings.is_empty() && phase < needed_phase {
            return None;
        }
        if !findings.iter().any(|finding| finding.unknown) {
            self.unknown_since.remove(check);
            findings.retain(|finding| finding.severity == Severity::Error);
            return Some(findings);
        }
        let since = self.unknown_since.entry(check.to_owned()).or_insert(now);
        // The clock may have been set back.
        *since = now.min(*since);
        let is_overdue = now.duration_since(*since) >= MAX_UNKNOWN_TIME;
        findings.retain(|finding| finding.severity == Severity::Error || (finding.unknown && is_overdue));
        (findings.len() > notified).then_some(findings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `check` every five minutes, and returns its notifications as `RUN:ERRORS`, or `RUN:removed`.
    ///
    /// Each word of `runs` has the findings of one run: `o` is ok, `w` a warning, `e` an error and `u` unknown. `.` is no
    /// finding, and `-` no registration. The prefix `!` restarts the server first. After the prefix `?`, the
    /// receiver gets a notification, but does not acknowledge it.
    fn notifications(check: &str, runs: &[(Phase, &str)]) -> String {
        let mut states = States::default();
        let mut now = Timestamp::UNIX_EPOCH;
        let mut notifications = Vec::new();
        let runs = runs.iter().flat_map(|(phase, words)| words.split(' ').map(move |word| (*phase, word)));
        for (index, (phase, word)) in runs.enumerate() {
            if word.starts_with('!') {
                states = States::new(states.notified, states.unknown_since, states.unacknowledged);
            }
            let mut results = Vec::new();
            if !word.ends_with('-') {
                results.push((check, word.chars().filter_map(finding).collect()));
            }
            for change in states.update(results, phase, now) {
                states.unacknowledged.insert(change.check.clone());
                if !word.starts_with('?') {
                    states.set_notified(&change);
                }
                let state = if change.is_configured { change.errors.len().to_string() } else { "removed".to_owned() };
                notifications.push(format!("{index}:{state}"));
            }
            now += SignedDuration::from_mins(5);
        }
        notifications.join(" ")
    }

    fn finding(letter: char) -> Option<Finding> {
        match letter {
            'o' => Some(Finding::ok("", "")),
            'w' => Some(Finding::warning("", "", "")),
            'e' => Some(Finding::error("", "", "")),
            'u' => Some(Finding::unknown("", "", "")),
            _ => None,
        }
    }

    fn expect(cases: &[(&str, &str)]) {
        for &(runs, expected) in cases {
            assert_eq!(notifications("backups", &[(Phase::Leader, runs)]), expected, "{runs}");
        }
    }

    #[test]
    fn only_a_change_that_lasts_for_two_runs_is_reported() {
        expect(&[("o e o e e e o e ee ee o o o eee eeee", "4:1 9:2 11:0 14:4"), ("e e !e e !w .", "1:1 5:0")]);
    }

    #[test]
    fn a_notification_that_may_have_arrived_is_corrected() {
        expect(&[
            ("e ?e o o o", "1:1 3:0"),
            ("e ?e !o o o", "1:1 3:0"),
            ("e ?e u u", "1:1"),
            ("e e o ?o e e e", "1:1 3:0 5:1"),
        ]);
    }

    #[test]
    fn an_unknown_result_resolves_nothing() {
        expect(&[
            ("e e !u u u u u u o o", "1:1 9:0"),
            ("e e ou ou o u o u", "1:1"),
            ("ee ee eu eu u u u u", "1:2"),
            ("eu eu", "1:1"),
            ("e u e", "2:1"),
        ]);
    }

    #[test]
    fn a_long_unknown_result_is_an_error_across_restarts() {
        expect(&[("u u u o u u u o", ""), ("u u u u u u o o", "4:1 7:0"), ("u !u !u !u u !u u", "4:1")]);
    }

    #[test]
    fn a_clock_that_is_set_back_does_not_delay_a_long_unknown_result() {
        let mut states = States::default();
        let counts = [1000, 0, 15, 16].map(|minutes| {
            let now = Timestamp::UNIX_EPOCH + SignedDuration::from_mins(minutes);
            states.update(vec![("backups", vec![Finding::unknown("", "", "")])], Phase::Leader, now).len()
        });
        assert_eq!(counts, [0, 0, 0, 1]);
    }

    #[test]
    fn a_missing_check_is_resolved_only_while_its_phase_runs() {
        use Phase::{Controllers, Leader, Process};
        for (check, phase, runs, expected) in [
            ("backups", Process, "!- - -", "1:1 3:removed"),
            ("bidders", Process, "!- - -", "1:1"),
            ("bidders", Controllers, "!- - -", "1:1 3:removed"),
            ("replica links", Process, ". . .", "1:1"),
            ("server links", Controllers, ". . .", "1:1"),
            ("server links", Leader, ". . .", "1:1 3:0"),
            ("relays", Controllers, "!- - -", "1:1"),
            ("relays", Controllers, "o o o", "1:1 3:0"),
            ("of another release", Controllers, "!- - -", "1:1"),
            ("of another release", Leader, "!- - -", "1:1 3:removed"),
        ] {
            assert_eq!(notifications(check, &[(Leader, "e e"), (phase, runs)]), expected, "{check} in {phase:?}");
        }
        expect(&[("e e !- - !e e", "1:1 3:removed 5:1")]);
    }
}
