//! The host: its own directory with everything in it, and its own nginx and daemon.

use super::repository::Repository;
use crate::program;
use crate::wait::until;
use anyhow::{Context, Result, ensure};
use os_linux::process::{Process, ProcessId, start_ticks};
use os_linux::termination::Termination;
use serde_json::Value;
use std::fs::{self, File, Permissions};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tempfile::TempDir;

const START: Duration = Duration::from_secs(60);
const END: Duration = Duration::from_secs(60);
/// Longest that a command may take that follows nothing.
const COMMAND: Duration = Duration::from_secs(60);
/// Private ports of a service.
const PRIVATE: u16 = 4;

/// Within this, Ctrl-C is noticed by whoever waits for it.
const NOTICE: Duration = Duration::from_millis(200);

const VARIABLE: &str = "E2E_IDUNN";

/// Where `idunn` and what belongs to it are.
#[derive(Clone, Debug)]
pub struct Programs(PathBuf);

impl Programs {
    /// Those in a directory.
    #[must_use]
    pub fn in_directory(directory: PathBuf) -> Self {
        Self(directory)
    }

    /// What the environment says.
    ///
    /// # Errors
    /// When it says nothing, as outside `cargo xtask e2e`.
    pub fn from_environment() -> Result<Self> {
        let directory = std::env::var_os(VARIABLE);
        let directory = directory.with_context(|| format!("{VARIABLE} is not set: run `cargo xtask e2e idunn`"))?;
        Ok(Self(directory.into()))
    }

    /// As the variable that [`Self::from_environment`] reads.
    #[must_use]
    pub fn to_variable(&self) -> (&'static str, &Path) {
        (VARIABLE, &self.0)
    }
}

/// A host. Everything on it ends and goes when this is dropped.
#[derive(Debug)]
pub struct Host {
    programs: Programs,
    daemon: Mutex<Option<Child>>,
    /// The first of its ports: the service's endpoint, the site's, and then the private ones.
    port: u16,
    directory: TempDir,
}

