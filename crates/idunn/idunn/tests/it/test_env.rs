//! An isolated test environment with its own repository, bindings and daemon.
//!
//! Each sample service or site (target) has a recipe, its build and run instructions in the repository `origin`, and a
//! binding, the operator's configuration. A service also has a signing key and its public half, the trust anchor.
//! Brakes are files that pause deployments and restarts. The main sample, `ledger`, is an HTTP service that stores
//! numbered entries.

use crate::nginx;
use idunn::config::binding::Binding;
use idunn::config::document::Document;
use idunn_runtime::{Digest, Name, Role, SigningKey, TrustAnchor, unix_millis};
use parking_lot::Mutex;
use std::fs::{self, File, Permissions};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;
use tempfile::TempDir;
use test_support::{ProcessGuard, eventually_blocking, reserve_ports};

pub(crate) const IDUNN: &str = env!("CARGO_BIN_EXE_idunn");

/// The name and GID of the state group. It exists on every Debian system.
const STATE_GROUP: &str = "nogroup";
const STATE_GID: u32 = 65534;

const SERVICE_RECIPE: &str = r#"
schema = "gamecult.idunn.target_declaration.v1"
target = "TARGET"
[[artifacts]]
id = "program"
source_kind = "worktree-tree"
source = "ledger"
destination = "ledger"
executable = true
[[artifacts]]
id = "version"
source_kind = "worktree-tree"
source = "version"
destination = "version"
[service]
executable_artifact = "program"
arguments = [{ kind = "binding", name = "state_root" }]
transport = "http"
route_required = true
health.contract = "ledger.health.v1"
[state]
schema_generation = "ledger-v1"
[[state.slots]]
id = "journal"
relative_path = "journal"
kind = "external-file"
schema = "ledger.journal.v1"
writer = "process-bound-single-writer"
recovery = "preserve"
startup = "create-or-open-after-write-lease"
"#;

const WORKER_RECIPE: &str = r#"
schema = "gamecult.idunn.target_declaration.v1"
target = "ticker"
[[artifacts]]
id = "program"
source_kind = "worktree-tree"
source = "ticker"
destination = "ticker"
executable = true
[service]
executable_artifact = "program"
arguments = [{ kind = "binding", name = "state_root" }]
transport = "private"
health.contract = "ticker.health.v1"
[state]
schema_generation = "ticker-v1"
[[state.slots]]
id = "ticks"
relative_path = "ticks"
kind = "external-file"
schema = "ticker.ticks.v1"
writer = "process-bound-single-writer"
recovery = "preserve"
startup = "create-or-open-after-write-lease"
"#;

const UDP_RECIPE: &str = r#"
schema = "gamecult.idunn.target_declaration.v1"
target = "clock"
[[artifacts]]
id = "program"
source_kind = "worktree-tree"
source = "clock"
destination = "clock"
executable = true
[service]
executable_artifact = "program"
transport = "udp"
route_required = true
health.contract = "clock.health.v1"
"#;

pub(crate) const SITE_RECIPE: &str = r#"
schema = "gamecult.idunn.target_declaration.v1"
target = "pages"
[[artifacts]]
id = "pages"
source_kind = "worktree-tree"
source = "pages"
destination = "pages"
[static_release]
artifact = "pages"
"#;

/// An Idunn host in a temporary directory. Dropping it kills its processes.
pub(crate) struct TestEnv {
    directory: TempDir,
    /// The address to which clients of the first service connect.
    pub(crate) service_address: SocketAddr,
    daemon: Mutex<Option<ProcessGuard>>,
    /// The variables that point the daemon and the commands to the test's nginx.
    nginx: Vec<(&'static str, String)>,
}

fn route_toml(scheme: &str, first_port: u16) -> String {
    format!(
        "[route]\ndriver = \"l4\"\nstable_endpoint = \"{scheme}://127.0.0.1:{first_port}\"\nprivate_port_start = {}\n\
         private_port_end = {}\n",
        first_port + 1,
        first_port + 3
    )
}

impl TestEnv {
    /// A host with a binding and one commit for the service `ledger`.
    pub(crate) fn with_ledger() -> Self {
        Self::with_services(&["ledger".to_owned()])
    }

    /// A host with bindings for services from one repository. The first is at `service_address`.
    pub(crate) fn with_services(targets: &[String]) -> Self {
        let first_ports: Vec<u16> = targets.iter().map(|_| reserve_ports(4)).collect();
        let env = Self::new(first_ports[0]);
        let origin = env.path("origin");
        fs::create_dir(&origin).unwrap();
        init_repository(&origin);
        for target in targets {
            fs::write(origin.join(format!("{target}.toml")), SERVICE_RECIPE.replace("TARGET", target)).unwrap();
        }
        let commit = env.commit_ledger("1");
        for (target, first_port) in targets.iter().zip(first_ports) {
            env.bind_service(target, &commit, &env.state_settings(target), &route_toml("http", first_port));
        }
        env
    }

