//! Watches a release until the server has judged it, checks its URL from this host, and explains a failure.

use super::command_output::CommandOutput;
use super::probe::{Probe, Visitor};
use super::target::Target;
use crate::arguments::deploy::WaitFlags;
use crate::commands::cluster::continuous_backup_start;
use crate::output::Progress;
use crate::program::PROGRAM;
use crate::remote::{printable, xrpc_error};
use anyhow::{Result, anyhow, ensure};
use atproto::xrpc;
use deploy::{Phase, PreviousRelease, Rollout};
use std::time::{Duration, Instant};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time in which the URL must work after the Pods are ready.
pub(super) const URL_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for which the server may be unavailable during a rollout.
pub(crate) const OUTAGE_TIMEOUT: Duration = Duration::from_secs(120);
/// A server that judges a release ends it at the timeout, and then gets this time to start the previous one.
pub(super) const RETURN_TIMEOUT: Duration = Duration::from_secs(600);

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
    /// Succeeds when the release serves.
    pub(crate) async fn run(&self) -> Result<()> {
        let (outcome, rollout) = self.observe(None).await?;
        self.report(&outcome, &rollout)
    }

    /// Like [`Self::run`], and shows the output of the release command.
    pub(super) async fn run_with_command(&self, is_new_cluster: bool) -> Result<()> {
        let mut command = CommandOutput::default();
        let (outcome, rollout) = self.observe(Some(&mut command)).await?;
        match self.report(&outcome, &rollout) {
            Err(error) if command.has_run() && !is_new_cluster && rollout.outcome == Some(deploy::Outcome::Failed) => {
                Err(anyhow!("{error}\n{}", printable(&restore_advice(self).await)))
            }
            result => result,
        }
    }

    /// Like [`Self::run`], but also succeeds if the release has failed, and an earlier one serves in its place.
    pub(crate) async fn run_until_app_serves(&self) -> Result<()> {
        match self.observe(None).await? {
            (Outcome::Failed, rollout) if rollout.previous_release == Some(PreviousRelease::Serving) => Ok(()),
            (outcome, rollout) => self.report(&outcome, &rollout),
        }
    }

    fn report(&self, outcome: &Outcome, rollout: &Rollout) -> Result<()> {
        rollout.warnings.iter().for_each(|warning| eprintln!("warning: {}", printable(warning)));
        let mut lines = self.describe(outcome, rollout);
        let rollback = format!("`app rollback {} --cluster {}`", self.name, self.target.cluster);
        lines.push(match (outcome, rollout.previous_release, rollout.serving_release) {
            (Outcome::Serving, ..) => return Ok(()),
            (Outcome::UrlFailed(_), ..) => format!(
                "the new release runs, and has replaced any earlier one; {rollback} returns to that. If only this host \
                 cannot reach the URL, pass --skip-url-check"
            ),
            (Outcome::Failed, ..) if rollout.lacks_certificate => {
                "the new release runs, but visitors cannot open its URL until the server has a certificate".to_owned()
            }
            (_, Some(PreviousRelease::Serving), Some(number)) if rollout.was_interrupted => format!(
                "the previous release serves again, as release {number}; fix the cause and deploy again. The data on \
                 its volumes was not rolled back"
            ),
            (_, Some(PreviousRelease::Serving), Some(_)) => {
                "the previous release still serves; fix the cause and deploy again".to_owned()
            }
            (_, _, Some(number)) => {
                format!(
                    "{} is down: the server has returned to release {number}, which does not start either. If a new \
                     volume is the cause, deploy with --unset PATH",
                    self.name
                )
            }
            (_, Some(PreviousRelease::Serving), None) => {
                format!("the previous release still serves; fix the cause and deploy again, or run {rollback}")
            }
            (_, Some(_), None) => format!("the previous release does not serve either; {rollback} returns to it"),
            (Outcome::Failed, None, None) if rollout.command.is_some() => "fix the cause and deploy again".to_owned(),
            (Outcome::Failed, None, None) => "the cluster keeps trying; fix the cause and deploy again".to_owned(),
            (Outcome::TimedOut, None, None) => "pass a longer --timeout to wait".to_owned(),
        });
        Err(anyhow!(printable(&lines.join("\n"))))
    }

    /// Shows the steps of the rollout until it ends, and returns its last state.
    async fn observe(&self, command: Option<&mut CommandOutput>) -> Result<(Outcome, Rollout)> {
        Box::pin(self.poll(command, &mut Visitor::new(self.target))).await
    }

    async fn poll(
        &self,
        mut command: Option<&mut CommandOutput>,
        visitor: &mut Visitor<'_>,
    ) -> Result<(Outcome, Rollout)> {
        let started = Instant::now();
        let mut progress = Progress::new();
        let mut first_request = None;
        let mut time_limit = self.timeout();
        loop {
            let rollout = self.read_own_rollout(&mut progress).await?;
            let mut step = rollout.message.clone();
            if let Some(command) = &mut command {
                command.follow(self.target, self.name, &rollout, &mut progress).await?;
                step = command.describe(&rollout);
            }
            // The certificate may have been issued since the failure that the server reports.
            let has_ready_pods = rollout.phase == Phase::Ready || rollout.lacks_certificate;
            if matches!(rollout.outcome, Some(deploy::Outcome::Pending | deploy::Outcome::Failed)) {
                let step_count = if rollout.command.is_some() { 2 } else { 1 };
                time_limit = self.timeout() * step_count + RETURN_TIMEOUT;
            }
            match &rollout.url {
                Some(url) if has_ready_pods && !self.flags.skip_url_check => {
                    progress.update("waiting until the URL answers");
                    let first_request = *first_request.get_or_insert_with(Instant::now);
                    let probe = Probe::new(&self.target.backend, url, &rollout)?;
                    match probe.check(visitor).await {
                        Ok(()) => return Ok((Outcome::Serving, rollout)),
                        Err(_) if rollout.lacks_certificate => return Ok((Outcome::Failed, rollout)),
                        Err(error) if first_request.elapsed() > URL_TIMEOUT => {
                            return Ok((Outcome::UrlFailed(error), rollout));
                        }
                        Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
                    }
                }
                _ if rollout.phase == Phase::Ready => return Ok((Outcome::Serving, rollout)),
                _ if rollout.phase == Phase::Failed => return Ok((Outcome::Failed, rollout)),
                _ if started.elapsed() >= time_limit => return Ok((Outcome::TimedOut, rollout)),
                _ => {
                    progress.update(&printable(&step));
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
        }
    }

    /// Fails if the app has a later release.
    pub(super) async fn read_own_rollout(&self, progress: &mut Progress) -> Result<Rollout> {
        let rollout = self.through_outage(progress, async || self.target.rollout(self.name).await).await?;
        ensure!(
            rollout.deployed_at.as_deref().is_none_or(|current| current == self.deployed_at),
            "another run has replaced this release of {}; `app get` shows the current one",
            self.name
        );
        Ok(rollout)
    }

    /// Repeats `read` while the server restarts or fails over.
    pub(super) async fn through_outage<T>(
        &self,
        progress: &mut Progress,
        read: impl AsyncFn() -> Result<T>,
    ) -> Result<T> {
        let deadline = Instant::now() + OUTAGE_TIMEOUT.min(self.timeout());
        loop {
            let error = match read().await {
                Err(error) if is_outage(&error) => error,
                Err(error) => return Err(self.explain(error).await),
                Ok(value) => return Ok(value),
            };
            if Instant::now() >= deadline {
                let name = self.name;
                return Err(
                    error.context(format!("the state of {name} is unknown; run `app get` when the server responds"))
                );
            }
            progress.update("waiting until the server responds");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The deletion of a cluster revokes the credentials for it, which would look like a fault of the login.
    async fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        let name = &self.target.cluster;
        match self.target.backend.find(name).await {
            Ok(cluster) if cluster.as_ref().is_none_or(|cluster| cluster.metadata.deletion_timestamp.is_some()) => {
                anyhow!("the cluster {name} was deleted during the rollout")
            }
            _ => error,
        }
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(self.flags.timeout.into())
    }

    /// Returns the lines with the cause of a failure.
    fn describe(&self, outcome: &Outcome, rollout: &Rollout) -> Vec<String> {
        let Self { name, .. } = self;
        let message = &rollout.message;
        let summary = match outcome {
            Outcome::Serving => return Vec::new(),
            Outcome::Failed => return describe_failure(name, rollout),
            Outcome::TimedOut => {
                format!("{name} is not ready after {:?}: {message}. The rollout continues", self.timeout())
            }
            Outcome::UrlFailed(error) => format!("the Pods of {name} are ready, but {error:#}"),
        };
        with_log(summary, rollout)
    }
}

pub(super) fn describe_failure(name: &str, rollout: &Rollout) -> Vec<String> {
    with_log(format!("the rollout of {name} has failed: {}", rollout.message), rollout)
}

fn with_log(summary: String, rollout: &Rollout) -> Vec<String> {
    let mut lines = vec![summary];
    if let (Some(pod), Some(log)) = (&rollout.pod, &rollout.log) {
        lines.push(format!("the log of Pod {pod} ends with:"));
        lines.extend(log.lines().map(|line| format!("  {line}")));
    }
    lines
}

/// Tells how to undo the writes of a failed run. At any later moment, the restored cluster would continue that run.
pub(super) async fn restore_advice(wait: &Wait<'_>) -> String {
    const FACT: &str = "the data that this run has changed was not rolled back";
    let Wait { target, name, deployed_at, .. } = wait;
    let cluster = &target.cluster;
    let restore = format!(
        "`{PROGRAM} app restore {name} --cluster {cluster} --all-apps --at {deployed_at}` returns the whole \
         cluster to its last moment before the run. That discards all later writes, and those of the seconds before it"
    );
    let has_token = gateway_protocol::token_account(target.backend.session.login.token.expose()).is_some();
    let conditional_advice = format!("{FACT}. If it is damaged, and the cluster had a continuous backup, {restore}");
    match continuous_backup_start(&target.backend, cluster).await {
        Ok(Some(start)) if deployed_at.parse().is_ok_and(|time: jiff::Timestamp| start <= time) => {
            format!("{FACT}. If it is damaged, {restore}")
        }
        // The listed start can be up to a minute after the cluster's first moment.
        Ok(Some(_)) => conditional_advice,
        // A token cannot list the backups.
        Err(_) if has_token => conditional_advice,
        _ => FACT.to_owned(),
    }
}

/// Whether the gateway has sent no response, a server error or a 429.
pub(crate) fn is_outage(error: &anyhow::Error) -> bool {
    match xrpc_error(error) {
        Some(xrpc::Error::Http(_)) => true,
        Some(xrpc::Error::Status { status, .. }) => status.is_server_error() || status.as_u16() == 429,
        _ => false,
    }
}
