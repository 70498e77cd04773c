//! Starts a container: pulls its image, builds its spec, starts the process and runs the `postStart` hook.

use super::apps;
use super::claims::{claim_name, device_source, mount_source};
use super::context::{Context, hostname};
use super::env::{self, build_environment, service_variables};
use super::env_files;
use super::model::find_container;
use super::node_control;
use super::probe::{self, Target};
use super::resources;
use super::sandbox::PodSandbox;
use super::seed;
use super::shared::{SHM_PATH, shared_memory_dir, shared_namespaces};
use super::start_values::kept_volume_name;
use super::variables::Variables;
use super::volumes::validate_sub_path;
use super::worker::Report;
use crate::container::{
    BindMount, ContainerSpec, Invocation, PodSettings, Propagation, Resources, Seccomp, Security, UserSpec, logs,
};
use crate::control_plane::retry_lost_requests;
use crate::image::{KeptImage, PreparedImage, PullError, PullPolicy, RegistryAuth, pull_secrets};
use crate::net::pods::PodNetwork;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod, Secret, VolumeMount};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc};

/// After a longer wait for Services, the images are pulled again, because the node collects unused images.
const MAX_IMAGE_IDLE_TIME: Duration = Duration::from_secs(30);

/// A request to start a container.
pub(crate) struct StartJob {
    pub(crate) pod: Arc<Pod>,
    pub(crate) name: String,
    pub(crate) attempt: u32,
    pub(crate) sandbox: PodSandbox,
    /// Cancels the start during the image pull and the wait for Services.
    pub(crate) cancel: Arc<Notify>,
}

