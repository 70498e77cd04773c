//! `deploy`: runs an image or a project in a cluster, waits until its URL answers, and prints that URL.
//!
//! The gateway builds the objects, with the `deploy` crate.

mod command_output;
mod images;
mod origin;
mod probe;
mod project;
mod source;
mod target;
mod wait;

pub(super) use command_output::CommandOutput;
pub(super) use target::{Target, list_cluster_apps};
pub(super) use wait::{OUTAGE_TIMEOUT, Wait, is_outage};

use super::cluster::{Backend, access};
use super::signals::Signals;
use super::target::Change;
use crate::arguments::deploy::DeployOptions;
use crate::output::Format;
use crate::paths::Paths;
use crate::program::PROGRAM;
use crate::remote::printable;
use anyhow::{Context, Result, bail, ensure};
use apimachinery::parse::yaml;
use apimachinery::validation::dns1123_label;
use deploy::{ClusterSettings, Deployed, HealthCheck, Settings};
use serde_json::{Value, json};
use source::Source;
use std::collections::BTreeMap;
use std::process::ExitCode;
use target::Run;

/// Runs the command.
pub(crate) async fn run(paths: &Paths, output: Format, options: DeployOptions) -> Result<ExitCode> {
    if options.from.is_none()
        && let Some(file) = crate::compose::find(&options.image)
    {
        return project::run(paths, output, &options, &file).await;
    }
    let source = Source::find(&options.image, options.from, options.architecture)?;
    let image = &options.image;
    if options.from.is_none() && !source.is_uploaded() && std::path::Path::new(image).is_dir() {
        eprintln!("note: {image} names an image; write ./{image} to deploy the directory");
    }
    let mut settings = settings(&options, &source)?;
    let cluster = options.cluster.clone().unwrap_or_else(|| settings.name.clone());
    let backend = connect(paths, &options).await?;
    settings.image = source.preview_reference(&backend, &settings.name);
    settings.validate()?;
    check_cluster_name(&cluster)?;
    let mut cluster_settings = cluster_settings(&options);
    if let Source::Directory(directory) = &source {
        let origin = origin::find(directory, &settings.name, &options)?;
        settings.image_source = settings.image_source.map(|name| origin.image_source(&name));
        cluster_settings.origin = Some(origin);
    }
    let source = if options.dry_run { source } else { source.build(options.architecture)? };
    settings.image_defaults = source.image_defaults(options.architecture)?;
    let target = Target::new(backend, cluster);
    let run = Run { settings: &settings, cluster_settings: &cluster_settings, dry_run: false };
    if options.dry_run {
        if source.is_uploaded() {
            eprintln!("note: a dry run uploads no image, so the manifests have a placeholder for its version");
        } else {
            eprintln!(
                "note: the manifests may lack the image's volumes, which the server adds when a node has pulled it"
            );
        }
        let deployed = target.deploy(Run { dry_run: true, ..run }).await?;
        report_warnings(&deployed);
        let manifests = to_yaml(&deployed.objects);
        output.print(&json!({"apiVersion": "v1", "kind": "List", "items": deployed.objects}), || manifests)?;
        return Ok(ExitCode::SUCCESS);
    }
    // A mistake in the settings should not cost an upload.
    if source.is_uploaded() {
        target.deploy(Run { dry_run: true, ..run }).await?;
    }
    settings.image = source.upload(&target.backend, &settings.name, options.architecture).await?;
    let run = Run { settings: &settings, cluster_settings: &cluster_settings, dry_run: false };
    let deployed = target.deploy(run).await?;
    let app = format!("{} --cluster {}", deployed.name, target.cluster);
    let note = if deployed.unchanged {
        format!("the app keeps its release; `{PROGRAM} app get {app}` shows it")
    } else {
        format!(
            "the release continues on the server; `{PROGRAM} app get {app}` shows it, and \
             `{PROGRAM} app rollback {app}` returns to an earlier one"
        )
    };
    unless_interrupted(Box::pin(follow(&target, output, &options, &cluster_settings, &deployed)), &note).await
}

/// Runs the steps that follow a submission. A signal ends only these steps, so `note` tells what the server still does.
async fn unless_interrupted(steps: impl Future<Output = Result<()>>, note: &str) -> Result<ExitCode> {
    let signals = Signals::new().context("cannot handle signals")?;
    match signals.unless_received(steps).await {
        Ok(result) => result.map(|()| ExitCode::SUCCESS),
        Err(code) => {
            super::stdio::note(&printable(&format!("stopped waiting, but {note}")));
            Ok(code)
        }
    }
}