    /// A host with a binding for `ticker`, a worker without a route that uses `stop-then-start`.
    pub(crate) fn with_ticker() -> Self {
        let (env, commit) = Self::with_program("ticker", WORKER_RECIPE, reserve_ports(1));
        let workload = env.state_settings("ticker") + "network = \"none\"\n";
        env.bind_service("ticker", &commit, &workload, "strategy = \"stop-then-start\"\n");
        env
    }

    /// A host with a binding for the UDP service `clock`.
    pub(crate) fn with_clock() -> Self {
        let first_port = reserve_ports(4);
        let (env, commit) = Self::with_program("clock", UDP_RECIPE, first_port);
        env.bind_service(
            "clock",
            &commit,
            "",
            &(route_toml("udp", first_port).replace("[route]", "overlap = true\n[route]")),
        );
        env
    }

    /// A host with a repository that has a program and its recipe.
    fn with_program(name: &str, recipe: &str, service_port: u16) -> (Self, String) {
        let env = Self::new(service_port);
        let origin = env.path("origin");
        fs::create_dir(&origin).unwrap();
        init_repository(&origin);
        fs::write(origin.join(format!("{name}.toml")), recipe).unwrap();
        add_program(name, &origin);
        let commit = commit(&origin);
        (env, commit)
    }

    /// Creates a service's state directory and returns the binding lines for it.
    fn state_settings(&self, target: &str) -> String {
        let state = self.create_state_dir(target, "state");
        let is_root = rustix::process::geteuid().is_root();
        let group = if is_root { format!("state_group = {STATE_GROUP:?}\n") } else { String::new() };
        format!("state_root = {state:?}\n{group}")
    }

    /// Creates a state directory.
    pub(crate) fn create_state_dir(&self, target: &str, name: &str) -> PathBuf {
        let state = self.path(&format!("srv/{target}/{name}"));
        fs::create_dir_all(&state).unwrap();
        if rustix::process::geteuid().is_root() {
            chown(&state, None, Some(STATE_GID)).unwrap();
        }
        fs::set_permissions(&state, Permissions::from_mode(0o2770)).unwrap();
        state
    }

    /// Creates a service's key, trust anchor and binding. The TOML in `workload` goes into the `[workload]` table, and
    /// `extra` is appended after the last table, `[rollout]`.
    fn bind_service(&self, target: &str, commit: &str, workload: &str, extra: &str) {
        let target_dir = self.path(&format!("srv/{target}"));
        fs::create_dir_all(&target_dir).unwrap();
        let key = SigningKey::create(&target_dir.join("key.cc"), Role::Service).unwrap();
        let name: Name = target.parse().unwrap();
        let anchor = TrustAnchor::for_service(name.clone(), name, key.public_key(), unix_millis());
        let file = cultcache::File::new(target_dir.join("anchor.cc"), cultcache::Options::default());
        let snapshot = file.read().unwrap();
        let mut change = snapshot.change();
        change.put(&anchor.id, &anchor).unwrap();
        file.commit(change).unwrap();
        self.write_binding(
            target,
            &format!(
                r#"
schema = "gamecult.idunn.operator_binding.v2"
target = "{target}"
profiles = ["all"]
[repository]
origin = {origin:?}
minimum_revision = {commit:?}
recipe_path = "{target}.toml"
[workload]
driver = "process"
release_root = "{target_dir}/releases"
runtime_root = "{target_dir}/runtime"
{workload}secret_files = {{ GAMECULT_RUNTIME_PRESENCE_IDENTITY = "{target_dir}/key.cc" }}
[runtime_identity]
trust_anchor_store = "{target_dir}/anchor.cc"
[brakes]
deployment_store = "{brake_dir}/{target}-deployment.cc"
lifecycle_store = "{brake_dir}/{target}-lifecycle.cc"
[deadlines]
warming = 20
[rollout]
drain_seconds = 1
retain_releases = 2
{extra}"#,
                origin = self.path("origin"),
                target_dir = target_dir.display(),
                brake_dir = self.path("brakes").display(),
            ),
        );
    }

