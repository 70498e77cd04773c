//! Starts, tracks and removes the node's containers.
//!
//! A helper process, the *shim*, creates each container from a *plan* (its validated configuration), which the runtime
//! writes to a request file.

use parking_lot::{Mutex, MutexGuard};
use runtime::IoContext;
use std::collections::{HashMap, HashSet};
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use os_linux::process::{REAL_TIME_SIGNALS, real_time_signal};
use rustix::io::Errno;
use rustix::mount::UnmountFlags;
use rustix::process::Signal;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot, watch};

use super::cgroup::{self, Usage};
use super::container::{self, Container, ExitSenders};
use super::launch::{StdioOptions, launch};
use super::logs::{self, LogOptions, LogStream, LogWriter};
use super::memory::{self, NodeOomKills};
use super::shim::{self, ExecRequest, JobFiles, RunRequest};
use super::user::UserRequest;
use super::{
    ContainerSpec, Error, ExecSpec, ExitStatus, PodSettings, Resources, RuntimeOptions, Session, Started, plan,
    task_limits,
};

/// The container runtime. Clones are cheap and share state.
#[derive(Clone)]
pub struct Runtime {
    inner: Arc<Inner>,
}

struct Inner {
    options: RuntimeOptions,
    containers: Mutex<HashMap<String, Arc<Container>>>,
    container_permits: Arc<Semaphore>,
    next_exec_id: AtomicU64,
}

