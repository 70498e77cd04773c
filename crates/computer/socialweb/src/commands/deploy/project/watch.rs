//! Watches the releases of a project's run, checks its other services and its URLs, and reports what serves.

use crate::arguments::deploy::WaitFlags;
use crate::commands::app::describe_pods;
use crate::commands::deploy::command_output::CommandOutput;
use crate::commands::deploy::probe::{Probe, Visitor};
use crate::commands::deploy::target::Target;
use crate::commands::deploy::wait::{
    POLL_INTERVAL, RETURN_TIMEOUT, URL_TIMEOUT, Wait, describe_failure, restore_advice,
};
use crate::output::{Progress, table};
use crate::remote::printable;
use anyhow::{Result, bail, ensure};
use deploy::project::{DeployedProject, DeployedService};
use deploy::{App, Phase, PreviousRelease, Rollout};
use std::time::{Duration, Instant};

/// An unchanged service may exit while its database restarts, and then waits for its back-off.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);
/// Keeps the polls of a large project below a gateway's rate limit.
const MIN_REQUEST_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Watch<'a> {
    pub(super) target: &'a Target,
    pub(super) deployed: &'a DeployedProject,
    pub(super) flags: &'a WaitFlags,
}

/// The observations of one new release.
struct Release<'a> {
    name: &'a str,
    command: CommandOutput,
    step: String,
    /// Its last state, once it has ended.
    end: Option<Rollout>,
}

impl Release<'_> {
    /// The request for the URL decides about a missing certificate, which may have been issued since.
    fn failure(&self) -> Option<&Rollout> {
        self.end.as_ref().filter(|rollout| rollout.phase == Phase::Failed && !rollout.lacks_certificate)
    }
}