    /// A host with a binding and one commit for the static site `pages`.
    pub(crate) fn with_pages() -> Self {
        let env = Self::new(reserve_ports(1));
        let (path, origin) = (env.path(""), env.path("origin"));
        fs::create_dir_all(origin.join("pages")).unwrap();
        init_repository(&origin);
        fs::write(origin.join("recipe.toml"), SITE_RECIPE).unwrap();
        let commit = env.commit_pages("one");
        fs::write(env.path("carried"), "of this host").unwrap();
        env.write_binding(
            "pages",
            &format!(
                r#"
schema = "gamecult.idunn.operator_binding.v2"
target = "pages"
[repository]
origin = {origin:?}
minimum_revision = {commit:?}
recipe_path = "recipe.toml"
[workload]
driver = "static-release"
release_root = "{path}/srv/pages"
current_link = "{path}/current"
carry = {{ source = "{path}/carried", destination = "site.conf" }}
[brakes]
deployment_store = "{path}/brakes/deployment.cc"
lifecycle_store = "{path}/brakes/lifecycle.cc"
"#,
                path = path.display(),
            ),
        );
        env
    }

    pub(crate) fn new(service_port: u16) -> Self {
        Self::in_directory(test_support::tempdir(), service_port)
    }

    pub(crate) fn in_directory(directory: TempDir, service_port: u16) -> Self {
        fs::set_permissions(directory.path(), Permissions::from_mode(0o755)).unwrap();
        fs::create_dir_all(directory.path().join("etc/idunn/bindings")).unwrap();
        fs::create_dir(directory.path().join("brakes")).unwrap();
        Self {
            directory,
            service_address: ([127, 0, 0, 1], service_port).into(),
            daemon: Mutex::default(),
            nginx: Vec::new(),
        }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        if name.is_empty() { self.directory.path().to_owned() } else { self.directory.path().join(name) }
    }

    fn write_binding(&self, target: &str, text: &str) {
        Document::<Binding>::read(target, text.as_bytes()).unwrap_or_else(|problems| panic!("{problems}"));
        fs::write(self.binding_path(target), text).unwrap();
    }

    pub(crate) fn binding_path(&self, target: &str) -> PathBuf {
        self.path("etc/idunn/bindings").join(format!("{target}.toml"))
    }

    /// Commits all changes in the repository.
    pub(crate) fn commit(&self) -> String {
        commit(&self.path("origin"))
    }

    /// Commits the working `ledger` program and a version file.
    pub(crate) fn commit_ledger(&self, version: &str) -> String {
        add_program("ledger", &self.path("origin"));
        fs::write(self.path("origin/version"), version).unwrap();
        commit(&self.path("origin"))
    }

    /// Commits a file that is not part of the release.
    pub(crate) fn commit_notes(&self, text: &str) -> String {
        fs::write(self.path("origin/notes"), text).unwrap();
        commit(&self.path("origin"))
    }

    /// Commits a program that exits immediately.
    pub(crate) fn commit_broken(&self) -> String {
        fs::write(self.path("origin/ledger"), "#!/bin/sh\necho this cannot work >&2\nexit 3\n").unwrap();
        commit(&self.path("origin"))
    }

    pub(crate) fn commit_pages(&self, text: &str) -> String {
        fs::write(self.path("origin/pages/index.html"), text).unwrap();
        commit(&self.path("origin"))
    }

    /// A host whose service is behind an nginx, and a daemon.
    pub(crate) fn behind_nginx(nginx: &nginx::TestNginx) -> Self {
        let mut env = Self::with_ledger();
        env.use_nginx(nginx);
        let binding = fs::read_to_string(env.binding_path("ledger")).unwrap();
        let route = format!("driver = \"nginx-http\"\nconfig_path = {:?}", nginx.path().join("fragments/ledger.conf"));
        env.write_binding("ledger", &binding.replace("driver = \"l4\"", &route));
        env.start_daemon();
        env
    }

    /// Makes the next daemon use this nginx.
    pub(crate) fn use_nginx(&mut self, nginx: &nginx::TestNginx) {
        let file = |name: &str| nginx.path().join(name).display().to_string();
        self.nginx = vec![
            ("IDUNN_NGINX_CONFIGURATION", file("nginx.conf")),
            ("IDUNN_NGINX_PID_FILE", file("pid")),
            ("IDUNN_NGINX_ERROR_LOG", file("error.log")),
        ];
    }

    /// Starts the daemon, killing any running one first.
    pub(crate) fn start_daemon(&self) {
        self.start_daemon_with(&[]);
    }

    /// Starts the daemon with its default polling interval and limits.
    pub(crate) fn start_daemon_with_defaults(&self) {
        self.run_daemon(&["serve"], &[]);
    }