impl Runtime {
    /// Creates the runtime's directories. Containers do not survive a reboot, so there are none to recover.
    pub fn open(options: RuntimeOptions) -> Result<Self, Error> {
        create_directory(&options.root)?;
        std::fs::create_dir_all(&options.log_root).path_context("create directory", &options.log_root)?;
        let container_permits = Arc::new(Semaphore::new(options.max_containers));
        let inner = Inner { options, containers: Mutex::default(), container_permits, next_exec_id: AtomicU64::new(0) };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Creates and starts a container. On failure, removes everything except its log.
    pub async fn create_and_start(&self, spec: &ContainerSpec) -> Result<Started, Error> {
        self.start_in_pod(spec, &PodSettings::default()).await
    }

    /// Like [`Self::create_and_start`], and also applies the settings of the container's Pod.
    pub(crate) async fn start_in_pod(&self, spec: &ContainerSpec, pod: &PodSettings) -> Result<Started, Error> {
        let options = &self.inner.options;
        let container_permit = self.inner.container_permits.clone().try_acquire_owned();
        let container_permit =
            container_permit.map_err(|_| Error::Limit { what: "containers", limit: options.max_containers })?;
        let log_runtime = container::log_runtime().await.path_context("start", "the log thread")?;
        let id = new_id()?;
        let plan = plan::build_plan(spec, pod, options, &id)?;
        let cgroup = plan.cgroup.clone();
        let (layers_root, layers) = split_layer_paths(&spec.image.layers)?;
        let log = LogWriter::open(&spec.log_path, options.log_max_bytes, options.log_max_files)
            .path_context("open log", &spec.log_path)?;
        let request = RunRequest {
            layers_root,
            layers,
            plan,
            user: UserRequest {
                image_user: spec.image.config.user.clone(),
                uid: spec.user.uid,
                gid: spec.user.gid,
                supplemental_groups: spec.user.supplemental_groups.clone(),
                non_root: spec.user.non_root,
                strict_groups: pod.strict_groups,
            },
        };
        let directory = options.root.join(&id);
        let launching = async {
            cgroup::create(&options.cgroup_mount, &cgroup, &spec.resources)?;
            match cgroup::resize_pod(&cgroup, &pod.resources) {
                // The Pod's other containers still use too much memory. Their resize sets the Pod's limits later.
                Err(Error::Invalid(_)) => {}
                result => result?,
            }
            task_limits::apply(&cgroup);
            create_container_directory(&directory, &request)?;
            launch(options, &directory, "run", StdioOptions { tty: spec.tty, stdin: spec.stdin }, log_runtime).await
        };
        let launched = match launching.await {
            Ok(launched) => launched,
            Err(error) => {
                if let Err(error) = self.remove_cgroup_and_directory(&directory, &cgroup).await {
                    tracing::warn!(error = %runtime::error_chain(&error), "cannot clean up after a failed start");
                }
                return Err(error);
            }
        };
        let started = Started { id: id.clone(), pid: launched.pid };
        let output = container::OutputChannel::new(options.attach_backlog);
        let (exit_sender, exit) = watch::channel(None);
        let (log_complete_sender, log_complete) = watch::channel(false);
        let container = Arc::new(Container {
            id: id.clone(),
            directory,
            cgroup: cgroup.clone(),
            layers: spec.image.layers.clone(),
            pid: launched.pid,
            pidfd: launched.pidfd,
            terminal: launched.terminal,
            stdin: Arc::new(tokio::sync::Mutex::new(launched.stdin)),
            stdin_once: spec.stdin_once,
            output: Mutex::new(Some(output.clone())),
            exit,
            log_complete,
            session_permits: Arc::new(Semaphore::new(options.max_sessions)),
            tty: spec.tty,
            stop_signal: parse_stop_signal(&spec.image.config.stop_signal),
            final_node_oom_kills: Default::default(),
            _permit: container_permit,
        });
        self.containers().insert(id, container.clone());
        let (stop_pump, stop_requested) = oneshot::channel();
        let output_task =
            log_runtime.spawn(container::pump_output(launched.stdout, launched.stderr, log, output, stop_requested));
        let exit_senders = ExitSenders { exit: exit_sender, log_complete: log_complete_sender };
        runtime::spawn(container::supervise(
            container,
            launched.shim,
            output_task,
            stop_pump,
            options.clone(),
            exit_senders,
        ));
        Ok(started)
    }

    /// Returns the directory that holds a container's writable layer and its image's volumes.
    pub(crate) fn writable_layer(&self, id: &str) -> PathBuf {
        self.inner.options.root.join(id).join(shim::WRITABLE_DIR)
    }

    /// Waits for a container to exit. The status stays available until the container is removed.
    pub async fn wait(&self, id: &str) -> Result<ExitStatus, Error> {
        let mut exit = self.get(id)?.exit.clone();
        let status = exit.wait_for(Option::is_some).await.map_err(|_| Error::NotFound(id.to_owned()))?.clone();
        status.ok_or_else(|| Error::NotFound(id.to_owned()))
    }

    /// Signals the container's init process. Succeeds if it has already exited.
    pub fn signal(&self, id: &str, signal: Signal) -> Result<(), Error> {
        super::session::send_signal(&self.get(id)?.pidfd, signal)
    }

    /// Sends the image's stop signal to the init process. Succeeds if it has already exited.
    pub(crate) fn stop(&self, id: &str) -> Result<(), Error> {
        self.signal(id, self.get(id)?.stop_signal)
    }

    /// Kills all processes of the container.
    pub fn kill_all(&self, id: &str) -> Result<(), Error> {
        let container = self.get(id)?;
        super::session::send_signal(&container.pidfd, Signal::KILL)?;
        Ok(cgroup::kill(&container.cgroup).path_context("kill", &container.cgroup)?)
    }

    /// Kills the container and removes everything except its log. Succeeds if the ID is unknown.
    pub async fn remove(&self, id: &str) -> Result<(), Error> {
        let Ok(container) = self.get(id) else { return Ok(()) };
        if container.exit.borrow().is_none() {
            self.kill_all(id)?;
            let timeout = self.inner.options.drain_timeout + self.inner.options.remove_timeout;
            let exited = tokio::time::timeout(timeout, self.wait(id)).await;
            exited.map_err(|_| Error::Timeout("waiting for a killed container"))??;
        }
        self.remove_cgroup_and_directory(&container.directory, &container.cgroup).await?;
        self.containers().remove(id);
        Ok(())
    }

    /// Runs another process in the container, as the same user and with the same limits.
    pub async fn exec(&self, id: &str, spec: &ExecSpec) -> Result<Session, Error> {
        let container = self.running_container(id)?;
        if spec.command.first().is_none_or(String::is_empty) {
            return Err(Error::Invalid("no command specified".to_owned()));
        }
        let permit = container.acquire_session_permit(&self.inner.options)?;
        let request = ExecRequest {
            command: spec.command.clone(),
            tty: spec.tty,
            init_pid: container.pid,
            cgroup: container.cgroup.clone(),
        };
        let job = self.inner.next_exec_id.fetch_add(1, Ordering::Relaxed).to_string();
        let files = JobFiles::new(&container.directory, &job);
        write_request(&files.request, &request)?;
        let streams = StdioOptions { tty: spec.tty, stdin: spec.stdin };
        let launched = launch(&self.inner.options, &container.directory, &job, streams, &Handle::current()).await?;
        Ok(container::exec_session(launched, permit))
    }

    /// Attaches to the output of the container's init process, and to its stdin if `stdin` is true.
    pub fn attach(&self, id: &str, stdin: bool) -> Result<Session, Error> {
        let container = self.running_container(id)?;
        let permit = container.acquire_session_permit(&self.inner.options)?;
        container::attach(&container, stdin, permit, self.inner.options.session_buffer)
            .ok_or_else(|| Error::NotRunning(id.to_owned()))
    }

    /// Reads a log; `id` is the container that writes it, if there still is one.
    pub async fn logs(&self, log: &Path, id: Option<&str>, options: LogOptions) -> io::Result<LogStream> {
        let log_complete = match id.and_then(|id| self.get(id).ok()) {
            Some(container) => container.log_complete.clone(),
            None => watch::channel(true).1,
        };
        logs::read(log, options, log_complete, self.inner.options.follow_interval).await
    }

    /// Returns whether the container is running.
    pub fn is_running(&self, id: &str) -> bool {
        self.running_container(id).is_ok()
    }

    /// Returns the path `/proc/<pid>/ns/<kind>` of a running container.
    pub fn namespace(&self, id: &str, kind: &str) -> Result<PathBuf, Error> {
        let container = self.running_container(id)?;
        Ok(format!("/proc/{}/ns/{kind}", container.pid).into())
    }

    /// The ids of all containers that were not removed.
    pub fn ids(&self) -> Vec<String> {
        self.containers().keys().cloned().collect()
    }

    /// The image layers of all containers that were not removed.
    pub(crate) fn layers_in_use(&self) -> HashSet<PathBuf> {
        self.containers().values().flat_map(|container| container.layers.clone()).collect()
    }

    /// Returns the container's current resource usage.
    pub(crate) fn usage(&self, id: &str) -> Result<Usage, Error> {
        Ok(cgroup::read_usage(&self.get(id)?.cgroup))
    }

    /// Returns the cgroup directory and the process ID of a running container.
    pub(crate) fn cgroup_and_pid(&self, id: &str) -> Option<(PathBuf, i32)> {
        self.running_container(id).ok().map(|container| (container.cgroup.clone(), container.pid))
    }

    /// Returns the resource usage of the whole machine.
    pub(crate) fn node_usage(&self) -> Usage {
        cgroup::read_usage(&self.inner.options.cgroup_mount)
    }

    /// Returns the container's processes that the kernel has killed because the node was out of memory.
    pub(crate) fn node_oom_kills(&self, id: &str) -> Option<NodeOomKills> {
        let container = self.get(id).ok()?;
        container.final_node_oom_kills.get().copied().unwrap_or_else(|| memory::node_oom_kills(&container.cgroup))
    }

    /// Changes the limits of a running container and of its Pod. Fails if a memory limit is below the current usage.
    pub(crate) fn resize(&self, id: &str, resources: &Resources, pod_resources: &Resources) -> Result<(), Error> {
        let container = self.running_container(id)?;
        cgroup::resize(&container.cgroup, resources)?;
        cgroup::resize_pod(&container.cgroup, pod_resources)
    }

    /// Returns the runtime's options.
    pub fn options(&self) -> &RuntimeOptions {
        &self.inner.options
    }

    fn containers(&self) -> MutexGuard<'_, HashMap<String, Arc<Container>>> {
        // Each update is a single call, so the map is consistent after a panic.
        self.inner.containers.lock()
    }

