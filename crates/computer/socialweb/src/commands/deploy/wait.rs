//! Waits until a release answers at its URL, and explains a failure.

use super::probe::Probe;
use super::target::Target;
use crate::arguments::deploy::WaitFlags;
use crate::output::Progress;
use crate::remote::printable;
use anyhow::{Result, anyhow, bail, ensure};
use atproto::xrpc;
use controller_runtime::ClientError;
use deploy::{Phase, PreviousRelease, Rollback, Rollout, Step};
use std::time::{Duration, Instant};

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time in which the URL must work after the Pods are ready.
const URL_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for which the server may be unavailable during a rollout.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(120);

/// The wait for one release of an app.
pub(crate) struct Wait<'a> {
    pub(crate) target: &'a Target,
    pub(crate) name: &'a str,
    /// Identifies the release.
    pub(crate) deployed_at: &'a str,
    pub(crate) flags: &'a WaitFlags,
}

enum Outcome {
    Serving,
    Failed,
    TimedOut,
    /// The Pods are ready, but a request fails.
    UrlFailed(anyhow::Error),
}

impl Wait<'_> {
    /// Succeeds when the release serves. If it fails after the previous one was stopped, returns to that one.
    pub(crate) async fn run(&self) -> Result<()> {
        let (outcome, rollout) = self.observe().await?;
        rollout.warnings.iter().for_each(|warning| eprintln!("warning: {}", printable(warning)));
        let mut lines = self.describe(&outcome, &rollout);
        let rollback = format!("`app rollback {} --cluster {}`", self.name, self.target.cluster);
        lines.push(match (outcome, rollout.previous_release) {
            (Outcome::Serving, _) => return Ok(()),
            (Outcome::UrlFailed(_), _) => format!(
                "the new release runs, and has replaced any earlier one; {rollback} returns to that. If only this host \
                 cannot reach the URL, pass --skip-url-check"
            ),
            (Outcome::Failed, _) if rollout.lacks_certificate => {
                "the new release runs, but visitors cannot open its URL until the server has a certificate".to_owned()
            }
            (Outcome::Failed, Some(PreviousRelease::Stopped)) => self.return_to_previous_release().await,
            (_, Some(PreviousRelease::Serving)) => {
                format!("the previous release still serves; fix the cause and deploy again, or run {rollback}")
            }
            (_, Some(_)) => format!("the previous release does not serve either; {rollback} returns to it"),
            (Outcome::Failed, None) => "the cluster keeps trying; fix the cause and deploy again".to_owned(),
            (Outcome::TimedOut, None) => "pass a longer --timeout to wait".to_owned(),
        });
        Err(anyhow!(printable(&lines.join("\n"))))
    }

    /// Shows the steps of the rollout until it ends, and returns its last state.
    async fn observe(&self) -> Result<(Outcome, Rollout)> {
        let started = Instant::now();
        let mut progress = Progress::new();
        let mut first_request = None;
        loop {
            let rollout = self.read_rollout(&mut progress).await?;
            ensure!(
                rollout.deployed_at.as_deref().is_none_or(|current| current == self.deployed_at),
                "another run has replaced this release of {}; `app get` shows the current one",
                self.name
            );
            // The certificate may have been issued since the failure that the server reports.
            let has_ready_pods = rollout.phase == Phase::Ready || rollout.lacks_certificate;
            // A container that runs on a volume may be migrating it, which a rollback must not interrupt.
            let may_be_migrating =
                rollout.step == Step::Port && rollout.previous_release == Some(PreviousRelease::Stopped);
            match &rollout.url {
                Some(url) if has_ready_pods && !self.flags.skip_url_check => {
                    progress.update("waiting until the URL answers");
                    let first_request = *first_request.get_or_insert_with(Instant::now);
                    match Probe::new(&self.target.backend, url, rollout.health_path.as_deref())?.check().await {
                        Ok(()) => return Ok((Outcome::Serving, rollout)),
                        Err(_) if rollout.lacks_certificate => return Ok((Outcome::Failed, rollout)),
                        Err(error) if first_request.elapsed() > URL_TIMEOUT => {
                            return Ok((Outcome::UrlFailed(error), rollout));
                        }
                        Err(_) => tokio::time::sleep(MAX_POLL_INTERVAL).await,
                    }
                }
                _ if rollout.phase == Phase::Ready => return Ok((Outcome::Serving, rollout)),
                _ if rollout.phase == Phase::Failed && !may_be_migrating => return Ok((Outcome::Failed, rollout)),
                _ if started.elapsed() >= self.timeout() => return Ok((Outcome::TimedOut, rollout)),
                _ => {
                    progress.update(&printable(&rollout.message));
                    tokio::time::sleep((started.elapsed() / 40).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)).await;
                }
            }
        }
    }

    /// Waits for a server that restarts or fails over, because only this command returns from a failed release.
    async fn read_rollout(&self, progress: &mut Progress) -> Result<Rollout> {
        let deadline = Instant::now() + OUTAGE_TIMEOUT.min(self.timeout());
        loop {
            let error = match self.target.rollout(self.name).await {
                Err(error) if is_outage(&error) => error,
                result => return result,
            };
            if Instant::now() >= deadline {
                let name = self.name;
                return Err(error.context(format!("the state of {name} is unknown, and it may be down; run `app get`")));
            }
            progress.update("waiting until the server responds");
            tokio::time::sleep(MAX_POLL_INTERVAL).await;
        }
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(self.flags.timeout.into())
    }

    /// Returns the lines with the cause of a failure.
    fn describe(&self, outcome: &Outcome, rollout: &Rollout) -> Vec<String> {
        let Self { name, .. } = self;
        let message = &rollout.message;
        let mut lines = match outcome {
            Outcome::Serving => Vec::new(),
            Outcome::Failed => vec![format!("the rollout of {name} has failed: {message}")],
            Outcome::TimedOut => {
                vec![format!("{name} is not ready after {:?}: {message}. The rollout continues", self.timeout())]
            }
            Outcome::UrlFailed(error) => vec![format!("the Pods of {name} are ready, but {error:#}")],
        };
        if let (Some(pod), Some(log)) = (&rollout.pod, &rollout.log) {
            lines.push(format!("the log of Pod {pod} ends with:"));
            lines.extend(log.lines().map(|line| format!("  {line}")));
        }
        lines
    }

    /// Returns the line that tells whether the app serves afterwards.
    async fn return_to_previous_release(&self) -> String {
        eprintln!("the release has failed, and {} is down; returning to the previous release", self.name);
        match self.roll_back().await {
            Ok(()) => "the previous release serves again. The data on its volumes was not rolled back, and keeps the \
                       changes of the failed release"
                .to_owned(),
            Err(error) => {
                format!("{} is down, because the return to the previous release has failed: {error:#}", self.name)
            }
        }
    }

    async fn roll_back(&self) -> Result<()> {
        let mut rollback = Rollback::default();
        rollback.if_deployed_at = Some(self.deployed_at.to_owned());
        let release = self.target.roll_back(self.name, &rollback).await?;
        Wait { deployed_at: &release.deployed_at, ..*self }.run_without_rollback().await
    }

    /// Like [`Self::run`], for a release that a rollback has selected. A failure causes no further rollback.
    pub(crate) async fn run_without_rollback(&self) -> Result<()> {
        match self.observe().await? {
            (Outcome::Serving, _) => Ok(()),
            (outcome, rollout) => bail!(printable(&self.describe(&outcome, &rollout).join("\n"))),
        }
    }
}

/// Whether the gateway or the local server has sent no response, or a server error.
fn is_outage(error: &anyhow::Error) -> bool {
    match error.downcast_ref() {
        Some(xrpc::Error::Http(_)) => return true,
        Some(xrpc::Error::Status { status, .. }) => return status.is_server_error(),
        _ => {}
    }
    let client_error = match error.downcast_ref() {
        Some(deploy::Error::Client(error)) => Some(error),
        _ => error.downcast_ref(),
    };
    match client_error {
        Some(ClientError::Transport { .. } | ClientError::Timeout { .. }) => true,
        Some(ClientError::Api(error)) => error.code >= 500,
        _ => false,
    }
}
