//! An Idunn host in a temporary directory, with its own nginx and daemon. It deploys two targets: the stateful service
//! `ledger` and the static site `pages`.
//!
//! Idunn is the daemon that builds and deploys services from Git. A *binding* is the operator's configuration file for
//! one target. Each process of the service listens on a *private port*, and a proxy forwards clients to the current
//! one.

use super::repository::Repository;
use crate::program;
use crate::wait::{COMMAND_TIMEOUT, WAIT_TIMEOUT, until};
use anyhow::{Context, Result, ensure};
use os_linux::process::{Process, ProcessId, start_ticks};
use os_linux::termination::Termination;
use parking_lot::Mutex;
use serde_json::Value;
use std::fs::{self, File, Permissions};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use test_artifacts::IDUNN_VARIABLE;

/// The number of ports that Idunn may assign to instances of the service.
const PRIVATE_PORT_COUNT: u16 = 4;

/// The time that the signal thread may need to notice Ctrl-C.
const INTERRUPT_DELAY: Duration = Duration::from_millis(200);

/// The directory of the Idunn executables.
#[derive(Clone, Debug)]
pub struct Programs(PathBuf);

impl Programs {
    /// Uses the executables in `directory`.
    pub fn in_directory(directory: PathBuf) -> Self {
        Self(directory)
    }

    /// Reads the directory from the environment.
    ///
    /// # Errors
    /// Fails if the variable is not set, as outside `cargo xtask e2e`.
    pub fn from_environment() -> Result<Self> {
        let directory = std::env::var_os(IDUNN_VARIABLE);
        let directory =
            directory.with_context(|| format!("{IDUNN_VARIABLE} is not set: run `cargo xtask e2e idunn`"))?;
        Ok(Self(directory.into()))
    }

    /// Returns the name and value of the variable that [`Self::from_environment`] reads.
    pub fn to_variable(&self) -> (&'static str, &Path) {
        (IDUNN_VARIABLE, &self.0)
    }
}

/// A test host. Dropping it kills its processes and removes its directory.
#[derive(Debug)]
pub struct Host {
    programs: Programs,
    daemon: Mutex<Option<Child>>,
    /// The first of the host's consecutive ports: one for the service, one for the site, and then the private ports.
    first_port: u16,
    directory: TempDir,
}