    fn get(&self, id: &str) -> Result<Arc<Container>, Error> {
        self.containers().get(id).cloned().ok_or_else(|| Error::NotFound(id.to_owned()))
    }

    fn running_container(&self, id: &str) -> Result<Arc<Container>, Error> {
        let container = self.get(id)?;
        if container.exit.borrow().is_some() {
            return Err(Error::NotRunning(id.to_owned()));
        }
        Ok(container)
    }

    async fn remove_cgroup_and_directory(&self, directory: &Path, cgroup: &Path) -> Result<(), Error> {
        cgroup::kill(cgroup).path_context("kill", cgroup)?;
        cgroup::remove(cgroup, self.inner.options.remove_timeout).await.path_context("remove", cgroup)?;
        let directory = directory.to_owned();
        let removal = runtime::spawn_blocking(move || {
            let root = directory.join(shim::ROOTFS_DIR);
            match rustix::mount::unmount(&root, UnmountFlags::DETACH) {
                // Not mounted. EPERM means that this process could not have mounted it either.
                Ok(()) | Err(Errno::INVAL | Errno::NOENT | Errno::PERM) => {}
                Err(error) => return Err(error).path_context("unmount", root).map_err(Error::from),
            }
            match os_linux::tree::remove(&directory) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                result => Ok(result.path_context("remove", directory)?),
            }
        });
        removal.await.map_err(io::Error::other).path_context("remove", "container")?
    }
}

