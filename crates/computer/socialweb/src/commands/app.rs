//! The `app` commands, which operate the apps that `deploy` has created.

mod exec;
mod logs;
mod restore;
mod run;

use super::cluster::Backend;
use super::deploy::{Target, Wait};
use super::target::{self, Change};
use crate::arguments::app::{AppCommand, AppOptions, AppRestoreOptions};
use crate::arguments::deploy::WaitFlags;
use crate::output::{Format, StatusLine, table};
use crate::paths::Paths;
use crate::program::PROGRAM;
use crate::remote::{error_name, gateway_nsid, printable};
use anyhow::{Result, anyhow, ensure};
use api::volumes::VolumeStatus;
use atproto::xrpc::Call;
use deploy::{App, AppDetails, AppList, Release, Rollback, Rollout};
use serde_json::json;
use std::process::ExitCode;
use std::time::{Duration, Instant};

const DELETION_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs one of the commands.
pub(crate) async fn run(paths: &Paths, output: Format, options: AppOptions) -> Result<ExitCode> {
    let AppOptions { cluster, target: flags, command } = options;
    let cluster_of = |app: &str| cluster.clone().unwrap_or_else(|| app.to_owned());
    let changed_cluster = match &command {
        AppCommand::Rollback { name, .. } | AppCommand::Delete { name, .. } | AppCommand::Run { name, .. } => {
            Some(cluster_of(name))
        }
        AppCommand::Exec { name, .. } | AppCommand::Restore(AppRestoreOptions { name, .. }) => Some(cluster_of(name)),
        AppCommand::Cancel { name } => Some(cluster_of(name)),
        _ => None,
    };
    let change = changed_cluster.as_deref().map_or(Change::None, Change::Cluster);
    let backend = Backend::new(target::connect(paths, &flags, change).await?);
    let (verb, name) = match &command {
        AppCommand::List => return list(&backend, output, cluster.as_deref()).await.map(|()| ExitCode::SUCCESS),
        AppCommand::Get { name } => ("get", name),
        AppCommand::Logs { name, .. } => ("logs", name),
        AppCommand::Exec { name, .. } => ("exec", name),
        AppCommand::Cancel { name } => ("cancel", name),
        AppCommand::Run { name, .. } => ("run", name),
        AppCommand::Rollback { name, .. } => ("rollback", name),
        AppCommand::Delete { name, .. } => ("delete", name),
        AppCommand::Restore(AppRestoreOptions { name, .. }) => ("restore", name),
    };
    // A restore can create the cluster.
    if cluster.is_none() && !matches!(command, AppCommand::Restore(_)) {
        let exists = backend.find(name).await?.is_some();
        ensure!(exists, "there is no cluster {name:?}; pass --cluster with the one that `app list` shows");
    }
    let target = Target::new(backend, cluster_of(name));
    match Box::pin(operate(&target, output, &command)).await {
        Err(error) if is_not_found(&error) => Err(explain_missing_app(&target, verb, name).await.unwrap_or(error)),
        result => result,
    }
}