impl Host {
    /// Creates an empty host and starts its nginx.
    ///
    /// # Errors
    /// Fails if nginx does not come up.
    pub fn new(programs: Programs) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("idunn-").tempdir()?;
        // Builds and services run as other users.
        fs::set_permissions(directory.path(), Permissions::from_mode(0o755))?;
        let host = Self {
            programs,
            daemon: Mutex::default(),
            first_port: test_support::reserve_ports(2 + PRIVATE_PORT_COUNT),
            directory,
        };
        host.start_nginx()?;
        Ok(host)
    }

    /// Stops all processes and removes the directory.
    ///
    /// # Errors
    /// Fails if a process or the directory remains.
    pub fn teardown(self) -> Result<()> {
        clean_up(self.path())?;
        let path = self.path().to_owned();
        drop(self);
        ensure!(!path.exists(), "{} cannot be removed", path.display());
        Ok(())
    }

    /// The temporary directory, which is the root of all Idunn commands.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// The address to which the service's clients connect.
    pub fn service_address(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.first_port).into()
    }

    /// The address of the static site.
    pub(super) fn site_address(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.first_port + 1).into()
    }

    fn start_nginx(&self) -> Result<()> {
        let path = self.path().join("nginx");
        fs::create_dir_all(path.join("routes"))?;
        let temp_kinds = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let temp_directives =
            temp_kinds.map(|kind| format!("    {kind}_temp_path {}/{kind};\n", path.display())).concat();
        let user_directive = if is_root() { "user nobody nogroup;\n" } else { "" };
        let text = format!(
            "{user_directive}pid {path}/pid;\nerror_log {path}/error.log;\nworker_processes 2;\nevents {{}}\nhttp {{\n    \
             access_log off;\n{temp_directives}    include {path}/routes/*.conf;\n    server {{\n        listen {site};\n        \
             root {root}/pages/current/www;\n    }}\n}}\n",
            path = path.display(),
            site = self.site_address(),
            root = self.path().display(),
        );
        let configuration = path.join("nginx.conf");
        fs::write(&configuration, text)?;
        program::run(Command::new("/usr/sbin/nginx").arg("-c").arg(configuration), b"", WAIT_TIMEOUT)?.ok()?;
        until("nginx", WAIT_TIMEOUT, || Ok(TcpStream::connect(self.site_address()).is_ok()))
    }

    /// Starts the daemon and waits until it serves.
    pub(super) fn start_daemon(&self) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.path().join("serve.log"))?;
        let mut command = self.command("idunn");
        let child = command.arg("serve").stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?;
        *self.lock_daemon() = Some(child);
        until("the daemon", WAIT_TIMEOUT, || {
            let exit_status = self.lock_daemon().as_mut().map_or(Ok(None), Child::try_wait)?;
            ensure!(exit_status.is_none(), "`idunn serve` exited: {}", self.log_tail());
            Ok(self.status(None)?["served"] == true)
        })
    }

    /// Kills the daemon, as a crash would.
    pub(super) fn kill_daemon(&self) -> Result<()> {
        let mut daemon = self.lock_daemon().take().context("the daemon is not running")?;
        daemon.kill()?;
        daemon.wait()?;
        Ok(())
    }

    fn lock_daemon(&self) -> parking_lot::MutexGuard<'_, Option<Child>> {
        self.daemon.lock()
    }

    /// Kills all processes of this host.
    pub(super) fn kill_all(&self) -> Result<()> {
        clean_up(self.path())
    }

    /// Returns the end of the daemon's log.
    pub(super) fn log_tail(&self) -> String {
        let log = fs::read_to_string(self.path().join("serve.log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }

    /// Builds an Idunn command for this host.
    pub(super) fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.programs.0.join(program));
        // Pass the root as an argument, because cleanup finds processes by their command line.
        command.arg("--root").arg(self.path());
        let nginx = self.path().join("nginx");
        command.env("IDUNN_NGINX_CONFIGURATION", nginx.join("nginx.conf"));
        command.env("IDUNN_NGINX_PID_FILE", nginx.join("pid")).env("IDUNN_NGINX_ERROR_LOG", nginx.join("error.log"));
        command
    }

    /// Runs an Idunn command and streams its output. Sets no timeout, because `idunn up` has its own.
    pub(super) fn run(&self, program: &str, arguments: &[&str], on_line: impl FnMut(&str)) -> Result<ExitStatus> {
        let mut command = self.command(program);
        command.args(arguments);
        program::run_streaming(command, on_line)
    }

    /// Returns the JSON output of `idunn status`.
    pub(super) fn status(&self, target: Option<&str>) -> Result<Value> {
        let mut command = self.command("idunn");
        let output =
            program::run(command.arg("status").args(target).args(["-o", "json"]), b"", COMMAND_TIMEOUT)?.ok()?;
        let mut json: Value = serde_json::from_str(&output)?;
        Ok(if target.is_some() { json["targets"][0].take() } else { json })
    }

    /// Returns the ID of the process that is in service.
    pub(super) fn current_instance(&self) -> Result<String> {
        let status = self.status(Some("ledger"))?;
        let instance = status["state"]["admitted"]["member"]["instance"].as_str();
        instance.map(str::to_owned).with_context(|| format!("no process is in service: {status}"))
    }

    /// The running processes of the service.
    pub(super) fn service_processes(&self) -> Result<Vec<Process>> {
        let releases = self.path().join("ledger/releases");
        let releases = releases.to_string_lossy();
        let matching = list_processes()?.into_iter().filter(|(_, command_line)| command_line.starts_with(&*releases));
        matching.filter_map(|(pid, _)| open_process(pid).transpose()).collect()
    }

    /// Writes the binding of the service.
    pub(super) fn write_ledger_binding(&self, repository: &Repository, toolchain: &Path) -> Result<()> {
        let group = if is_root() { "state_group = \"nogroup\"\n" } else { "" };
        // The nginx driver tests its configuration in a mount namespace, which needs root.
        let route = match is_root() {
            true => {
                format!("driver = \"nginx-http\"\nconfig_path = \"{}/nginx/routes/ledger.conf\"", self.path().display())
            }
            false => "driver = \"l4\"".to_owned(),
        };
        self.write_binding(
            "ledger",
            repository,
            &format!(
                r#"
[runners.rust]
root = ["/usr", "{toolchain}"]
allowed_programs = ["cargo", "cp", "find"]
affordances = ["source-read", "artifact-write", "build-cache"]
cache_root = "{path}/cache/ledger"
environment = {{ PATH = "{toolchain}/bin:/usr/bin", CARGO_HOME = "/cache/cargo", CARGO_TARGET_DIR = "/cache/target" }}
memory_mebibytes = 4096

[workload]
driver = "process"
release_root = "{path}/ledger/releases"
runtime_root = "{path}/ledger/runtime"
state_root = "{path}/ledger/state"
{group}secret_files = {{ GAMECULT_RUNTIME_PRESENCE_IDENTITY = "{path}/keys/ledger.cc" }}

[runtime_identity]
trust_anchor_store = "{path}/anchors/ledger.cc"

[route]
{route}
stable_endpoint = "http://{service}"
private_port_start = {first}
private_port_end = {last}

[rollout]
drain_seconds = 2
"#,
                toolchain = toolchain.display(),
                path = self.path().display(),
                service = self.service_address(),
                first = self.first_port + 2,
                last = self.first_port + 1 + PRIVATE_PORT_COUNT,
            ),
        )
    }

    /// Writes the binding of the site.
    pub(super) fn write_pages_binding(&self, repository: &Repository) -> Result<()> {
        let path = self.path().display();
        let paths = format!("release_root = \"{path}/pages/releases\"\ncurrent_link = \"{path}/pages/current\"\n");
        self.write_binding("pages", repository, &format!("\n[workload]\ndriver = \"static-release\"\n{paths}"))
    }

    fn write_binding(&self, target: &str, repository: &Repository, extra: &str) -> Result<()> {
        let text = format!(
            "schema = \"gamecult.idunn.operator_binding.v2\"\ntarget = \"{target}\"\n\n[repository]\norigin = {:?}\n\
             minimum_revision = {:?}\n\n[brakes]\ndeployment_store = \"{path}/brakes/{target}-deployment.cc\"\n\
             lifecycle_store = \"{path}/brakes/{target}-lifecycle.cc\"\n{extra}",
            repository.path(),
            repository.head()?,
            path = self.path().display(),
        );
        let bindings = self.path().join("etc/idunn/bindings");
        fs::create_dir_all(&bindings)?;
        Ok(fs::write(bindings.join(format!("{target}.toml")), text)?)
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if let Err(error) = clean_up(self.path()) {
            eprintln!("cannot clean up {}: {error:#}", self.path().display());
        }
        if let Some(mut daemon) = self.lock_daemon().take() {
            // Reap the daemon, which `clean_up` has killed.
            let _ = daemon.wait();
        }
    }
}