/// The names of the signals 1 to 31 on x86-64 and arm64.
const SIGNAL_NAMES: &str = "HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM STKFLT CHLD CONT STOP \
                            TSTP TTIN TTOU URG XCPU XFSZ VTALRM PROF WINCH IO PWR SYS";

/// Parses a stop signal, which is a name or a number. Defaults to `TERM`.
pub(super) fn parse_stop_signal(name: &str) -> Signal {
    let name = match name.strip_prefix("SIG").unwrap_or(name) {
        "IOT" => "ABRT",
        "CLD" => "CHLD",
        "POLL" => "IO",
        other => other,
    };
    let named = SIGNAL_NAMES.split(' ').zip(1..).find_map(|(known, number)| (known == name).then_some(number));
    let number = named.or_else(|| name.parse().ok()).or_else(|| parse_real_time_signal(name));
    number
        .and_then(|number| Signal::from_named_raw(number).or_else(|| real_time_signal(number)))
        .unwrap_or(Signal::TERM)
}

/// Parses a real-time signal name such as `RTMIN+3`, which systemd images use.
fn parse_real_time_signal(name: &str) -> Option<i32> {
    let offset = |text: &str| if text.is_empty() { Some(0) } else { text.parse().ok() };
    match name.strip_prefix("RTMIN") {
        Some(rest) => REAL_TIME_SIGNALS.start().checked_add(offset(rest)?),
        None => REAL_TIME_SIGNALS.end().checked_add(offset(name.strip_prefix("RTMAX")?)?),
    }
}

fn create_directory(path: &Path) -> Result<(), Error> {
    Ok(DirBuilder::new().mode(0o700).recursive(true).create(path).path_context("create directory", path)?)
}

fn create_container_directory(directory: &Path, request: &RunRequest) -> Result<(), Error> {
    create_directory(directory)?;
    create_directory(&directory.join("work"))?;
    create_directory(&directory.join(shim::WRITABLE_DIR))?;
    // The container's root directory takes its mode from the overlay's mount point and upper directory.
    for name in [shim::ROOTFS_DIR, shim::UPPER_DIR] {
        let path = directory.join(name);
        DirBuilder::new().mode(0o755).create(&path).path_context("create directory", &path)?;
        std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o755))
            .path_context("create directory", &path)?;
    }
    write_request(&JobFiles::new(directory, "run").request, request)
}

fn write_request(path: &Path, request: &impl serde::Serialize) -> Result<(), Error> {
    use std::io::Write;
    use std::os::unix::fs::OpenOptionsExt;
    let content = serde_json::to_vec(request).map_err(io::Error::from).path_context("write", path)?;
    let file = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    Ok(file.and_then(|mut file| file.write_all(&content)).path_context("write", path)?)
}

/// Splits layer paths into their common parent and their names.
fn split_layer_paths(paths: &[PathBuf]) -> Result<(PathBuf, Vec<String>), Error> {
    let root = paths.first().and_then(|path| path.parent()).unwrap_or(Path::new("/"));
    let name = |path: &PathBuf| match (path.parent(), path.file_name().and_then(|name| name.to_str())) {
        (Some(parent), Some(name)) if parent == root && !name.contains([':', ',', '\\']) => Ok(name.to_owned()),
        _ => Err(Error::Invalid(format!("{} is not a layer", path.display()))),
    };
    Ok((root.to_owned(), paths.iter().map(name).collect::<Result<_, _>>()?))
}

fn new_id() -> Result<String, Error> {
    let mut bytes = [0; 32];
    ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut bytes)
        .map_err(|_| io::Error::other("the random number generator failed"))
        .path_context("read", "random numbers")?;
    Ok(data_encoding::HEXLOWER.encode(&bytes))
}