/// Reports a submitted release, waits for it, and prints its URL.
async fn follow(
    target: &Target,
    output: Format,
    options: &DeployOptions,
    cluster_settings: &ClusterSettings,
    deployed: &Deployed,
) -> Result<()> {
    report_cluster(&target.cluster, deployed.cluster_created, options.fork_of.as_deref(), deployed.expires_at);
    target.report_new_fork(cluster_settings, deployed.cluster_created);
    report_objects(deployed);
    report_warnings(deployed);
    let Deployed { cluster, name, namespace, image, url, .. } = deployed;
    if deployed.unchanged {
        let state = if deployed.notes.is_empty() { "is unchanged, and is" } else { "is" };
        eprintln!("{} {state} not restarted", printable(name));
        if !options.no_wait {
            wait_for_unchanged(target, name, options).await?;
        }
    } else if !options.no_wait {
        let wait = Wait { target, name, deployed_at: deployed.deployed_at(), flags: &options.wait };
        target.report_blocked(wait.run_with_command(deployed.cluster_created).await).await?;
    } else if url.is_none() && deployed.objects.iter().any(|object| object["kind"] == "Ingress") {
        eprintln!("warning: {}", deploy::NO_INGRESS);
    }
    if url.is_some() {
        access::print_visit_note(&target.backend, &target.cluster).await;
        if deployed.has_private_url && options.url_access.is_none() {
            print_private_url_note(target, deployed).await;
        }
    }
    let result = json!({"cluster": cluster, "namespace": namespace, "name": name, "image": image, "url": url});
    output.print(&result, || printable(&url.clone().unwrap_or_else(|| format!("deployment {name} is in {cluster}"))))
}

/// Connects to the server, and checks the login before the run spends time on a build.
async fn connect(paths: &Paths, options: &DeployOptions) -> Result<Backend> {
    let session = super::target::connect(paths, &options.target, Change::None).await?;
    if !session.login.is_local() {
        session.describe().await?;
    }
    Ok(Backend::new(session))
}

/// A private cluster has its own note.
async fn print_private_url_note(target: &Target, deployed: &Deployed) {
    let Deployed { cluster, name, url, .. } = deployed;
    if target.backend.get(cluster).await.is_ok_and(|cluster| cluster.is_private()) {
        return;
    }
    let note = format!(
        "the URL of {name} is private; `{PROGRAM} cluster access create-link {cluster} LABEL --url {}` prints a link that \
         opens it, and --url-access public opens it to everyone",
        url.as_deref().unwrap_or_default()
    );
    eprintln!("{}", printable(&note));
}

/// Checks that the release which the run has kept is ready, unless its cluster sleeps.
async fn wait_for_unchanged(target: &Target, name: &str, options: &DeployOptions) -> Result<()> {
    if target.backend.get(&target.cluster).await?.is_asleep() {
        return Ok(());
    }
    let deployed_at = target.rollout(name).await?.deployed_at.unwrap_or_default();
    Wait { target, name, deployed_at: &deployed_at, flags: &options.wait }.run_until_app_serves().await
}

fn check_cluster_name(name: &str) -> Result<()> {
    ensure!(
        dns1123_label(name).is_empty(),
        "--cluster must have 1 to 63 lowercase letters, digits or hyphens, and no hyphen at either end"
    );
    Ok(())
}