async fn operate(target: &Target, output: Format, command: &AppCommand) -> Result<ExitCode> {
    match command {
        AppCommand::List => list(&target.backend, output, Some(target.cluster.as_str())).await?,
        AppCommand::Get { name } => get(target, output, name).await?,
        AppCommand::Logs { name, lines, follow } => logs::run(target, output, name, *lines, *follow).await?,
        AppCommand::Exec { name, command, no_tty } => {
            return exec::run(target, name, command, *no_tty).await;
        }
        AppCommand::Run { name, command, timeout } => {
            let command = deploy::command::Command { command: command.clone(), timeout_seconds: Some(*timeout) };
            return run::run(target, name, &command).await;
        }
        AppCommand::Cancel { name } => {
            let stopped = target.stop_commands(name, None).await?;
            output.print(&json!({"stopped": stopped}), || match &stopped[..] {
                [] => format!("{name} runs no command"),
                ids => printable(&format!("stopping {}", ids.join(", "))),
            })?
        }
        AppCommand::Restore(options) => restore::run(target, output, options).await?,
        AppCommand::Rollback { name, to, with_secrets, no_wait, wait } => {
            let rollback = Rollback {
                revision: *to,
                with_secrets: *with_secrets,
                timeout_seconds: Some(wait.timeout),
                ..Rollback::default()
            };
            let wait = if *no_wait { None } else { Some(wait) };
            roll_back(target, output, name, &rollback, wait).await?
        }
        AppCommand::Delete { name, delete_volumes, no_wait } => {
            delete(target, output, name, *delete_volumes, *no_wait).await?
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn is_not_found(error: &anyhow::Error) -> bool {
    error_name(error) == Some("NotFound")
        || matches!(error.downcast_ref::<deploy::Error>(), Some(deploy::Error::NoApp(_)))
}

/// Returns an error with the names of the cluster's apps, if it has some and `name` is not among them.
async fn explain_missing_app(target: &Target, verb: &str, name: &str) -> Option<anyhow::Error> {
    let apps = target.list_apps().await.ok()?;
    let names: Vec<&str> = apps.iter().map(|app| app.name.as_str()).collect();
    if names.is_empty() || names.contains(&name) {
        return None;
    }
    let cluster = &target.cluster;
    let names = printable(&names.join(", "));
    Some(anyhow!(
        "the cluster {cluster} has no app {name:?}, only {names}; write `{PROGRAM} app {verb} APP --cluster {cluster}`"
    ))
}

async fn list(backend: &Backend, output: Format, cluster: Option<&str>) -> Result<()> {
    let mut call = Call::query(&gateway_nsid("listApps"));
    if let Some(name) = cluster {
        call = call.param("cluster", name);
    }
    let list: AppList = backend.session.call(&call).await?;
    list.warnings.iter().for_each(|warning| eprintln!("warning: {}", printable(warning)));
    let row = |app: &App| vec![app.name.clone(), app.cluster.clone(), state(app), describe_url(app)];
    output.print(&list, || match &list.apps[..] {
        [] if list.warnings.is_empty() => format!("no apps; create one with `{PROGRAM} deploy IMAGE`"),
        apps => printable(&table(&["NAME", "CLUSTER", "STATE", "URL"], &apps.iter().map(row).collect::<Vec<_>>())),
    })
}

pub(super) fn describe_pods(app: &App) -> String {
    if app.runs_once {
        "runs once".to_owned()
    } else if app.asleep {
        "asleep".to_owned()
    } else {
        format!("{}/{} ready", app.ready_replicas, app.replicas)
    }
}

fn describe_url(app: &App) -> String {
    match &app.url {
        Some(url) if app.has_private_url => format!("{url} (private)"),
        Some(url) => url.clone(),
        None => "-".to_owned(),
    }
}

fn state(app: &App) -> String {
    if app.failure.is_some() {
        return "failed".to_owned();
    }
    let mut parts = vec![describe_pods(app)];
    parts.extend(app.failed_release.map(|number| format!("release {number} failed")));
    parts.extend(app.pending_release.map(|number| format!("release {number} pending")));
    parts.join(", ")
}

async fn get(target: &Target, output: Format, name: &str) -> Result<()> {
    let details = target.find_app(name).await?.ok_or_else(|| deploy::Error::NoApp(name.to_owned()))?;
    // The Pods of a sleeping cluster show nothing about the release.
    let rollout = if details.app.asleep { None } else { Some(target.rollout(name).await?) };
    let mut fields = json!(details);
    fields["rollout"] = json!(rollout);
    let mut volumes = Vec::new();
    if !details.volumes.is_empty() {
        volumes = target.backend.get(&target.cluster).await?.status.volumes;
        let is_mounted = |claim: &String| details.volumes.values().any(|mounted| mounted == claim);
        volumes.retain(|volume| volume.namespace == deploy::NAMESPACE && is_mounted(&volume.claim));
        fields["volumeStatuses"] = json!(volumes);
    }
    output.print(&fields, || printable(&describe(&details, rollout.as_ref(), &volumes)))
}

fn describe(details: &AppDetails, rollout: Option<&Rollout>, volumes: &[VolumeStatus]) -> String {
    let app = &details.app;
    let mut lines = vec![
        format!("name:      {}", app.name),
        format!("cluster:   {}", app.cluster),
        format!("url:       {}", describe_url(app)),
        format!("state:     {}", state(app)),
    ];
    if let Some(rollout) = rollout {
        let release = rollout.release.map(|number| format!(" (release {number})")).unwrap_or_default();
        lines.push(format!("rollout:   {:?}{release}: {}", rollout.phase, rollout.message));
        lines.extend(rollout.warnings.iter().map(|warning| format!("warning:   {warning}")));
    }
    if rollout.is_none() {
        lines.extend(app.failure.iter().map(|cause| format!("failure:   {cause}")));
    }
    if let Some(crash) = &details.crash {
        lines.push(format!("restarts:  {}; the container of {} last {}", crash.restarts, crash.pod, crash.cause));
        lines.extend(indented(crash.log.as_deref()));
    }
    lines.extend(app.project.iter().map(|project| format!("project:   {project}")));
    lines.extend(details.depends_on.iter().map(|other| format!("needs:     {other}")));
    if !details.release_command.is_empty() {
        lines.push(format!("release:   {}", details.release_command.join(" ")));
    }
    lines.extend(details.port.map(|port| format!("port:      {port}")));
    lines.extend(details.env.iter().map(|(name, value)| format!("variable:  {name}={}", value.escape_debug())));
    lines.extend(details.secrets.iter().map(|name| format!("secret:    {name}")));
    for (path, claim) in &details.volumes {
        let status = volumes.iter().find(|volume| volume.claim == *claim);
        let usage = status.map(|volume| format!(": {}", volume.describe_use())).unwrap_or_default();
        lines.push(format!("volume:    {path} (claim {claim}){usage}"));
    }
    lines.extend(details.domains.iter().map(|host| format!("host:      {host}")));
    let rows: Vec<_> = details.releases.iter().map(release_row).collect();
    lines.push(String::new());
    lines.push(table(&["RELEASE", "OUTCOME", "DEPLOYED", "AUTHOR", "CHANGES", "IMAGE"], &rows).trim_end().to_owned());
    for release in &details.releases {
        if let Some(cause) = &release.cause {
            lines.push(format!("release {} has failed: {cause}", release.revision));
            lines.extend(indented(release.log.as_deref()));
        }
    }
    lines.join("\n")
}

fn indented(log: Option<&str>) -> impl Iterator<Item = String> {
    log.unwrap_or_default().lines().map(|line| format!("    {line}"))
}

fn release_row(release: &Release) -> Vec<String> {
    let or_dash = |text: String| if text.is_empty() { "-".to_owned() } else { text };
    let time = release.deployed_at.parse::<jiff::Timestamp>().map(|time| format!("{time:.0}"));
    let note = if release.assumed { " (assumed)" } else { "" };
    vec![
        format!("{}{}", release.revision, if release.current { " (current)" } else { "" }),
        format!("{:?}{note}", release.outcome),
        or_dash(time.unwrap_or_default()),
        or_dash(release.author.clone().unwrap_or_default()),
        or_dash(release.changes.join(", ")),
        release.image.clone(),
    ]
}

async fn roll_back(
    target: &Target,
    output: Format,
    name: &str,
    rollback: &Rollback,
    wait: Option<&WaitFlags>,
) -> Result<()> {
    let release = target.roll_back(name, rollback).await?;
    release.warnings.iter().for_each(|warning| eprintln!("warning: {}", printable(warning)));
    release.effects.iter().for_each(|effect| eprintln!("note: {}", printable(effect)));
    let mut state = "is returning to";
    if let Some(flags) = wait {
        Wait { target, name, deployed_at: &release.deployed_at, flags }.run().await?;
        state = "runs";
    }
    output.print(&release, || {
        printable(&format!("{name} {state} the former release {} ({})", release.revision, release.image))
    })
}

async fn delete(target: &Target, output: Format, name: &str, delete_volumes: bool, no_wait: bool) -> Result<()> {
    let deleted = target.delete_app(name, delete_volumes).await?;
    if !no_wait {
        let started = Instant::now();
        let _status = StatusLine::start(format!("stopping the Pods of {name}"));
        while target.find_app(name).await?.is_some() {
            ensure!(started.elapsed() < DELETION_TIMEOUT, "{name} still has Pods after {DELETION_TIMEOUT:?}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    output.print(&deleted, || {
        let mut lines = vec![format!("app {name} is {}", if no_wait { "being deleted" } else { "deleted" })];
        let describe_claim = |claim| format!("the volume {claim} keeps its data");
        lines.extend(deleted.kept_claims.iter().map(describe_claim));
        if let Some(secret) = &deleted.kept_secret {
            lines.push(format!("the Secret {secret} keeps its values"));
            lines.push(format!("deploy {name} again to use them, or repeat this with --delete-volumes to delete them"));
        }
        printable(&lines.join("\n"))
    })
}
