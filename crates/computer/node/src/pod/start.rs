//! Starts a container: pulls its image, builds its spec, starts the process and runs the `postStart` hook.

use super::claims::claim_of;
use super::context::{Context, hostname, uses_host_network};
use super::env::{self, environment, expand, service_variables};
use super::model::container;
use super::probe::{self, Target};
use super::resources;
use super::sandbox::PodSandbox;
use super::shared::{SHM, shared_memory, shared_namespaces};
use super::volumes::sub_path;
use super::worker::Report;
use crate::container::{BindMount, ContainerSpec, Resources, Seccomp, Security, UserSpec, logs};
use crate::image::{PreparedImage, PullPolicy, pull_secrets};
use crate::net::pods::PodNetwork;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod, Secret};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc};

/// A request to start a container.
pub(crate) struct Job {
    pub(crate) pod: Arc<Pod>,
    pub(crate) name: String,
    pub(crate) attempt: u32,
    pub(crate) sandbox: PodSandbox,
    /// Cancels the start during the image pull.
    pub(crate) cancel: Arc<Notify>,
}

/// The Kubernetes reason and message of a failed start.
struct Failure(&'static str, String);

/// Starts a container and reports the result.
pub(crate) async fn start(context: Arc<Context>, job: Job, reports: mpsc::Sender<Report>) {
    let name = job.name.clone();
    let report = match pull_and_start(&context, &job, &reports).await {
        Ok(Some((id, at))) => {
            let _ = reports.send(Report::Started { name: name.clone(), id: id.clone(), at }).await;
            hook(&context, &job, &id).await;
            return;
        }
        Ok(None) => Report::Cancelled { name },
        Err(Failure("StartError", message)) => Report::NotStarted { name, message },
        Err(Failure(reason, message)) => Report::StartFailed { name, reason, message },
    };
    let _ = reports.send(report).await;
}

async fn pull_and_start(
    context: &Context,
    job: &Job,
    reports: &mpsc::Sender<Report>,
) -> Result<Option<(String, Timestamp)>, Failure> {
    let pod = &*job.pod;
    let Some((_, spec)) = container(pod, &job.name) else {
        return Err(Failure("CreateContainerConfigError", format!("container {:?} is not in the spec", job.name)));
    };
    let container_name = Some(job.name.as_str());
    let image = tokio::select! {
        image = pull(context, pod, &spec) => image?,
        () = job.cancel.notified() => return Ok(None),
    };
    let _ = reports.send(Report::Pulled { name: job.name.clone(), image_id: image_id(&image) }).await;
    let result = build_spec(context, job, &spec, image).await;
    let built = result.map_err(|message| {
        context.recorder.pod(pod, container_name, true, "Failed", format!("Error: {message}"));
        Failure("CreateContainerConfigError", message)
    })?;
    match context.engine.start(&built).await {
        Ok(started) => {
            context.recorder.pod(pod, container_name, false, "Created", format!("Container created: {}", spec.name));
            context.recorder.pod(pod, container_name, false, "Started", format!("Container started: {}", spec.name));
            Ok(Some((started.id, Timestamp::now())))
        }
        Err(message) => {
            context.recorder.pod(pod, container_name, true, "Failed", format!("Error: {message}"));
            Err(Failure("StartError", message))
        }
    }
}

fn image_id(image: &PreparedImage) -> String {
    image.repo_digest.clone().unwrap_or_else(|| image.id.clone())
}

async fn pull(context: &Context, pod: &Pod, spec: &Container) -> Result<PreparedImage, Failure> {
    let name = spec.image.as_deref().unwrap_or_default();
    let container_name = Some(spec.name.as_str());
    let policy = match spec.image_pull_policy.as_deref() {
        Some("Always") => PullPolicy::Always,
        Some("Never") => PullPolicy::Never,
        _ => PullPolicy::IfNotPresent,
    };
    let failed = |error: String| {
        context.recorder.pod(pod, container_name, true, "Failed", format!("Failed to pull image {name:?}: {error}"));
        context.recorder.pod(pod, container_name, true, "Failed", "Error: ErrImagePull");
        Failure("ErrImagePull", format!("failed to pull image {name:?}: {error}"))
    };
    let present = match policy {
        PullPolicy::Always => None,
        _ => context.engine.find_image(name).await.map_err(failed)?,
    };
    if let Some(image) = present {
        let message = format!("Container image {name:?} already present on machine");
        context.recorder.pod(pod, container_name, false, "Pulled", message);
        return Ok(image);
    }
    if policy == PullPolicy::Never {
        let message = format!("Container image {name:?} is not present with pull policy of Never");
        context.recorder.pod(pod, container_name, true, "ErrImageNeverPull", message.clone());
        return Err(Failure("ErrImageNeverPull", message));
    }
    context.recorder.pod(pod, container_name, false, "Pulling", format!("Pulling image {name:?}"));
    let pull_started = std::time::Instant::now();
    let credentials = pull_secrets::credentials(&read_pull_secrets(context, pod).await, name);
    let warn = |cause| {
        context.recorder.pod(pod, container_name, true, "PullRetry", format!("Pulling image {name:?}: {cause}"))
    };
    let image = context.engine.pull_image(name, credentials, &warn).await.map_err(failed)?;
    let message = format!("Successfully pulled image {name:?} in {:?}", pull_started.elapsed());
    context.recorder.pod(pod, container_name, false, "Pulled", message);
    Ok(image)
}

/// Reads the Pod's pull secrets, and records an Event for each that is unavailable.
async fn read_pull_secrets(context: &Context, pod: &Pod) -> Vec<Secret> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let references = pod.spec.as_ref().and_then(|spec| spec.image_pull_secrets.as_deref()).unwrap_or_default();
    let mut secrets = Vec::new();
    for reference in references {
        if let Ok(Some(secret)) = context.client.get(namespace, &reference.name).await {
            secrets.push(secret);
        } else {
            let message = format!("Cannot read the image pull secret {:?}; pulling without it", reference.name);
            context.recorder.pod(pod, None, true, "FailedToRetrieveImagePullSecret", message);
        }
    }
    secrets
}