/// The Kubernetes reason and message of a failed start.
struct StartFailure(&'static str, String);

/// Starts a container and reports the result.
pub(crate) async fn start(context: Arc<Context>, job: StartJob, reports: mpsc::Sender<Report>) {
    let name = job.name.clone();
    let report = match pull_and_start(&context, &job, &reports).await {
        Ok(Some((id, at))) => {
            let _ = reports.send(Report::Started { name: name.clone(), id: id.clone(), started_at: at }).await;
            run_post_start_hook(&context, &job, &id).await;
            return;
        }
        Ok(None) => Report::Cancelled { name },
        Err(StartFailure("StartError", message)) => Report::ProcessStartFailed { name, message },
        Err(StartFailure(reason, message)) => Report::PreparationFailed { name, reason, message },
    };
    let _ = reports.send(report).await;
}

/// Returns the container's ID and start time, or `None` if the start was cancelled.
async fn pull_and_start(
    context: &Context,
    job: &StartJob,
    reports: &mpsc::Sender<Report>,
) -> Result<Option<(String, Timestamp)>, StartFailure> {
    let pod = &*job.pod;
    let Some((_, spec)) = find_container(pod, &job.name) else {
        return Err(StartFailure("CreateContainerConfigError", format!("container {:?} is not in the spec", job.name)));
    };
    let container_name = Some(job.name.as_str());
    let pull = || async {
        let image = ensure_image(context, pod, &spec.name, spec.image.as_deref(), spec.image_pull_policy.as_deref());
        Ok::<_, StartFailure>((image.await?, pull_image_volumes(context, pod, &spec).await?))
    };
    let pull_and_wait = async {
        let images = pull().await?;
        let pulled_at = tokio::time::Instant::now();
        apps::wait_for_services(context, job).await;
        if pulled_at.elapsed() > MAX_IMAGE_IDLE_TIME { pull().await } else { Ok(images) }
    };
    let (image, image_volumes) = tokio::select! {
        pulled = pull_and_wait => pulled?,
        () = job.cancel.notified() => return Ok(None),
    };
    let _ = reports.send(Report::Pulled { name: job.name.clone(), image_id: image_id(&image) }).await;
    if let Some(message) = apps::missing_image_volumes(pod, &spec, &image.config) {
        return Err(StartFailure(node_api::image_volumes::MISSING_REASON, message));
    }
    for (target, image) in image_volumes {
        let mounted = context.engine.mount_image(image, target).await;
        mounted
            .map_err(|error| StartFailure("CreateContainerError", format!("cannot mount an image volume: {error}")))?;
    }
    let result = build_spec(context, job, &spec, image).await;
    let (runtime_spec, invocation) = result.map_err(|message| {
        context.recorder.warning(pod, container_name, "Failed", format!("Error: {message}"));
        StartFailure("CreateContainerConfigError", message)
    })?;
    seed::seed_volumes(context, pod, &spec, &runtime_spec).await.map_err(|error| {
        let message = format!("cannot copy the image's files to a new volume: {error}");
        context.recorder.warning(pod, container_name, "Failed", format!("Error: {message}"));
        StartFailure("CreateContainerError", message)
    })?;
    match context.engine.start(&runtime_spec, &pod_settings(pod, &spec, invocation)).await {
        Ok(started) => {
            context.recorder.normal(pod, container_name, "Created", format!("Container created: {}", spec.name));
            context.recorder.normal(pod, container_name, "Started", format!("Container started: {}", spec.name));
            Ok(Some((started.id, Timestamp::now())))
        }
        Err(message) => {
            context.recorder.warning(pod, container_name, "Failed", format!("Error: {message}"));
            Err(StartFailure("StartError", message))
        }
    }
}

fn image_id(image: &PreparedImage) -> String {
    image.repo_digest.clone().unwrap_or_else(|| image.id.clone())
}

fn pod_settings(pod: &Pod, spec: &Container, invocation: Invocation) -> PodSettings {
    let security = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    PodSettings {
        resources: resources::pod_cgroup_limits(pod).into(),
        strict_groups: security.and_then(|security| security.supplemental_groups_policy.as_deref()) == Some("Strict"),
        mount_propagation: spec.volume_mounts.iter().flatten().filter_map(mount_propagation).collect(),
        invocation: Some(invocation),
    }
}

/// Returns the target and the propagation of a mount that is not private.
fn mount_propagation(mount: &VolumeMount) -> Option<(PathBuf, Propagation)> {
    let propagation = match mount.mount_propagation.as_deref()? {
        "HostToContainer" => Propagation::HostToContainer,
        "Bidirectional" => Propagation::Bidirectional,
        _ => return None,
    };
    Some((Path::new("/").join(&mount.mount_path), propagation))
}

/// Pulls the container's image volumes that the Pod has not mounted yet, and returns them with their mount points.
async fn pull_image_volumes(
    context: &Context,
    pod: &Pod,
    spec: &Container,
) -> Result<Vec<(PathBuf, PreparedImage)>, StartFailure> {
    let mut pulled = Vec::new();
    for volume in pod.spec.as_ref().and_then(|spec| spec.volumes.as_deref()).unwrap_or_default() {
        let Some(source) = &volume.image else { continue };
        let target = context.volume_dir(pod.metadata.uid.as_deref().unwrap_or_default(), &volume.name);
        let is_used = spec.volume_mounts.iter().flatten().any(|mount| mount.name == volume.name);
        if is_used && !context.engine.is_image_mounted(&target) {
            let image =
                ensure_image(context, pod, &spec.name, source.reference.as_deref(), source.pull_policy.as_deref());
            pulled.push((target, image.await?));
        }
    }
    Ok(pulled)
}

async fn ensure_image(
    context: &Context,
    pod: &Pod,
    container_name: &str,
    image_name: Option<&str>,
    pull_policy: Option<&str>,
) -> Result<PreparedImage, StartFailure> {
    let (image_name, container_name) = (image_name.unwrap_or_default(), Some(container_name));
    let policy = match pull_policy {
        Some("Always") => PullPolicy::Always,
        Some("Never") => PullPolicy::Never,
        _ => PullPolicy::IfNotPresent,
    };
    let pull_failure = |error: PullError| {
        context.recorder.warning(
            pod,
            container_name,
            "Failed",
            format!("Failed to pull image {image_name:?}: {error}"),
        );
        let reason = error.reason();
        context.recorder.warning(pod, container_name, "Failed", format!("Error: {reason}"));
        StartFailure(reason, format!("failed to pull image {image_name:?}: {error}"))
    };
    let kept = match revision_of(pod) {
        Some(revision) => context.engine.find_kept_image(revision, image_name, policy).await.map_err(pull_failure)?,
        None => None,
    };
    let (cached, reference) = match kept {
        Some(KeptImage::Present(image)) => {
            let message = format!("Container image {image_name:?} is {}, as before the sleep", image_id(&image));
            context.recorder.normal(pod, container_name, "Pulled", message);
            return Ok(*image);
        }
        Some(KeptImage::InRegistry(repo_digest)) => (None, repo_digest),
        None if policy == PullPolicy::Always => (None, image_name.to_owned()),
        None => (context.engine.find_image(image_name).await.map_err(pull_failure)?, image_name.to_owned()),
    };
    if let Some(image) = cached {
        let message = format!("Container image {image_name:?} already present on machine");
        context.recorder.normal(pod, container_name, "Pulled", message);
        return Ok(image);
    }
    if policy == PullPolicy::Never {
        let message = format!("Container image {image_name:?} is not present with pull policy of Never");
        context.recorder.warning(pod, container_name, "ErrImageNeverPull", message.clone());
        return Err(StartFailure("ErrImageNeverPull", message));
    }
    context.recorder.normal(pod, container_name, "Pulling", format!("Pulling image {reference:?}"));
    let pull_started = std::time::Instant::now();
    let (credentials, may_be_incomplete) = read_credentials(context, pod, image_name).await;
    let warn = |cause| {
        context.recorder.warning(pod, container_name, "PullRetry", format!("Pulling image {image_name:?}: {cause}"))
    };
    let image = match context.engine.pull_image(&reference, credentials, &warn).await {
        Ok(image) => image,
        // The registry may accept the secret that the API server has failed to send.
        Err(PullError::Other(cause)) if may_be_incomplete => return Err(pull_failure(PullError::Temporary(cause))),
        Err(error) => return Err(pull_failure(error)),
    };
    let message = format!("Successfully pulled image {image_name:?} in {:?}", pull_started.elapsed());
    context.recorder.normal(pod, container_name, "Pulled", message);
    Ok(image)
}

/// `None` for a Pod that replaces no other after a sleep.
pub(super) fn revision_of(pod: &Pod) -> Option<String> {
    let metadata = &pod.metadata;
    let mut owners = metadata.owner_references.iter().flatten();
    let owner = owners.find(|owner| owner.controller == Some(true) && owner.kind != "Job")?;
    let pod_name = metadata.name.as_deref().unwrap_or_default();
    Some(node_api::revision::key(&owner.kind, &owner.uid, pod_name, metadata.labels.as_ref()))
}

/// Returns the credentials for an image from the Pod's pull secrets, and records an Event for each unusable secret.
/// Also returns whether a later attempt may read more of them.
async fn read_credentials(context: &Context, pod: &Pod, image_name: &str) -> (Vec<RegistryAuth>, bool) {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let references = pod.spec.as_ref().and_then(|spec| spec.image_pull_secrets.as_deref()).unwrap_or_default();
    let report = |name: &str, cause: &str| {
        let message = format!("Cannot read the image pull secret {name:?}: {cause}");
        context.recorder.warning(pod, None, "FailedToRetrieveImagePullSecret", message);
    };
    let mut secrets = Vec::new();
    let mut may_be_incomplete = false;
    for reference in references {
        match retry_lost_requests(|| context.client.get::<Secret>(namespace, &reference.name)).await {
            Ok(Some(secret)) => secrets.push(secret),
            Ok(None) => report(&reference.name, "it does not exist in the Pod's namespace"),
            Err(error) => {
                report(&reference.name, &runtime::error_chain(&error));
                may_be_incomplete |= matches!(PullError::from_manager(error.into()), PullError::Temporary(_));
            }
        }
    }
    let credentials = pull_secrets::credentials(&secrets, image_name, |name, error| report(name, &error.to_string()));
    (credentials, may_be_incomplete)
}

async fn build_spec(
    context: &Context,
    job: &StartJob,
    spec: &Container,
    mut image: PreparedImage,
) -> Result<(ContainerSpec, Invocation), String> {
    let pod = &*job.pod;
    let pod_spec = pod.spec.as_ref().ok_or("the Pod has no spec")?;
    super::confinement::check(pod_spec, spec).map_err(|error| error.to_string())?;
    let outbound = context.network.as_ref().and_then(|network| network.outbound.as_ref());
    let blocks_outbound = outbound.is_some_and(|outbound| outbound.is_blocked());
    if blocks_outbound {
        node_control::check(pod_spec, spec, &job.sandbox.disk_claims).map_err(|error| error.to_string())?;
    }
    let uid = pod.metadata.uid.clone().unwrap_or_default();
    let namespace = pod.metadata.namespace.clone().unwrap_or_default();
    let pod_name = pod.metadata.name.clone().unwrap_or_default();
    let runtime_info = context.runtime_info(job.sandbox.network.as_ref().map(|network| network.address));
    let uses_copies = revision_of(pod).is_some() && job.sandbox.start_values.uses_copies(&spec.name, job.attempt);
    let mut references = context
        .fetch_references(&namespace, env::referenced_objects(spec), uses_copies.then_some(pod_name.as_str()))
        .await
        .map_err(|error| runtime::error_chain(&*error).to_string())?;
    job.sandbox.start_values.record_start(&spec.name, uses_copies, &references);
    references.env_files = env_files::read_all(&context.pod_dir(&uid).join("volumes"), spec)?;
    let service_links = service_link_variables(context, pod, &namespace);
    let variables = build_environment(pod, spec, &service_links, &references, &runtime_info)?;
    let pod_hostname = hostname(pod, &context.node_name, &context.cluster_domain)?;
    // Later entries take precedence, so the Pod can override HOSTNAME.
    let mut environment = vec![("HOSTNAME".to_owned(), OsString::from(&pod_hostname))];
    environment.extend(variables.to_environment()?);
    let invocation = Invocation {
        command: variables.expand_arguments("command", spec.command.as_deref().unwrap_or_default())?,
        args: variables.expand_arguments("args", spec.args.as_deref().unwrap_or_default())?,
        env: environment,
    };
    if let Some(user) = apps::image_user(pod, &spec.name).map_err(|error| error.to_string())? {
        user.clone_into(&mut image.config.user);
    }
    let (user, mut security) = resolve_security(pod, spec, &image)?;
    if blocks_outbound && pod_spec.host_network == Some(true) {
        security.drop_capabilities.extend(node_api::capabilities::NETWORK.map(str::to_owned));
    }
    let shared_namespaces = shared_namespaces(context, pod, &spec.name, &job.sandbox).await?;
    if let Some(signal) = spec.lifecycle.as_ref().and_then(|lifecycle| lifecycle.stop_signal.clone()) {
        image.config.stop_signal = signal;
    }
    let log_path = logs::path(&context.log_root, &namespace, &pod_name, &uid, &spec.name, job.attempt);
    let mounts = {
        let (pod, spec) = (job.pod.clone(), spec.clone());
        let (pod_dir, attempt) = (context.pod_dir(&uid), job.attempt);
        let shm_dir = shared_memory_dir(context, &pod);
        runtime::spawn_blocking(move || {
            prepare_mounts(&pod_dir, shm_dir, &pod, &spec, attempt, uses_copies, &variables)
        })
        .await
        .map_err(|_| "the mounts could not be prepared".to_owned())??
    };
    let runtime_spec = ContainerSpec {
        pod_uid: uid,
        name: spec.name.clone(),
        attempt: job.attempt,
        image,
        // `invocation` replaces these three fields.
        command: Vec::new(),
        args: Vec::new(),
        env: Vec::new(),
        working_dir: spec.working_dir.as_ref().filter(|dir| !dir.is_empty()).map(PathBuf::from),
        user,
        hostname: pod_hostname,
        network_namespace: job.sandbox.network.as_ref().map(|network| network.namespace.clone()),
        ipc_namespace: shared_namespaces.ipc,
        pid_namespace: shared_namespaces.pid,
        mounts,
        resources: Resources {
            oom_score_adj: Some(resources::oom_score(pod, spec, context.node_memory_bytes)),
            ..resources::cgroup_limits(pod, spec).into()
        },
        read_only_root: spec.security_context.as_ref().and_then(|settings| settings.read_only_root_filesystem)
            == Some(true),
        security,
        tty: spec.tty == Some(true),
        stdin: spec.stdin == Some(true),
        stdin_once: spec.stdin_once == Some(true),
        log_path,
        sysctls: sysctls(pod_spec),
    };
    Ok((runtime_spec, invocation))
}

fn sysctls(spec: &k8s_openapi::api::core::v1::PodSpec) -> BTreeMap<String, String> {
    let list = spec.security_context.iter().flat_map(|context| context.sysctls.iter().flatten());
    list.map(|sysctl| (sysctl.name.clone(), sysctl.value.clone())).collect()
}

/// Returns the Pod's service link variables.
fn service_link_variables(context: &Context, pod: &Pod, namespace: &str) -> Vec<(String, String)> {
    let Some(network) = &context.network else { return Vec::new() };
    let links_enabled = pod.spec.as_ref().and_then(|spec| spec.enable_service_links) != Some(false);
    let api_service = network.services(|namespace, name| (namespace, name) == ("default", "kubernetes"));
    let linked = network.services(|service_namespace, _| links_enabled && service_namespace == namespace);
    api_service.iter().chain(&linked).flat_map(service_variables).collect()
}

fn resolve_security(pod: &Pod, spec: &Container, image: &PreparedImage) -> Result<(UserSpec, Security), String> {
    let pod_level = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    let container_level = spec.security_context.as_ref();
    // Map out-of-range IDs to a value that the runtime rejects.
    let to_id = |id: i64| u32::try_from(id).unwrap_or(u32::MAX);
    let effective_id = |container_level: Option<i64>, pod_level: Option<i64>| container_level.or(pod_level).map(to_id);
    let uid = effective_id(
        container_level.and_then(|settings| settings.run_as_user),
        pod_level.and_then(|settings| settings.run_as_user),
    );
    let gid = effective_id(
        container_level.and_then(|settings| settings.run_as_group),
        pod_level.and_then(|settings| settings.run_as_group),
    );
    let non_root = container_level
        .and_then(|settings| settings.run_as_non_root)
        .or(pod_level.and_then(|settings| settings.run_as_non_root))
        == Some(true);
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
    let mut groups: Vec<u32> = pod_level
        .iter()
        .flat_map(|settings| settings.supplemental_groups.iter().flatten())
        .map(|id| to_id(*id))
        .collect();
    groups.extend(pod_level.and_then(|settings| settings.fs_group).map(to_id));
    let capabilities = container_level.and_then(|settings| settings.capabilities.as_ref());
    let names = |list: Option<&Vec<String>>| list.cloned().unwrap_or_default();
    let profile = container_level
        .and_then(|settings| settings.seccomp_profile.as_ref())
        .or(pod_level.and_then(|settings| settings.seccomp_profile.as_ref()));
    let privileged = container_level.and_then(|settings| settings.privileged) == Some(true);
    let security = Security {
        add_capabilities: names(capabilities.and_then(|settings| settings.add.as_ref())),
        drop_capabilities: names(capabilities.and_then(|settings| settings.drop.as_ref())),
        no_new_privileges: container_level.and_then(|settings| settings.allow_privilege_escalation) == Some(false),
        privileged,
        seccomp: match profile.map(|profile| profile.type_.as_str()) {
            Some("RuntimeDefault") if !privileged => Seccomp::RuntimeDefault,
            _ => Seccomp::Unconfined,
        },
    };
    Ok((UserSpec { uid, gid, supplemental_groups: groups, non_root }, security))
}

/// The file that a container writes its termination message to.
pub(crate) fn termination_message_file(pod_dir: &Path, container: &str, attempt: u32) -> PathBuf {
    pod_dir.join("containers").join(container).join(format!("{attempt}.message"))
}

fn prepare_mounts(
    pod_dir: &Path,
    shm_dir: Option<PathBuf>,
    pod: &Pod,
    spec: &Container,
    attempt: u32,
    uses_copies: bool,
    variables: &Variables,
) -> Result<Vec<BindMount>, String> {
    let mut mounts = Vec::new();
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let volumes: BTreeMap<&str, _> = volumes.map(|volume| (volume.name.as_str(), volume)).collect();
    let volume_mounts = spec.volume_mounts.as_deref().unwrap_or_default();
    for (file, target) in [("hosts", "/etc/hosts"), ("hostname", "/etc/hostname"), ("resolv.conf", "/etc/resolv.conf")]
    {
        if !volume_mounts.iter().any(|mount| mount.mount_path == target) {
            mounts.push(writable_bind(pod_dir.join("etc").join(file), target));
        }
    }
    if let Some(shm_dir) = shm_dir.filter(|_| !volume_mounts.iter().any(|mount| mount.mount_path == SHM_PATH)) {
        mounts.push(writable_bind(shm_dir, SHM_PATH));
    }
    let message_path = termination_message_file(pod_dir, &spec.name, attempt);
    let to_message = |error: std::io::Error| error.to_string();
    if let Some(parent) = message_path.parent() {
        std::fs::create_dir_all(parent).map_err(to_message)?;
    }
    std::fs::write(&message_path, b"").map_err(to_message)?;
    std::fs::set_permissions(&message_path, std::os::unix::fs::PermissionsExt::from_mode(0o666)).map_err(to_message)?;
    let target = spec.termination_message_path.as_deref().unwrap_or("/dev/termination-log");
    mounts.push(writable_bind(message_path, target));
    for device in spec.volume_devices.iter().flatten() {
        let source = device_source(&pod_dir.join("volumes").join(&device.name))?;
        mounts.push(writable_bind(source, &format!("/{}", device.device_path.trim_start_matches('/'))));
    }
    for mount in volume_mounts {
        let volume =
            volumes.get(mount.name.as_str()).ok_or_else(|| format!("volume {:?} does not exist", mount.name))?;
        let volume_dir = pod_dir.join("volumes").join(&mount.name);
        let mut dir = match &volume.host_path {
            Some(host) => PathBuf::from(&host.path),
            // Resolve the symlink to the claim's backing path.
            None if claim_name(pod, volume).is_some() => mount_source(&volume_dir)?,
            None => volume_dir,
        };
        let sub_path = match &mount.sub_path_expr {
            Some(expression) => variables.expand_sub_path(expression)?,
            None => validate_sub_path(mount.sub_path.as_deref().unwrap_or_default())?,
        };
        let kept_dir = pod_dir.join("volumes").join(kept_volume_name(&mount.name));
        if uses_copies && !sub_path.as_os_str().is_empty() && kept_dir.exists() {
            dir = kept_dir;
        }
        let always_read_only = volume.config_map.is_some()
            || volume.image.is_some()
            || volume.secret.is_some()
            || volume.projected.is_some()
            || volume.downward_api.is_some();
        let pvc_source = volume.persistent_volume_claim.as_ref();
        let always_read_only = always_read_only || pvc_source.is_some_and(|claim| claim.read_only == Some(true));
        mounts.push(BindMount {
            source: dir,
            sub_path,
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
async fn run_post_start_hook(context: &Context, job: &StartJob, id: &str) {
    let Some((_, spec)) = find_container(&job.pod, &job.name) else { return };
    let Some(hook) = spec.lifecycle.as_ref().and_then(|lifecycle| lifecycle.post_start.as_ref()) else { return };
    let pod_ip = pod_ip(context, job.sandbox.network.as_ref());
    let target = Target { container_id: id, pod_ip: &pod_ip, ports: spec.ports.as_deref() };
    if let Err(message) = probe::run_hook(&*context.engine, hook, &target, Duration::from_secs(600)).await {
        let container_name = Some(job.name.as_str());
        context.recorder.warning(
            &job.pod,
            container_name,
            "FailedPostStartHook",
            format!("PostStartHook failed: {message}"),
        );
        context.recorder.normal(&job.pod, container_name, "Killing", "FailedPostStartHook");
        context.engine.kill(id);
    }
}

/// The address at which a Pod's containers are reached.
pub(crate) fn pod_ip(context: &Context, network: Option<&PodNetwork>) -> String {
    network.map_or_else(|| context.host_ip.clone(), |network| network.address.to_string())
}
