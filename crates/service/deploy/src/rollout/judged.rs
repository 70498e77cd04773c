//! Combines the controller's judgement of the newest release with the present state of the Pods.
//!
//! A release is never ready before it has worked. It has not failed until the controller says so, and until the release to
//! which the controller returns is running again. A client therefore has nothing to decide or to undo.

use super::{Phase, PreviousRelease, Rollout, Snapshot, Step};
use crate::controller::STABLE_PERIOD;
use crate::objects::has_claims;
use crate::releases::{History, Origin, Record};
use crate::{Outcome, command, text};

pub(super) fn report(history: &History, snapshot: &Snapshot<'_>) -> Rollout {
    let mut live = snapshot.assess();
    let current = history.current();
    if is_sleeping(current, snapshot) {
        let message = format!("release {} has worked, and the cluster is asleep", current.number);
        live = Rollout { phase: Phase::Ready, step: Step::Done, message, pod: None, previous_release: None, ..live };
    }
    let is_judged = history.has_stored_record() || history.trial().is_some();
    if !is_judged || snapshot.is_held() {
        return live;
    }
    let newest = history.newest_run();
    let release = if newest.outcome == Outcome::Failed { newest } else { current };
    let rollout = match release.outcome {
        Outcome::Worked => live,
        Outcome::Failed if release.number != current.number => returned(release, history, live, snapshot),
        Outcome::Failed if history.fallback().is_some() => {
            waiting(live, format!("release {} has failed; returning to the last one that worked", release.number))
        }
        Outcome::Failed => failed(release, live),
        Outcome::Pending if release.findings.has_passed => waiting(live, "waiting for the other services".to_owned()),
        Outcome::Pending | Outcome::Replaced if command::runs_once(&release.template) => {
            let message = live.message.clone();
            waiting(live, message)
        }
        Outcome::Pending | Outcome::Replaced => pending(live),
    };
    let app = text(&snapshot.deployment["metadata"]["name"]);
    let has_command = release.description.origin == Origin::Deploy && command::has_command(&release.template);
    Rollout {
        command: has_command.then(|| command::release_job_name(app, &release.template)),
        is_aborted: release.findings.is_aborted,
        deployed_at: Some(release.deployed_at().to_owned()),
        release: Some(release.number),
        outcome: Some(release.outcome),
        ..rollout
    }
}

/// Whether a release that has worked lacks its Pods only because the cluster is asleep.
fn is_sleeping(release: &Record, snapshot: &Snapshot<'_>) -> bool {
    let lacks_pods = !snapshot.is_complete() && !snapshot.is_held();
    release.outcome == Outcome::Worked && snapshot.cluster.is_asleep() && lacks_pods
}

fn waiting(live: Rollout, message: String) -> Rollout {
    let step = live.step.min(Step::Port);
    Rollout { phase: Phase::Progressing, step, message, pod: None, lacks_certificate: false, ..live }
}

fn pending(live: Rollout) -> Rollout {
    let message = if live.step >= Step::Route {
        format!("waiting until the release has answered and stayed up for {} s", STABLE_PERIOD.as_secs())
    } else {
        live.message.clone()
    };
    waiting(live, message)
}

fn failed(release: &Record, live: Rollout) -> Rollout {
    let findings = release.findings.clone();
    Rollout {
        phase: Phase::Failed,
        step: findings.step.unwrap_or(Step::Port),
        message: findings.cause.unwrap_or_default(),
        pod: findings.pod,
        log: findings.log,
        lacks_certificate: false,
        ..live
    }
}

/// Reports a failed release in whose place the Deployment runs another one.
fn returned(release: &Record, history: &History, live: Rollout, snapshot: &Snapshot<'_>) -> Rollout {
    let current = history.current();
    let is_serving = (current.outcome == Outcome::Worked && snapshot.is_complete()) || is_sleeping(current, snapshot);
    // The controller judges a return that is a release of its own. A slow port is no failure.
    let has_failed = match current.outcome {
        Outcome::Worked => live.phase == Phase::Failed && live.step != Step::Port,
        outcome => outcome == Outcome::Failed && history.fallback().is_none(),
    };
    let message = live.message.clone();
    if !is_serving && !has_failed {
        let failed_number = release.number;
        return waiting(
            live,
            format!("release {failed_number} has failed; starting release {}: {message}", current.number),
        );
    }
    let mut rollout = Rollout { serving_release: Some(current.number), ..failed(release, live) };
    rollout.previous_release = Some(if is_serving { PreviousRelease::Serving } else { PreviousRelease::NotReady });
    let has_started = release.findings.has_run || !release.findings.is_aborted;
    rollout.was_interrupted = has_started && has_claims(&release.template["spec"]);
    if has_failed {
        rollout.warnings.push(format!("release {}: {message}", current.number));
    }
    rollout
}