async fn build_spec(
    context: &Context,
    job: &Job,
    spec: &Container,
    image: PreparedImage,
) -> Result<ContainerSpec, String> {
    let pod = &*job.pod;
    let pod_spec = pod.spec.as_ref().ok_or("the Pod has no spec")?;
    let uid = pod.metadata.uid.clone().unwrap_or_default();
    let namespace = pod.metadata.namespace.clone().unwrap_or_default();
    let pod_name = pod.metadata.name.clone().unwrap_or_default();
    let runtime_info = context.runtime_info(job.sandbox.network.as_ref().map(|network| network.address));
    let references = context
        .references(&namespace, env::referenced_objects(spec))
        .await
        .map_err(|error| runtime::error_chain(&error).to_string())?;
    let services = services(context, pod, &namespace);
    let variables = environment(pod, spec, &services, &references, &runtime_info)?;
    let known: BTreeMap<String, String> = variables.iter().cloned().collect();
    let expanded = |words: &Option<Vec<String>>| -> Vec<String> {
        words.iter().flatten().map(|word| expand(word, &known)).collect()
    };
    let host = hostname(pod, &context.node);
    let (command, args) = (expanded(&spec.command), expanded(&spec.args));
    // Later entries take precedence, so the Pod can override HOSTNAME.
    let mut environment = vec![("HOSTNAME".to_owned(), host.clone())];
    environment.extend(variables);
    let (user, security) = security(pod, spec, &image)?;
    let shared_namespaces = shared_namespaces(context, pod, &spec.name, &job.sandbox).await?;
    let limits = resources::limits(spec);
    let log_path = logs::path(&context.log_root, &namespace, &pod_name, &uid, &spec.name, job.attempt);
    let mounts = {
        let (pod, spec) = (job.pod.clone(), spec.clone());
        let (root, attempt) = (context.pod_dir(&uid), job.attempt);
        let memory = shared_memory(context, &pod);
        runtime::spawn_blocking(move || mounts(&root, memory, &pod, &spec, attempt, &known))
            .await
            .map_err(|_| "the mounts could not be prepared".to_owned())??
    };
    Ok(ContainerSpec {
        pod_uid: uid,
        name: spec.name.clone(),
        attempt: job.attempt,
        image,
        command,
        args,
        env: environment,
        working_dir: spec.working_dir.as_ref().filter(|dir| !dir.is_empty()).map(PathBuf::from),
        user,
        hostname: host,
        network_namespace: job.sandbox.network.as_ref().map(|network| network.namespace.clone()),
        ipc_namespace: shared_namespaces.ipc,
        pid_namespace: shared_namespaces.pid,
        mounts,
        resources: Resources {
            cpu_shares: Some(limits.cpu_shares),
            cpu_quota: limits.cpu_quota,
            memory_limit: limits.memory,
            pids_limit: None,
            oom_score_adj: Some(resources::oom_score(pod, spec, context.memory)),
        },
        read_only_root: spec.security_context.as_ref().and_then(|s| s.read_only_root_filesystem) == Some(true),
        security,
        tty: spec.tty == Some(true),
        stdin: spec.stdin == Some(true),
        stdin_once: spec.stdin_once == Some(true),
        log_path,
        sysctls: sysctls(pod_spec),
    })
}