    pub(crate) fn start_daemon_with(&self, environment: &[(&str, String)]) {
        self.run_daemon(&["serve", "--notice-millis", "20", "--stop-grace-seconds", "5", "--builds", "2"], environment);
    }

    /// Starts a daemon that reads the reports of supervisors several times a second.
    pub(crate) fn start_daemon_with_fast_monitor(&self) {
        self.run_daemon(
            &["serve", "--notice-millis", "20", "--stop-grace-seconds", "5", "--look-again-seconds", "2"],
            &[],
        );
    }

    fn run_daemon(&self, arguments: &[&str], environment: &[(&str, String)]) {
        let mut daemon = self.daemon.lock();
        daemon.take();
        let log = File::options().append(true).create(true).open(self.path("daemon.log")).unwrap();
        let mut command = self.command(arguments);
        command.envs(environment.iter().map(|(name, value)| (name, value))).stderr(log);
        *daemon = Some(ProcessGuard::spawn(&mut command));
    }

    /// Returns the daemon's CPU time and its resident memory in bytes.
    pub(crate) fn resource_usage(&self) -> (Duration, u64) {
        let pid = self.daemon.lock().as_ref().unwrap().pid();
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
        let fields: Vec<u64> =
            stat.rsplit_once(')').unwrap().1.split_whitespace().map(|field| field.parse().unwrap_or(0)).collect();
        // Fields 14, 15 and 24 of the line; ticks of 10 ms, pages of 4 KiB.
        (Duration::from_millis((fields[11] + fields[12]) * 10), fields[21] * 4096)
    }

    /// Whether the daemon has exited.
    pub(crate) fn daemon_exited(&self) -> bool {
        self.daemon.lock().as_mut().is_none_or(|daemon| daemon.child().try_wait().unwrap().is_some())
    }

    pub(crate) fn kill_daemon(&self) {
        self.daemon.lock().take();
    }

    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        self.command_of(IDUNN.as_ref(), arguments)
    }

    pub(crate) fn command_of(&self, program: &Path, arguments: &[&str]) -> Command {
        let mut command = Command::new(program);
        command.arg("--root").arg(self.directory.path()).args(arguments).envs(self.nginx.clone()).stdin(Stdio::null());
        command
    }

    /// Runs `idunn`.
    pub(crate) fn run_idunn(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().unwrap()
    }

    /// Runs `idunn-provision`.
    pub(crate) fn provision(&self, arguments: &[&str]) -> Output {
        self.command_of(&Path::new(IDUNN).with_file_name("idunn-provision"), arguments).output().unwrap()
    }

    /// Runs `idunn`, asserts that it succeeds, and returns its stdout.
    pub(crate) fn run_ok(&self, arguments: &[&str]) -> String {
        self.assert_success(arguments, self.run_idunn(arguments))
    }

    /// Runs `idunn-provision` and asserts that it succeeds.
    pub(crate) fn provision_ok(&self, arguments: &[&str]) {
        self.assert_success(arguments, self.provision(arguments));
    }

    /// Asserts that a command succeeded and returns its stdout.
    pub(crate) fn assert_success(&self, arguments: &[&str], output: Output) -> String {
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(
            output.status.success(),
            "{arguments:?}: {text}{}\n{}",
            String::from_utf8_lossy(&output.stderr),
            self.daemon_log()
        );
        text
    }

    pub(crate) fn daemon_log(&self) -> String {
        fs::read_to_string(self.path("daemon.log")).unwrap_or_default()
    }

    /// Returns the JSON status of a target.
    pub(crate) fn target_status(&self, target: &str) -> serde_json::Value {
        let text = self.run_ok(&["status", target, "--output", "json"]);
        let mut status: serde_json::Value = serde_json::from_str(&text).unwrap();
        status["targets"][0].take()
    }

    /// Waits until a target has no queued or running command or restart, and returns its status.
    pub(crate) fn wait_idle(&self, target: &str) -> serde_json::Value {
        eventually_blocking("the daemon to become idle", || {
            let status = self.target_status(target);
            let state = &status["state"];
            let is_idle =
                state["deployment"].is_null() && state["restart"].is_null() && state["queue"] == serde_json::json!([]);
            if is_idle { Ok(status) } else { Err(format!("{status:#}\n{}", self.daemon_log())) }
        })
    }

    /// Waits until a target is idle, and returns the JSON record of its deployed release and process.
    pub(crate) fn settled_deployment(&self, target: &str) -> serde_json::Value {
        self.wait_idle(target)["state"]["admitted"].take()
    }

