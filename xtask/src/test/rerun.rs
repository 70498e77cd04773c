//! Runs failed tests once more, alone, to tell a fault from a slow moment of the host.

use super::nextest::TestRun;
use super::report::{Outcome, Report, TestResult};
use std::fmt::Write as _;

/// More failures than this have a common cause.
const MAX_FAILURES: usize = 10;
/// One failure of a test is evidence of a fault if a word in its crate, module or name starts with one of these words.
const EVIDENCE_WORDS: [&str; 4] = [CRASH_WORDS, FENCING_WORDS, ISOLATION_WORDS, PROPERTY_WORDS];
const CRASH_WORDS: &str = "crash kill sigkill power_fail power_loss torn interrupted full_disk unsynced lose_no \
    loses_no loss_of lost_write is_lost";
const FENCING_WORDS: &str = "fenc lease writer failover frozen partition one_node_at_a_time started_once \
    survive_failures remote_disks";
const ISOLATION_WORDS: &str = "isolat confine sandbox tenants permissions rbac credential revok revocation forged \
    denied members node_claims apiserver_nodes network_policies are_private are_public is_readable another_account \
    another_cluster other_account no_other cannot_take reads_only only_from only_its_own only_their only_the_owner \
    only_the_operator only_the_session only_the_token only_the_clusters";
const PROPERTY_WORDS: &str = "propert model simulation random fuzz soak idunn_promotion";
/// The output that is evidence whatever the test's name: a counterexample, a random seed, or an end by a signal.
const EVIDENCE_MARKERS: [&str; 4] = ["minimal failing input", "bytes caused a panic", "the seed is ", "\ntest abort"];

/// Runs the failed tests of `report` again, and marks those that pass as flaky. The output of each other gets a last
/// line about its second run.
pub(super) fn rerun_failures(tests: &TestRun, report: &mut Report) {
    let failure_count = report.results.iter().filter(|result| result.outcome.is_failure()).count();
    for result in report.results.iter_mut().filter(|result| result.outcome == Outcome::Failed) {
        if let Some(reason) = reason_against_rerun(result, failure_count) {
            let _ = write!(result.output, "\nno second run: {reason}");
            continue;
        }
        match tests.run_alone(&result.binary, &result.name) {
            Ok(second_run) if second_run.is_success() => result.outcome = Outcome::Flaky,
            Ok(_) => result.output.push_str("\nthe second run, alone, did not pass either"),
            Err(error) => {
                let _ = write!(result.output, "\nno second run: {error:#}");
            }
        }
    }
}

fn reason_against_rerun(failure: &TestResult, failure_count: usize) -> Option<&'static str> {
    if failure_count > MAX_FAILURES {
        Some("too many tests have failed")
    } else if is_evidence(failure) {
        Some("one failure is evidence for crashes, fencing, isolation and properties")
    } else {
        None
    }
}

fn is_evidence(failure: &TestResult) -> bool {
    let words = format!("_{}_{}", failure.binary, failure.name).replace([':', '-'], "_");
    let has_word = EVIDENCE_WORDS.join(" ").split(' ').any(|word| words.contains(&format!("_{word}")));
    has_word || EVIDENCE_MARKERS.iter().any(|marker| failure.output.contains(marker))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_no_second_run_above_ten_failures() {
        let failure = TestResult::new("store", "reads", Outcome::Failed);
        assert_eq!(reason_against_rerun(&failure, 10), None);
        assert_eq!(reason_against_rerun(&failure, 11), Some("too many tests have failed"));
    }

    #[test]
    fn crashes_fencing_isolation_and_properties_are_evidence() {
        for (binary, name, output, expected) in [
            ("store::it", "crash::writes_survive", "", true),
            ("idunn::it", "systemd::long::units_fence_commands", "", true),
            ("e2e::e2e", "gateway::accounts_are_isolated", "", true),
            ("idunn-promotion::it", "any_schedule_is_safe", "", true),
            ("cel", "syntax::round_trips", "minimal failing input: text = \"\"", true),
            ("cel", "syntax::round_trips", "timed out", false),
            ("e2e::e2e", "a_node_is_released", "", false),
        ] {
            let failure = TestResult { output: output.to_owned(), ..TestResult::new(binary, name, Outcome::Failed) };
            assert_eq!(is_evidence(&failure), expected, "{name}");
        }
    }
}
