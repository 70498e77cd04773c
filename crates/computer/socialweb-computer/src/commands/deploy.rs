//! `deploy`: runs an image in a cluster, waits for its rollout, and prints its URL.
//!
//! The `deploy` crate builds the objects. For the local server it runs in this process, and otherwise in the gateway.

mod source;
mod target;

use super::cluster::connect_to_target;
use crate::arguments::deploy::DeployOptions;
use crate::output::{Format, Progress};
use crate::paths::Paths;
use crate::remote::printable;
use anyhow::{Context, Result, anyhow, bail, ensure};
use apimachinery::parse::yaml;
use apimachinery::validation::dns1123_label;
use deploy::{Deployed, Phase, Rollout, Settings};
use serde_json::{Value, json};
use source::Source;
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use target::Target;

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs the command.
pub(crate) async fn run(paths: &Paths, output: Format, options: DeployOptions) -> Result<ExitCode> {
    let source = Source::find(&options.image, options.from, options.architecture)?;
    let mut settings = settings(&options, &source)?;
    let cluster = options.cluster.clone().unwrap_or_else(|| settings.name.clone());
    let backend = connect_to_target(paths, options.local, &options.remote, None).await?;
    settings.image = source.preview_reference(&backend, &settings.name);
    settings.validate()?;
    ensure!(
        dns1123_label(&cluster).is_empty(),
        "--cluster must have 1 to 63 lowercase letters, digits or hyphens, and no hyphen at either end"
    );
    let target = Target::new(backend, cluster);
    if options.dry_run {
        if source.is_uploaded() {
            eprintln!("note: a dry run uploads no image, so the manifests have a placeholder for its version");
        }
        let deployed = target.deploy(&settings, true).await?;
        let manifests = to_yaml(&deployed.objects);
        output.print(&json!({"apiVersion": "v1", "kind": "List", "items": deployed.objects}), || manifests)?;
        return Ok(ExitCode::SUCCESS);
    }
    if source.is_uploaded() {
        // A mistake in the settings should not cost an upload.
        target.deploy(&settings, true).await?;
        settings.image = source.upload(paths, &target.backend, &settings.name, options.architecture).await?;
    }
    let deployed = target.deploy(&settings, false).await?;
    report_objects(&deployed);
    if !options.no_wait {
        let rollout = wait(&target, &settings.name, Duration::from_secs(options.timeout.into())).await?;
        rollout.warnings.iter().for_each(|warning| eprintln!("warning: {}", printable(warning)));
    } else if deployed.url.is_none() {
        eprintln!("warning: {}", deploy::NO_INGRESS);
    }
    let Deployed { cluster, name, namespace, image, url, .. } = &deployed;
    let result = json!({"cluster": cluster, "namespace": namespace, "name": name, "image": image, "url": url});
    output
        .print(&result, || printable(&url.clone().unwrap_or_else(|| format!("deployment {name} is in {cluster}"))))?;
    Ok(ExitCode::SUCCESS)
}

/// Converts the flags. The image is not set yet.
fn settings(options: &DeployOptions, source: &Source) -> Result<Settings> {
    let mut settings = Settings::default();
    let name = options.name.clone().or_else(|| source.default_name());
    settings.name = name.with_context(|| format!("cannot derive a name from {:?}; pass --name", options.image))?;
    settings.port = options.port.map(u32::from);
    settings.env = variables("--env", &options.env)?;
    settings.secrets = variables("--secret", &options.secrets)?;
    settings.volumes.clone_from(&options.volumes);
    settings.architecture = options.architecture;
    settings.replicas = options.replicas;
    settings.domains = options.domains.iter().map(|domain| domain.to_ascii_lowercase()).collect();
    settings.command = (options.reset_command || !options.command.is_empty()).then(|| options.command.clone());
    settings.unset = options.unset.iter().cloned().collect();
    Ok(settings)
}

/// Parses `KEY=VALUE` and `KEY`. No error contains an argument, which may be a secret's value without its key.
fn variables(flag: &str, arguments: &[String]) -> Result<BTreeMap<String, String>> {
    let mut variables = BTreeMap::new();
    for (position, argument) in (1..).zip(arguments) {
        let (key, value) = match argument.split_once('=') {
            Some((key, value)) => (key, value.to_owned()),
            None => match std::env::var(argument) {
                Ok(value) => (argument.as_str(), value),
                Err(_) => {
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

fn report_objects(deployed: &Deployed) {
    if deployed.cluster_created {
        eprintln!("created the cluster {}, which sleeps while it has no traffic", printable(&deployed.cluster));
    }
    let describe = |object: &Value| {
        let [kind, name] = [&object["kind"], &object["metadata"]["name"]].map(|text| text.as_str().unwrap_or_default());
        format!("{}/{name}", kind.to_lowercase())
    };
    eprintln!("applied {}", printable(&deployed.objects.iter().map(describe).collect::<Vec<_>>().join(", ")));
}

/// Shows the steps of the rollout until it is ready. A failure becomes an error with the cause and the log.
async fn wait(target: &Target, name: &str, timeout: Duration) -> Result<Rollout> {
    let (started, mut progress) = (Instant::now(), Progress::new());
    loop {
        let rollout = target.rollout(name).await?;
        let message = printable(&rollout.message);
        match rollout.phase {
            Phase::Ready => return Ok(rollout),
            Phase::Failed => return Err(describe_failure(name, &rollout)),
            _ => progress.update(&message),
        }
        ensure!(
            started.elapsed() < timeout,
            "{name} is not ready after {timeout:?}: {message}. The rollout continues; pass a longer --timeout to wait"
        );
        tokio::time::sleep((started.elapsed() / 40).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)).await;
    }
}

fn describe_failure(name: &str, rollout: &Rollout) -> anyhow::Error {
    let mut lines = vec![format!("the rollout of {name} has failed: {}", rollout.message)];
    if let (Some(pod), Some(log)) = (&rollout.pod, &rollout.log) {
        lines.push(format!("the log of Pod {pod} ends with:"));
        lines.extend(log.lines().map(|line| format!("  {line}")));
    }
    lines.push("the cluster keeps trying; fix the cause and deploy again".to_owned());
    anyhow!(printable(&lines.join("\n")))
}