/// Set on Ctrl-C.
static INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Call this before reporting a failure. If Ctrl-C caused it by killing a child, this blocks until the signal thread
/// has cleaned up and exited the process.
pub(super) fn block_if_interrupted() {
    let started = Instant::now();
    while INTERRUPTED.load(Ordering::Relaxed) || started.elapsed() < INTERRUPT_DELAY {
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// A Ctrl-C handler that cleans up a host before exiting.
pub struct InterruptHandler(Termination);

impl InterruptHandler {
    /// Blocks Ctrl-C until it can be handled. Must be called before any thread is spawned.
    pub fn install() -> Result<Self> {
        Ok(Self(Termination::catch()?))
    }

    /// Starts the thread that cleans up `host` on Ctrl-C.
    pub fn watch_host(self, host: &Host) {
        let path = host.path().to_owned();
        std::thread::spawn(move || {
            self.0.wait();
            INTERRUPTED.store(true, Ordering::Relaxed);
            eprintln!("\ninterrupted: cleaning up {}", path.display());
            let result = clean_up(&path).and_then(|()| Ok(fs::remove_dir_all(&path)?));
            if let Err(error) = result {
                eprintln!("cannot clean up {}: {error:#}", path.display());
            }
            // The conventional exit code after SIGINT.
            std::process::exit(130);
        });
    }
}

/// Kills every process whose command line contains `directory`, and makes the directory removable.
fn clean_up(directory: &Path) -> Result<()> {
    let directory_text = directory.to_string_lossy().into_owned();
    until(&format!("the processes of {directory_text} to exit"), WAIT_TIMEOUT, || {
        let mut any_running = false;
        for (pid, command_line) in list_processes()? {
            if pid == std::process::id() || !command_line.contains(&directory_text) {
                continue;
            }
            any_running = true;
            match open_process(pid)? {
                // SIGKILL would leave nginx's workers running.
                Some(nginx) if command_line.starts_with("nginx: master process") => nginx.terminate()?,
                Some(other) => other.kill()?,
                None => {}
            }
        }
        Ok(!any_running)
    })?;
    if !is_root() {
        // Releases are read-only, even for their owner.
        for releases in ["ledger/releases", "pages/releases", "srv", "var/lib/idunn/builds"] {
            let _ = Command::new("chmod")
                .args(["-R", "u+rwX"])
                .arg(directory.join(releases))
                .stderr(Stdio::null())
                .status();
        }
    }
    Ok(())
}

/// Returns the PID and command line of every process.
fn list_processes() -> Result<Vec<(u32, String)>> {
    let mut processes = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let Some(pid) = entry?.file_name().to_str().and_then(|name| name.parse().ok()) else {
            continue;
        };
        // The process may have exited since the listing.
        let Ok(command_line) = fs::read(format!("/proc/{pid}/cmdline")) else { continue };
        processes.push((pid, String::from_utf8_lossy(&command_line).replace('\0', " ")));
    }
    Ok(processes)
}

fn open_process(pid: u32) -> Result<Option<Process>> {
    let Some(start_ticks) = start_ticks(pid)? else { return Ok(None) };
    Ok(Process::open(ProcessId { pid, start_ticks })?)
}

fn is_root() -> bool {
    fs::metadata("/proc/self").is_ok_and(|metadata| metadata.uid() == 0)
}