fn sysctls(spec: &k8s_openapi::api::core::v1::PodSpec) -> BTreeMap<String, String> {
    let list = spec.security_context.iter().flat_map(|context| context.sysctls.iter().flatten());
    list.map(|sysctl| (sysctl.name.clone(), sysctl.value.clone())).collect()
}

/// Returns the Pod's service link variables.
fn services(context: &Context, pod: &Pod, namespace: &str) -> Vec<(String, String)> {
    let Some(services) = &context.services else { return Vec::new() };
    let links = pod.spec.as_ref().and_then(|spec| spec.enable_service_links) != Some(false);
    services.with(|known| {
        let mut variables = Vec::new();
        for service in known.in_namespace("default") {
            if service.metadata.name.as_deref() == Some("kubernetes") {
                variables.extend(service_variables(service));
            }
        }
        if links {
            for service in known.in_namespace(namespace) {
                if namespace != "default" || service.metadata.name.as_deref() != Some("kubernetes") {
                    variables.extend(service_variables(service));
                }
            }
        }
        variables
    })
}

fn security(pod: &Pod, spec: &Container, image: &PreparedImage) -> Result<(UserSpec, Security), String> {
    let pod_level = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    let container_level = spec.security_context.as_ref();
    // Map out-of-range IDs to a value that the runtime rejects.
    let number = |id: i64| u32::try_from(id).unwrap_or(u32::MAX);
    let id = |container_level: Option<i64>, pod_level: Option<i64>| container_level.or(pod_level).map(number);
    let uid = id(container_level.and_then(|c| c.run_as_user), pod_level.and_then(|c| c.run_as_user));
    let gid = id(container_level.and_then(|c| c.run_as_group), pod_level.and_then(|c| c.run_as_group));
    let non_root =
        container_level.and_then(|c| c.run_as_non_root).or(pod_level.and_then(|c| c.run_as_non_root)) == Some(true);
    if non_root {
        let user = image.config.user.split(':').next().unwrap_or_default();
        match (uid, user) {
            (Some(0), _) => return Err("container's runAsUser breaks non-root policy".to_owned()),
            (Some(_), _) => {}
            (None, "" | "0" | "root") => {
                return Err("container has runAsNonRoot and image will run as root".to_owned());
            }
            (None, user) if user.parse::<u32>().is_err() => {
                return Err(format!(
                    "container has runAsNonRoot and image has non-numeric user ({user}), cannot verify user is non-root"
                ));
            }
            _ => {}
        }
    }
    let mut groups: Vec<u32> =
        pod_level.iter().flat_map(|c| c.supplemental_groups.iter().flatten()).map(|id| number(*id)).collect();
    groups.extend(pod_level.and_then(|c| c.fs_group).map(number));
    let capabilities = container_level.and_then(|c| c.capabilities.as_ref());
    let names = |list: Option<&Vec<String>>| list.cloned().unwrap_or_default();
    let profile =
        container_level.and_then(|c| c.seccomp_profile.as_ref()).or(pod_level.and_then(|c| c.seccomp_profile.as_ref()));
    let privileged = container_level.and_then(|c| c.privileged) == Some(true);
    let security = Security {
        add_capabilities: names(capabilities.and_then(|c| c.add.as_ref())),
        drop_capabilities: names(capabilities.and_then(|c| c.drop.as_ref())),
        no_new_privileges: container_level.and_then(|c| c.allow_privilege_escalation) == Some(false),
        privileged,
        unmasked: container_level.and_then(|c| c.proc_mount.as_deref()) == Some("Unmasked"),
        seccomp: match profile.map(|profile| profile.type_.as_str()) {
            Some("RuntimeDefault") if !privileged => Seccomp::RuntimeDefault,
            _ => Seccomp::Unconfined,
        },
    };
    Ok((UserSpec { uid, gid, supplemental_groups: groups, non_root }, security))
}