impl Host {
    /// An empty host with an nginx.
    ///
    /// # Errors
    /// When nginx does not come up.
    pub fn set(programs: Programs) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("idunn-").tempdir()?;
        // Builds and services run as others.
        fs::set_permissions(directory.path(), Permissions::from_mode(0o755))?;
        let host = Self { programs, daemon: Mutex::default(), port: free_ports(2 + PRIVATE)?, directory };
        host.start_nginx()?;
        Ok(host)
    }

    /// Ends everything, and says so if something stays.
    ///
    /// # Errors
    /// When it does.
    pub fn strike(self) -> Result<()> {
        clear(self.path())?;
        let path = self.path().to_owned();
        drop(self);
        ensure!(!path.exists(), "{} cannot be removed", path.display());
        Ok(())
    }

    pub(super) fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Where clients find the service.
    pub(super) fn service(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.port).into()
    }

    /// Where browsers find the site.
    pub(super) fn site(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.port + 1).into()
    }

    fn start_nginx(&self) -> Result<()> {
        let path = self.path().join("nginx");
        fs::create_dir_all(path.join("routes"))?;
        let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let temporary = temporary.map(|kind| format!("    {kind}_temp_path {}/{kind};\n", path.display())).concat();
        let user = if is_root() { "user nobody nogroup;\n" } else { "" };
        let text = format!(
            "{user}pid {path}/pid;\nerror_log {path}/error.log;\nworker_processes 2;\nevents {{}}\nhttp {{\n    \
             access_log off;\n{temporary}    include {path}/routes/*.conf;\n    server {{\n        listen {site};\n        \
             root {root}/pages/current/www;\n    }}\n}}\n",
            path = path.display(),
            site = self.site(),
            root = self.path().display(),
        );
        let configuration = path.join("nginx.conf");
        fs::write(&configuration, text)?;
        program::run(Command::new("/usr/sbin/nginx").arg("-c").arg(configuration), b"", START)?.ok()?;
        until("nginx", START, || Ok(TcpStream::connect(self.site()).is_ok()))
    }

    /// Starts the daemon and waits until it serves.
    pub(super) fn serve(&self) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.path().join("serve.log"))?;
        let mut command = self.command("idunn");
        let child = command.arg("serve").stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?;
        *self.daemon() = Some(child);
        until("the daemon", START, || {
            let ended = self.daemon().as_mut().map_or(Ok(None), Child::try_wait)?;
            ensure!(ended.is_none(), "`idunn serve` ended: {}", self.log());
            Ok(self.status(None)?["served"] == true)
        })
    }

    /// Kills the daemon, as a crash would.
    pub(super) fn crash(&self) -> Result<()> {
        let mut daemon = self.daemon().take().context("no daemon runs")?;
        daemon.kill()?;
        daemon.wait()?;
        Ok(())
    }

    fn daemon(&self) -> std::sync::MutexGuard<'_, Option<Child>> {
        self.daemon.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Ends everything that runs on this host.
    pub(super) fn abandon(&self) -> Result<()> {
        clear(self.path())
    }

    /// The last that the daemon logged.
    pub(super) fn log(&self) -> String {
        let log = fs::read_to_string(self.path().join("serve.log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }

    /// One of our programs, for this host.
    pub(super) fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.programs.0.join(program));
        // As an argument, so that it is found when everything ends.
        command.arg("--root").arg(self.path());
        let nginx = self.path().join("nginx");
        command.env("IDUNN_NGINX_CONFIGURATION", nginx.join("nginx.conf"));
        command.env("IDUNN_NGINX_PID_FILE", nginx.join("pid")).env("IDUNN_NGINX_ERROR_LOG", nginx.join("error.log"));
        command
    }

    /// Runs one of our programs and passes each line on as it comes. What follows a deployment bounds itself.
    pub(super) fn run(&self, program: &str, arguments: &[&str], hear: impl FnMut(&str)) -> Result<ExitStatus> {
        let mut command = self.command(program);
        command.args(arguments);
        program::follow(command, hear)
    }

    /// What `idunn status` tells programs.
    pub(super) fn status(&self, target: Option<&str>) -> Result<Value> {
        let mut command = self.command("idunn");
        let said = program::run(command.arg("status").args(target).args(["-o", "json"]), b"", COMMAND)?.ok()?;
        let mut told: Value = serde_json::from_str(&said)?;
        Ok(if target.is_some() { told["targets"][0].take() } else { told })
    }

    /// The process of the service that clients reach.
    pub(super) fn instance(&self) -> Result<String> {
        let told = self.status(Some("ledger"))?;
        let instance = told["state"]["admitted"]["member"]["instance"].as_str();
        instance.map(str::to_owned).with_context(|| format!("no process is admitted: {told}"))
    }

    /// The running processes of the service.
    pub(super) fn processes(&self) -> Result<Vec<Process>> {
        let releases = self.path().join("ledger/releases");
        let releases = releases.to_string_lossy();
        let found = processes()?.into_iter().filter(|(_, arguments)| arguments.starts_with(&*releases));
        found.filter_map(|(pid, _)| open(pid).transpose()).collect()
    }

    /// The binding of the service.
    pub(super) fn bind_ledger(&self, repository: &Repository, toolchain: &Path) -> Result<()> {
        let group = if is_root() { "state_group = \"nogroup\"\n" } else { "" };
        // nginx is tried in a mount namespace, which takes root.
        let route = match is_root() {
            true => {
                format!("driver = \"nginx-http\"\nconfig_path = \"{}/nginx/routes/ledger.conf\"", self.path().display())
            }
            false => "driver = \"l4\"".to_owned(),
        };
        self.bind(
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
                service = self.service(),
                first = self.port + 2,
                last = self.port + 1 + PRIVATE,
            ),
        )
    }

    /// The binding of the site.
    pub(super) fn bind_pages(&self, repository: &Repository) -> Result<()> {
        let path = self.path().display();
        let places = format!("release_root = \"{path}/pages/releases\"\ncurrent_link = \"{path}/pages/current\"\n");
        self.bind("pages", repository, &format!("\n[workload]\ndriver = \"static-release\"\n{places}"))
    }

    fn bind(&self, target: &str, repository: &Repository, more: &str) -> Result<()> {
        let text = format!(
            "schema = \"gamecult.idunn.operator_binding.v2\"\ntarget = \"{target}\"\n\n[repository]\norigin = {:?}\n\
             minimum_revision = {:?}\n\n[brakes]\ndeployment_store = \"{path}/stops/{target}-deployment.cc\"\n\
             lifecycle_store = \"{path}/stops/{target}-lifecycle.cc\"\n{more}",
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
        if let Err(error) = clear(self.path()) {
            eprintln!("{} is not cleared away: {error:#}", self.path().display());
        }
        if let Some(mut daemon) = self.daemon().take() {
            // It was killed a moment ago.
            let _ = daemon.wait();
        }
    }
}