impl Watch<'_> {
    pub(super) async fn run(&self) -> Result<()> {
        let mut progress = Progress::new();
        let releases = self.watch_releases(&mut progress).await?;
        let has_failed = releases.iter().any(|release| release.failure().is_some());
        let apps = self.wait_for_apps(&mut progress, has_failed).await?;
        let mut errors = Vec::new();
        let mut rows = Vec::new();
        for service in &self.deployed.services {
            let name = &service.name;
            let release = releases.iter().find(|release| release.name == name);
            let Some(app) = apps.iter().find(|app| app.name == *name) else {
                bail!("{name} was deleted during the rollout")
            };
            if let Some(rollout) = release.and_then(Release::failure).filter(|rollout| !rollout.is_aborted) {
                errors.extend(describe_failure(name, rollout));
            }
            let mut visitor = Visitor::new(self.target);
            if !has_failed && let Err(error) = self.check(service, app, &mut visitor, &mut progress).await {
                errors.push(format!("{name}: {error:#}"));
            }
            let url = app.url.clone().unwrap_or_else(|| "-".to_owned());
            rows.push(vec![name.clone(), describe_release(release), describe_pods(app), url]);
        }
        drop(progress);
        eprintln!("{}", printable(table(&["SERVICE", "RELEASE", "STATE", "URL"], &rows).trim_end()));
        if has_failed {
            self.explain(&releases, &apps, &mut errors).await;
        }
        ensure!(errors.is_empty(), "{}", printable(&errors.join("\n")));
        Ok(())
    }

    fn wait<'a>(&'a self, name: &'a str) -> Wait<'a> {
        Wait { target: self.target, name, deployed_at: &self.deployed.deployed_at, flags: self.flags }
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(self.flags.timeout.into())
    }

    async fn watch_releases(&self, progress: &mut Progress) -> Result<Vec<Release<'_>>> {
        let mut releases = Vec::new();
        for service in self.deployed.services.iter().filter(|service| service.changed) {
            releases.push(Release {
                name: &service.name,
                command: CommandOutput::default(),
                step: String::new(),
                end: None,
            });
        }
        let mut last_step = Instant::now();
        loop {
            let mut open_count = 0;
            for release in releases.iter_mut().filter(|release| release.end.is_none()) {
                let name = release.name;
                let rollout = self.wait(name).read_own_rollout(progress).await?;
                release.command.follow(self.target, name, &rollout, progress).await?;
                if rollout.phase != Phase::Progressing {
                    release.end = Some(rollout);
                    last_step = Instant::now();
                    continue;
                }
                let step = printable(&format!("{name}: {}", release.command.describe(&rollout)));
                if step != release.step {
                    progress.update(&step);
                    release.step = step;
                    last_step = Instant::now();
                }
                open_count += 1;
            }
            let Some(open) = releases.iter().find(|release| release.end.is_none()) else { return Ok(releases) };
            // The server gives each command and each service the whole timeout.
            let time_limit = self.timeout() + RETURN_TIMEOUT;
            ensure!(last_step.elapsed() < time_limit, "the rollout has not ended, and continues. {}", open.step);
            tokio::time::sleep(POLL_INTERVAL.max(MIN_REQUEST_INTERVAL * open_count)).await;
        }
    }

    /// Returns the apps once all services are ready, or waiting does not help.
    async fn wait_for_apps(&self, progress: &mut Progress, has_failed: bool) -> Result<Vec<App>> {
        let started = Instant::now();
        let is_service = |app: &&App| self.deployed.services.iter().any(|service| service.name == app.name);
        loop {
            let apps =
                self.wait("the project").through_outage(progress, async || self.target.list_apps().await).await?;
            let Some(app) =
                apps.iter().filter(is_service).filter(|app| !is_ready(app)).max_by_key(|app| app.failure.is_some())
            else {
                return Ok(apps);
            };
            let time_limit = if app.failure.is_some() { RECOVERY_TIMEOUT.min(self.timeout()) } else { self.timeout() };
            if has_failed || started.elapsed() >= time_limit {
                return Ok(apps);
            }
            progress.update(&printable(&format!("{}: waiting until it is ready", app.name)));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Checks the Pods and the URL of a service. It does not wake a cluster in which nothing has changed.
    async fn check(
        &self,
        service: &DeployedService,
        app: &App,
        visitor: &mut Visitor<'_>,
        progress: &mut Progress,
    ) -> Result<()> {
        ensure!(is_ready(app), "it is not ready: {}", app.failure.as_deref().unwrap_or("`app get` shows the cause"));
        let Some(url) = &service.url else { return Ok(()) };
        if app.asleep {
            return Ok(());
        }
        let started = Instant::now();
        let wait = self.wait(&service.name);
        let rollout = loop {
            let rollout = wait.through_outage(progress, async || self.target.rollout(&service.name).await).await?;
            if rollout.phase != Phase::Progressing || started.elapsed() >= self.timeout() {
                break rollout;
            }
            progress.update(&printable(&format!("{}: {}", service.name, rollout.message)));
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        rollout.warnings.iter().for_each(|warning| progress.print(&printable(&format!("warning: {warning}"))));
        if self.flags.skip_url_check {
            ensure!(!rollout.lacks_certificate, "{}", rollout.message);
            return Ok(());
        }
        let probe = Probe::new(&self.target.backend, url, &rollout)?;
        let started = Instant::now();
        while let Err(error) = probe.check(visitor).await {
            ensure!(!rollout.lacks_certificate, "{}", rollout.message);
            ensure!(
                started.elapsed() < URL_TIMEOUT,
                "its Pods are ready, but {error:#}. The new releases stay; deploy the earlier project to return. \
                 If only this host cannot reach the URL, pass --skip-url-check"
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Adds the consequences of a failed run to its `errors`.
    async fn explain(&self, releases: &[Release<'_>], apps: &[App], errors: &mut Vec<String>) {
        let failures: Vec<&Rollout> = releases.iter().filter_map(Release::failure).collect();
        if errors.is_empty() {
            errors.extend(failures.first().map(|rollout| rollout.message.clone()));
        }
        let returned: Vec<_> = failures.iter().filter(|rollout| rollout.serving_release.is_some()).collect();
        let are_serving = returned.iter().all(|rollout| rollout.previous_release == Some(PreviousRelease::Serving));
        let mut unavailable = Vec::new();
        for app in apps.iter().filter(|app| app.project.is_some() && !app.runs_once) {
            let failure = releases.iter().find(|release| release.name == app.name).and_then(Release::failure);
            let lacks_previous_release = failure.is_some_and(|rollout| rollout.serving_release.is_none());
            let lacks_pod = app.replicas > 0 && app.ready_replicas == 0;
            if lacks_previous_release || lacks_pod {
                unavailable.push(app.name.as_str());
            }
        }
        errors.push(describe_return(!returned.is_empty(), are_serving, &unavailable));
        let may_have_written = |release: &&Release<'_>| {
            release.command.has_run() || release.failure().is_some_and(|rollout| rollout.was_interrupted)
        };
        if let Some(release) = releases.iter().find(may_have_written)
            && !self.deployed.cluster_created
        {
            let name = service_to_restore(&self.deployed.services, releases).unwrap_or(release.name);
            errors.push(restore_advice(&self.wait(name)).await);
        }
    }
}

/// Describes the state after a failed run. The `unavailable` services have no previous release or no ready Pod.
fn describe_return(has_returned: bool, are_serving: bool, unavailable: &[&str]) -> String {
    let fix = "fix the cause and deploy again";
    if !has_returned {
        return fix.to_owned();
    }
    if !are_serving {
        return "the server has returned to the previous releases, but not all of them start; `app get` shows the cause"
            .to_owned();
    }
    if unavailable.is_empty() {
        return format!("the previous releases serve; {fix}");
    }
    format!("no previous release of {} is ready; {fix}", unavailable.join(" or "))
}

/// Returns a service that existed before the run, preferably one with a URL. `app restore` fails for any other app.
fn service_to_restore<'a>(services: &'a [DeployedService], releases: &[Release<'_>]) -> Option<&'a str> {
    let has_returned = |name: &str| {
        let failure = releases.iter().find(|release| release.name == name).and_then(Release::failure);
        failure.is_some_and(|rollout| rollout.serving_release.is_some())
    };
    let earlier_services = services.iter().filter(|service| !service.changed || has_returned(&service.name));
    earlier_services.max_by_key(|service| service.url.is_some()).map(|service| service.name.as_str())
}

fn is_ready(app: &App) -> bool {
    app.failure.is_none() && (app.asleep || app.ready_replicas >= app.replicas)
}

fn describe_release(release: Option<&Release<'_>>) -> String {
    let Some(rollout) = release.and_then(|release| release.end.as_ref()) else { return "unchanged".to_owned() };
    let number = rollout.release.unwrap_or_default();
    if rollout.outcome == Some(deploy::Outcome::Worked) {
        return format!("{number} (new)");
    }
    let fate = if rollout.is_aborted { "cancelled" } else { "failed" };
    let serving = rollout.serving_release.map_or_else(|| "none".to_owned(), |serving| serving.to_string());
    format!("{serving} ({number} {fate})")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_previous_releases_serve_only_if_each_service_has_a_ready_one() {
        assert!(describe_return(true, true, &[]).starts_with("the previous releases serve;"));
        assert!(describe_return(true, true, &["db"]).starts_with("no previous release of db is ready;"));
    }

    #[test]
    fn the_restore_command_names_a_service_that_existed_before_the_run() {
        let service = |name: &str, changed: bool, url: Option<&str>| DeployedService {
            name: name.to_owned(),
            changed,
            url: url.map(str::to_owned),
            ..DeployedService::default()
        };
        let services = [
            service("proxy", false, Some("https://shop.test")),
            service("db", false, None),
            service("migrate", true, None),
            service("web", true, Some("https://web.shop.test")),
        ];
        assert_eq!(service_to_restore(&services, &[]), Some("proxy"));
        assert_eq!(service_to_restore(&services[1..], &[]), Some("db"));
        assert_eq!(service_to_restore(&services[2..], &[]), None);
    }
}