/// The file that a container writes its termination message to.
pub(crate) fn message_file(root: &Path, container: &str, attempt: u32) -> PathBuf {
    root.join("containers").join(container).join(format!("{attempt}.message"))
}

fn mounts(
    root: &Path,
    memory: Option<PathBuf>,
    pod: &Pod,
    spec: &Container,
    attempt: u32,
    known: &BTreeMap<String, String>,
) -> Result<Vec<BindMount>, String> {
    let mut mounts = Vec::new();
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let volumes: BTreeMap<&str, _> = volumes.map(|volume| (volume.name.as_str(), volume)).collect();
    let volume_mounts = spec.volume_mounts.as_deref().unwrap_or_default();
    for (file, target) in [("hosts", "/etc/hosts"), ("hostname", "/etc/hostname"), ("resolv.conf", "/etc/resolv.conf")]
    {
        let shared = file == "hosts" && uses_host_network(pod);
        if !shared && !volume_mounts.iter().any(|mount| mount.mount_path == target) {
            mounts.push(writable_bind(root.join("etc").join(file), target));
        }
    }
    if let Some(memory) = memory.filter(|_| !volume_mounts.iter().any(|mount| mount.mount_path == SHM)) {
        mounts.push(writable_bind(memory, SHM));
    }
    let message = message_file(root, &spec.name, attempt);
    let failed = |error: std::io::Error| error.to_string();
    if let Some(parent) = message.parent() {
        std::fs::create_dir_all(parent).map_err(failed)?;
    }
    std::fs::write(&message, b"").map_err(failed)?;
    std::fs::set_permissions(&message, std::os::unix::fs::PermissionsExt::from_mode(0o666)).map_err(failed)?;
    let target = spec.termination_message_path.as_deref().unwrap_or("/dev/termination-log");
    mounts.push(writable_bind(message, target));
    for mount in volume_mounts {
        let volume =
            volumes.get(mount.name.as_str()).ok_or_else(|| format!("volume {:?} does not exist", mount.name))?;
        let volume_dir = root.join("volumes").join(&mount.name);
        let dir = match &volume.host_path {
            Some(host) => PathBuf::from(&host.path),
            // Resolve the symlink to the claim's backing path.
            None if claim_of(pod, volume).is_some() => volume_dir.canonicalize().map_err(failed)?,
            None => volume_dir,
        };
        let sub = match &mount.sub_path_expr {
            Some(expression) => expand(expression, known),
            None => mount.sub_path.clone().unwrap_or_default(),
        };
        let always_read_only = volume.config_map.is_some()
            || volume.secret.is_some()
            || volume.projected.is_some()
            || volume.downward_api.is_some();
        let claimed = volume.persistent_volume_claim.as_ref();
        let always_read_only = always_read_only || claimed.is_some_and(|claim| claim.read_only == Some(true));
        mounts.push(BindMount {
            source: dir,
            sub_path: sub_path(&sub)?,
            target: Path::new("/").join(&mount.mount_path),
            read_only: always_read_only || mount.read_only == Some(true),
        });
    }
    Ok(mounts)
}

fn writable_bind(source: PathBuf, target: &str) -> BindMount {
    BindMount { source, sub_path: PathBuf::new(), target: target.into(), read_only: false }
}

/// Runs the `postStart` hook, and kills the container if it fails.
async fn hook(context: &Context, job: &Job, id: &str) {
    let Some((_, spec)) = container(&job.pod, &job.name) else { return };
    let Some(hook) = spec.lifecycle.as_ref().and_then(|lifecycle| lifecycle.post_start.as_ref()) else { return };
    let address = address(context, job.sandbox.network.as_ref());
    let target = Target { id, address: &address, ports: spec.ports.as_deref() };
    if let Err(message) = probe::hook(&*context.engine, hook, &target, Duration::from_secs(600)).await {
        let container_name = Some(job.name.as_str());
        context.recorder.pod(
            &job.pod,
            container_name,
            true,
            "FailedPostStartHook",
            format!("PostStartHook failed: {message}"),
        );
        context.recorder.pod(&job.pod, container_name, false, "Killing", "FailedPostStartHook");
        context.engine.kill(id);
    }
}

/// The address at which a Pod's containers are reached.
pub(crate) fn address(context: &Context, network: Option<&PodNetwork>) -> String {
    network.map_or_else(|| context.host.clone(), |network| network.address.to_string())
}