    /// Returns the instance ID and PID of each running service.
    pub(crate) fn processes(&self) -> Vec<(Digest, u32)> {
        let entries = fs::read_dir(self.path("var/lib/idunn/processes")).into_iter().flatten();
        let running = entries.filter_map(|entry| {
            let path = entry.unwrap().path();
            let instance = format!("sha256-{}", path.file_name()?.to_str()?).parse().ok()?;
            // The helper that monitors the service writes this file. `service` holds the PID and its start time.
            let record: serde_json::Value = serde_json::from_slice(&fs::read(path.join("kept")).ok()?).ok()?;
            let pid = u32::try_from(record["service"][0].as_u64()?).ok()?;
            os_linux::process::start_ticks(pid).ok()?.filter(|ticks| record["service"][1] == *ticks)?;
            Some((instance, pid))
        });
        running.collect()
    }

    pub(crate) fn http_status(&self, method: &str, path: &str, body: &str) -> u16 {
        let (status, _) = self.http(method, path, body).unwrap();
        status
    }

    pub(crate) fn http_body(&self, method: &str, path: &str, body: &str) -> String {
        let (_, response_body) = self.http(method, path, body).unwrap();
        response_body
    }

    /// Sends a request to the first service and returns the status and body.
    pub(crate) fn http(&self, method: &str, path: &str, body: &str) -> std::io::Result<(u16, String)> {
        let mut connection = TcpStream::connect(self.service_address)?;
        connection.set_read_timeout(Some(Duration::from_secs(60)))?;
        write!(connection, "{method} {path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len())?;
        let mut response = String::new();
        connection.read_to_string(&mut response)?;
        let status = response.split(' ').nth(1).and_then(|status| status.parse().ok());
        let (_, body) = response.split_once("\r\n\r\n").ok_or(std::io::ErrorKind::UnexpectedEof)?;
        Ok((status.ok_or(std::io::ErrorKind::InvalidData)?, body.to_owned()))
    }
}

impl Drop for TestEnv {
    fn drop(&mut self) {
        self.kill_daemon();
        // Kill the helper processes that monitor services and proxy traffic, because they outlive the daemon.
        let directory = self.directory.path().to_string_lossy().into_owned();
        for entry in fs::read_dir("/proc").unwrap().flatten() {
            let arguments = fs::read(entry.path().join("cmdline")).unwrap_or_default();
            let belongs_to_test = String::from_utf8_lossy(&arguments).contains(&directory);
            let pid =
                entry.file_name().to_str().and_then(|pid| pid.parse().ok()).and_then(rustix::process::Pid::from_raw);
            if let Some(pid) = pid.filter(|_| belongs_to_test) {
                let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
            }
        }
        // Releases are read-only, so `TempDir` cannot remove them without root.
        for entry in fs::read_dir(self.path("srv")).into_iter().flatten().flatten() {
            let _ = idunn::release::remove(&entry.path());
        }
    }
}

/// Creates a repository. Compression is off, because compressing the executables would dominate the test time.
pub(crate) fn init_repository(origin: &Path) {
    git(origin, &["init", "--quiet", "--initial-branch=main"]);
    git(origin, &["config", "core.compression", "0"]);
}

/// Copies an example service into a repository. It is stripped to make hashing and copying faster.
fn add_program(name: &str, origin: &Path) {
    let program = Path::new(IDUNN).with_file_name(format!("examples/staged-{name}"));
    let status = Command::new("strip").arg("-o").arg(origin.join(name)).arg(program).status().unwrap();
    assert!(status.success(), "strip failed: {status}");
}

fn commit(origin: &Path) -> String {
    git(origin, &["add", "--all"]);
    git(origin, &["commit", "--quiet", "--message", "change"]);
    git(origin, &["rev-parse", "HEAD"])
}

pub(crate) fn git(origin: &Path, arguments: &[&str]) -> String {
    let mut command = Command::new("git");
    command.args(["-c", "user.name=A", "-c", "user.email=a@example.org"]).args(arguments).current_dir(origin);
    let output = command.env("GIT_CONFIG_GLOBAL", "/dev/null").stdin(Stdio::null()).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// Extracts the ID of the process in service from a target's JSON status.
pub(crate) fn deployed_instance_id(status: &serde_json::Value) -> serde_json::Value {
    status["state"]["admitted"]["member"]["instance"].clone()
}

/// Returns a command's stdout followed by its stderr.
pub(crate) fn combined_output(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

pub(crate) fn send_signal(pid: u32, signal: rustix::process::Signal) {
    let pid = rustix::process::Pid::from_raw(pid.cast_signed()).unwrap();
    rustix::process::kill_process(pid, signal).unwrap();
}
