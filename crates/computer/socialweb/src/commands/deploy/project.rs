//! `deploy` with a Compose file: translates it, supplies the images, and submits the project.

mod watch;

use super::target::Target;
use super::{check_cluster_name, cluster_settings, images, report_cluster, to_yaml, unless_interrupted};
use crate::arguments::deploy::DeployOptions;
use crate::commands::cluster::access::print_visit_note;
use crate::compose;
use crate::output::Format;
use crate::paths::Paths;
use crate::program::PROGRAM;
use crate::remote::printable;
use anyhow::{Context, Result, bail};
use deploy::project::{DeployedProject, Plan, Project, front_service};
use serde_json::{Value, json};
use std::path::Path;
use std::process::ExitCode;
use watch::Watch;

pub(super) async fn run(paths: &Paths, output: Format, options: &DeployOptions, file: &Path) -> Result<ExitCode> {
    reject_container_flags(options)?;
    let mut translation = compose::read(file, options.name.as_deref(), &options.env_files, options.architecture)?;
    warn(&std::mem::take(&mut translation.warnings));
    apply_flags(&mut translation.project, options)?;
    Plan::new(&translation.project)?;
    let cluster = options.cluster.clone().unwrap_or_else(|| translation.project.name.clone());
    check_cluster_name(&cluster)?;
    let target = Target::new(super::connect(paths, options).await?, cluster);
    let mut cluster_settings = cluster_settings(options);
    cluster_settings.origin = Some(super::origin::find(file, &translation.project.name, options)?);
    // A mistake should not cost a build, and an image that is deployed needs no upload.
    let preview = target.deploy_project(&translation.project, &cluster_settings, true).await?;
    if let Some(name) = preview.removed.iter().find(|name| translation.inactive.contains(name)) {
        bail!(
            "this run would delete {name}, because its profile is not active; list the profile in COMPOSE_PROFILES, or run \
             `app delete {name} --cluster {}` first",
            target.cluster
        );
    }
    images::resolve(&target.backend, &mut translation, &preview, options.dry_run).await?;
    warn(&translation.warnings);
    let project = &translation.project;
    let deployed = target.deploy_project(project, &cluster_settings, options.dry_run).await?;
    warn(&deployed.warnings);
    for name in &deployed.removed {
        eprintln!("{} is no longer in the project, so the run deletes it and keeps its volumes", printable(name));
    }
    if options.dry_run {
        eprintln!(
            "note: a dry run builds and reads no image, so it lacks changes of code and new images' volumes. \
             Secret values are left empty"
        );
        let manifests = to_yaml(&deployed.objects);
        output.print(&json!({"apiVersion": "v1", "kind": "List", "items": deployed.objects}), || manifests)?;
        return Ok(ExitCode::SUCCESS);
    }
    let cluster = &target.cluster;
    let note = format!(
        "the run continues on the server; `{PROGRAM} app list --cluster {cluster}` shows its services, and \
         deploying the earlier version of the project undoes it"
    );
    let steps = async {
        report_cluster(&target.cluster, deployed.cluster_created, options.fork_of.as_deref(), deployed.expires_at);
        target.report_new_fork(&cluster_settings, deployed.cluster_created);
        report_changes(&deployed);
        if !options.no_wait {
            let outcome = Watch { target: &target, deployed: &deployed, flags: &options.wait }.run().await;
            target.report_blocked(outcome).await?;
        }
        if deployed.services.iter().any(|service| service.url.is_some()) {
            print_visit_note(&target.backend, &target.cluster).await;
        }
        print_result(output, &target.cluster, project, &deployed)
    };
    unless_interrupted(Box::pin(steps), &note).await
}

fn warn(warnings: &[String]) {
    warnings.iter().for_each(|warning| eprintln!("warning: {}", printable(warning)));
}

fn reject_container_flags(options: &DeployOptions) -> Result<()> {
    let flags = [
        ("a command", !options.command.is_empty() || options.reset_command),
        ("--port", options.port.is_some()),
        ("--env", !options.env.is_empty()),
        ("--secret", !options.secrets.is_empty()),
        ("--url-env", !options.url_env.is_empty()),
        ("--volume", !options.volumes.is_empty()),
        ("--memory", options.memory.is_some()),
        ("--cpu", options.cpu.is_some()),
        ("--health-path", options.health_path.is_some()),
        ("--health-command", options.health_command.is_some()),
        ("--release-command", options.release_command.is_some()),
        ("--depends-on", options.depends_on.is_some()),
        ("--replicas", options.replicas.is_some()),
        ("--url", options.url),
        ("--no-url", options.no_url),
        ("--url-access", options.url_access.is_some()),
        (
            "--unset of a variable or a mount",
            options.unset.iter().any(|item| !item.contains('.') || item.starts_with('/')),
        ),
    ];
    if let Some((flag, _)) = flags.iter().find(|(_, is_given)| *is_given) {
        bail!("{flag} applies to a single image; for a project, change the service in the Compose file");
    }
    Ok(())
}

fn apply_flags(project: &mut Project, options: &DeployOptions) -> Result<()> {
    project.timeout_seconds = Some(options.wait.timeout);
    for service in &mut project.services {
        service.removed_domains.clone_from(&options.unset);
        // The source of a preview has that name.
        if options.fork_of.is_some() {
            service.short_name = None;
        }
    }
    if options.short_name.is_none() && options.domains.is_empty() {
        return Ok(());
    }
    let index = front_service(&project.services).context(
        "--short-name and --domain need one service with a URL in front of the others; set \
         them in a service's x-socialweb",
    )?;
    let service = &mut project.services[index];
    service.short_name = options.short_name.clone().or(service.short_name.take());
    service.added_domains.clone_from(&options.domains);
    Ok(())
}

fn report_changes(deployed: &DeployedProject) {
    let changed: Vec<&str> =
        deployed.services.iter().filter(|service| service.changed).map(|service| &*service.name).collect();
    if changed.is_empty() {
        eprintln!("applied the project; no service has changed");
    } else {
        eprintln!("applied new releases of {}", printable(&changed.join(", ")));
    }
}

/// Prints the URLs, first that of the service in front.
fn print_result(output: Format, cluster: &str, project: &Project, deployed: &DeployedProject) -> Result<()> {
    let front = front_service(&project.services).map(|index| &project.services[index].name);
    let mut services: Vec<_> = deployed.services.iter().collect();
    services.sort_by_key(|service| Some(&service.name) != front);
    let urls: Vec<&str> = services.iter().filter_map(|service| service.url.as_deref()).collect();
    if urls.is_empty() && project.services.iter().any(|service| service.has_url) {
        eprintln!("warning: {}", deploy::NO_INGRESS);
    }
    let services: Vec<Value> = deployed
        .services
        .iter()
        .map(|service| json!({"name": service.name, "changed": service.changed, "url": service.url}))
        .collect();
    let result = json!({"cluster": cluster, "namespace": deploy::NAMESPACE, "name": project.name, "url": urls.first(), "services": services});
    output.print(&result, || {
        if urls.is_empty() { format!("project {} is in {cluster}", project.name) } else { printable(&urls.join("\n")) }
    })
}