/// Converts the flags. The image is not set yet.
fn settings(options: &DeployOptions, source: &Source) -> Result<Settings> {
    let mut settings = Settings::default();
    let name = options.name.clone().or_else(|| source.default_name());
    settings.name = name.with_context(|| format!("cannot derive a name from {:?}; pass --name", options.image))?;
    settings.is_name_inferred = options.name.is_none();
    settings.image_source = source.own_name(options.architecture);
    settings.url_access = options.url_access;
    settings.port = options.port.map(u32::from);
    settings.env = variables("--env", &options.env)?;
    for argument in &options.url_env {
        let (key, source) = argument.split_once('=').unwrap_or((argument, &settings.name));
        settings.url_variables.insert(key.to_owned(), source.to_owned());
    }
    for file in &options.env_files {
        settings.secrets.extend(crate::dotenv::read(file)?);
    }
    settings.secrets.retain(|key, _| {
        !settings.env.contains_key(key) && !settings.url_variables.contains_key(key) && !options.unset.contains(key)
    });
    settings.secrets.extend(variables("--secret", &options.secrets)?);
    settings.has_url = (options.url || options.no_url).then_some(options.url);
    settings.release_command = options.release_command.as_deref().map(shell_command);
    settings.depends_on =
        options.depends_on.as_ref().map(|apps| apps.iter().filter(|app| !app.is_empty()).cloned().collect());
    if let Some(script) = &options.health_command {
        settings.health_check.insert(HealthCheck::default()).command = shell_command(script);
    }
    settings.volumes.clone_from(&options.volumes);
    settings.architecture = options.architecture;
    settings.replicas = options.replicas;
    settings.memory_mib = options.memory;
    settings.cpu_millis = options.cpu;
    settings.health_path.clone_from(&options.health_path);
    settings.domains.clone_from(&options.domains);
    settings.short_name.clone_from(&options.short_name);
    settings.command = (options.reset_command || !options.command.is_empty()).then(|| options.command.clone());
    settings.unset = options.unset.iter().cloned().collect();
    settings.timeout_seconds = Some(options.wait.timeout);
    settings.normalize_domains();
    Ok(settings)
}

/// An empty script gives no command.
fn shell_command(script: &str) -> Vec<String> {
    if script.is_empty() { Vec::new() } else { ["/bin/sh", "-c", script].map(str::to_owned).into() }
}

fn cluster_settings(options: &DeployOptions) -> ClusterSettings {
    ClusterSettings {
        fork_of: options.fork_of.clone(),
        expires_after_seconds: options.expires_after,
        sleep_mode: options.sleep_mode,
        access: options.access,
        outbound: options.isolation.change().outbound,
        suspend_cron_jobs: options.isolation.change().suspend_cron_jobs,
        ..ClusterSettings::default()
    }
}

/// Parses `KEY=VALUE` and `KEY`. No error contains an argument, which may be a secret's value without its key.
fn variables(flag: &str, arguments: &[String]) -> Result<BTreeMap<String, String>> {
    let mut variables = BTreeMap::new();
    for (position, argument) in (1..).zip(arguments) {
        let (key, value) = match argument.split_once('=') {
            Some((key, value)) => (key, value.to_owned()),
            None => match std::env::var(argument) {
                Ok(value) => (argument.as_str(), value),
                Err(std::env::VarError::NotUnicode(_)) => {
                    bail!("the value of the {flag} at position {position} is not UTF-8; encode it, as with base64")
                }
                Err(std::env::VarError::NotPresent) => {
                    bail!("the {flag} at position {position} names no exported variable; export it, or write KEY=VALUE")
                }
            },
        };
        ensure!(
            variables.insert(key.to_owned(), value).is_none(),
            "the {flag} at position {position} repeats an earlier key"
        );
    }
    Ok(variables)
}

fn to_yaml(objects: &[Value]) -> String {
    objects.iter().map(yaml::from_json).collect::<Vec<_>>().join("---\n")
}

fn report_cluster(name: &str, is_new: bool, fork_of: Option<&str>, expires_at: Option<jiff::Timestamp>) {
    if is_new {
        eprintln!("created the cluster {name}, which sleeps while it has no traffic");
        if let Some(source) = fork_of {
            eprintln!("copied the objects and volumes of {source}");
        }
    }
    if let Some(time) = expires_at {
        eprintln!("the cluster {name} expires at {time:.0}");
    }
}

fn report_objects(deployed: &Deployed) {
    let describe = |object: &Value| {
        let [kind, name] = [&object["kind"], &object["metadata"]["name"]].map(|text| text.as_str().unwrap_or_default());
        format!("{}/{name}", kind.to_lowercase())
    };
    eprintln!("applied {}", printable(&deployed.objects.iter().map(describe).collect::<Vec<_>>().join(", ")));
}

fn report_warnings(deployed: &Deployed) {
    deployed.notes.iter().for_each(|note| eprintln!("note: {}", printable(note)));
    deployed.warnings.iter().for_each(|warning| eprintln!("warning: {}", printable(warning)));
}
