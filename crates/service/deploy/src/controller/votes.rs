//! Decides the outcome of a project's run from the records of its releases, as in a two-phase commit.
//!
//! A release of an atomic run that has answered and stayed up has *passed*. That is its vote, and is final. All releases
//! have worked once all have passed, and all fail if one does. Each app's pass derives the decision from the same records,
//! so there is no coordinator whose state could be lost.

use crate::objects::NAME_LABEL;
use crate::releases::{ProjectRun, RUN_LABEL, judgement, revisions, run_id};
use crate::{NAMESPACE, Outcome, text};
use controller_runtime::{Client, ClientError, ListOptions};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Vote {
    Pending,
    Passed,
    Worked,
    Failed,
    /// It has failed with this cause, which is another release.
    Aborted(String),
    Replaced,
}

#[derive(Debug, PartialEq)]
pub(super) enum Decision {
    /// The release must not start yet.
    Wait,
    /// Its dependencies have passed.
    Start,
    /// It has worked if it has passed.
    Commit,
    /// It fails with this cause.
    Abort(String),
}

/// Reads the vote of each app that has a release of the run.
pub(super) async fn read(client: &Client, deployed_at: &str) -> Result<BTreeMap<String, Vote>, ClientError> {
    #[derive(Deserialize)]
    struct Head {
        metadata: Value,
        #[serde(default)]
        revision: u64,
    }
    let mut votes = BTreeMap::new();
    let add = |Head { metadata, revision }: Head| {
        let (outcome, findings) = judgement(&metadata);
        let vote = match outcome {
            Outcome::Worked => Vote::Worked,
            Outcome::Failed if findings.is_aborted => Vote::Aborted(findings.cause.unwrap_or_default()),
            Outcome::Failed => Vote::Failed,
            Outcome::Replaced => Vote::Replaced,
            Outcome::Pending if findings.has_passed => Vote::Passed,
            Outcome::Pending => Vote::Pending,
        };
        // An edit with kubectl adds a record to the run. The newest one counts, unless one has worked.
        votes.insert((text(&metadata["labels"][NAME_LABEL]).to_owned(), vote == Vote::Worked, revision), vote);
    };
    let selector = ListOptions::labels(format!("{RUN_LABEL}={}", run_id(deployed_at)));
    revisions(client).list_partial(NAMESPACE, &selector, add).await?;
    Ok(votes.into_iter().map(|((app, ..), vote)| (app, vote)).collect())
}

/// `is_late` tells that the client has had enough time to submit all releases.
pub(super) fn decide(run: &ProjectRun, votes: &BTreeMap<String, Vote>, is_late: bool) -> Decision {
    let has_passed = |app: &String| matches!(votes.get(app), Some(Vote::Passed | Vote::Worked));
    let needed = if run.is_atomic { &run.services } else { &run.after };
    let is_committed = run.is_atomic && votes.values().any(|vote| *vote == Vote::Worked);
    if is_committed || needed.iter().all(has_passed) {
        return Decision::Commit;
    }
    for app in needed {
        match votes.get(app) {
            Some(Vote::Failed) => return Decision::Abort(format!("the service {app} has failed")),
            Some(Vote::Aborted(cause)) => return Decision::Abort(cause.clone()),
            Some(Vote::Replaced) => return Decision::Abort(format!("another run has replaced the release of {app}")),
            None if is_late => {
                return Decision::Abort(format!("the release of {app} was not submitted, or was deleted"));
            }
            _ => {}
        }
    }
    let is_submitted = needed.iter().all(|app| votes.contains_key(app));
    if is_submitted && run.after.iter().all(has_passed) { Decision::Start } else { Decision::Wait }
}

#[cfg(test)]
mod tests {
    use super::Vote::*;
    use super::*;

    #[test]
    fn an_atomic_run_works_or_fails_as_a_whole_and_another_one_follows_only_the_dependencies() {
        let abort = |cause: &str| Decision::Abort(cause.to_owned());
        let services = ["db", "web", "worker"].map(str::to_owned);
        for (is_atomic, votes, is_late, expected) in [
            (true, vec![Pending, Pending, Pending], true, Decision::Wait),
            (true, vec![Passed, Pending], false, Decision::Wait),
            (true, vec![Passed, Pending], true, abort("the release of worker was not submitted, or was deleted")),
            (true, vec![Passed, Passed, Pending], true, Decision::Start),
            (true, vec![Passed, Passed, Passed], false, Decision::Commit),
            (true, vec![Worked, Passed, Replaced], false, Decision::Commit),
            (true, vec![Passed, Passed, Failed], false, abort("the service worker has failed")),
            (true, vec![Aborted("cause".to_owned()), Passed, Pending], false, abort("cause")),
            (true, vec![Replaced, Passed, Passed], false, abort("another run has replaced the release of db")),
            (false, vec![Pending, Pending, Worked], false, Decision::Wait),
            (false, vec![Worked, Pending, Failed], false, Decision::Commit),
            (false, vec![Failed, Pending, Worked], false, abort("the service db has failed")),
        ] {
            let run = ProjectRun {
                services: services.to_vec(),
                after: vec!["db".to_owned()],
                is_atomic,
                ..ProjectRun::default()
            };
            let votes = services.iter().cloned().zip(votes).collect();
            assert_eq!(decide(&run, &votes, is_late), expected, "{votes:?}");
        }
    }
}