/// Whether Ctrl-C came.
static INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// To be called when something failed. Ctrl-C ends what this process started, too: then nothing is to be told of it, and
/// this does not return, because whoever clears the host away ends this process.
pub(super) fn yield_to_interruption() {
    let begin = Instant::now();
    while INTERRUPTED.load(Ordering::Relaxed) || begin.elapsed() < NOTICE {
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Ctrl-C, which clears a host away before it ends this process.
pub struct Interruption(Termination);

impl Interruption {
    /// Keeps Ctrl-C for later. Call it before the first thread starts.
    ///
    /// # Errors
    /// When the system refuses.
    pub fn catch() -> Result<Self> {
        Ok(Self(Termination::catch()?))
    }

    /// From now on, it clears this host away.
    pub fn clears(self, host: &Host) {
        let path = host.path().to_owned();
        std::thread::spawn(move || {
            self.0.wait();
            INTERRUPTED.store(true, Ordering::Relaxed);
            eprintln!("\ninterrupted: clearing {} away", path.display());
            let cleared = clear(&path).and_then(|()| Ok(fs::remove_dir_all(&path)?));
            if let Err(error) = cleared {
                eprintln!("{} is not cleared away: {error:#}", path.display());
            }
            std::process::exit(130);
        });
    }
}

/// Ends every process that has to do with a directory, and makes it removable.
fn clear(directory: &Path) -> Result<()> {
    let name = directory.to_string_lossy().into_owned();
    until(&format!("the end of everything in {name}"), END, || {
        let mut left = false;
        for (pid, arguments) in processes()? {
            if pid == std::process::id() || !arguments.contains(&name) {
                continue;
            }
            left = true;
            match open(pid)? {
                // Killed, it would leave its workers.
                Some(nginx) if arguments.starts_with("nginx: master process") => nginx.terminate()?,
                Some(other) => other.kill()?,
                None => {}
            }
        }
        Ok(!left)
    })?;
    if !is_root() {
        // Releases are read-only, also for whoever owns them.
        for releases in ["ledger/releases", "pages/releases", "var/lib/idunn/builds"] {
            let _ = Command::new("chmod")
                .args(["-R", "u+rwX"])
                .arg(directory.join(releases))
                .stderr(Stdio::null())
                .status();
        }
    }
    Ok(())
}

/// Every process that shows what it is, with its arguments as one text.
fn processes() -> Result<Vec<(u32, String)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let Some(pid) = entry?.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        // One that ended meanwhile has none.
        let Ok(arguments) = fs::read(format!("/proc/{pid}/cmdline")) else { continue };
        found.push((pid, String::from_utf8_lossy(&arguments).replace('\0', " ")));
    }
    Ok(found)
}

fn open(pid: u32) -> Result<Option<Process>> {
    let Some(start_ticks) = start_ticks(pid)? else { return Ok(None) };
    Ok(Process::open(ProcessId { pid, start_ticks })?)
}

/// The first of so many free ports in a row, below those that the kernel gives away by itself.
fn free_ports(count: u16) -> Result<u16> {
    let begin = 12_000 + u16::try_from(std::process::id() % 1000)? * 16;
    let free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let found = (begin..32_000).find(|first| (*first..first + count).all(free));
    found.context("no ports are free in a row")
}

fn is_root() -> bool {
    fs::metadata("/proc/self").is_ok_and(|own| own.uid() == 0)
}
