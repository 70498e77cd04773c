//! The bubblewrap driver, which uses the host's programs and needs no container engine.
//!
//! It runs each build step in new namespaces. `Runner` holds the operator's sandbox settings: the user, the host
//! directories to mount (`root`), and the step's permissions.

use super::{CACHE_MOUNT, Driver, Job, SECRETS_MOUNT, WORKSPACE_MOUNT};
use crate::config::binding::{Runner, StepPermission};
use crate::system::command::run_as;
use std::fs;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

const PROGRAM: &str = "bwrap";
/// Directories of programs and libraries. On many hosts they are symlinks into `/usr`.
const SYSTEM_DIRECTORIES: [&str; 6] = ["/bin", "/sbin", "/lib", "/lib32", "/lib64", "/libx32"];
/// Entries of `/etc` that programs need in order to run. None contains secrets.
const ETC_FILES: [&str; 5] = ["alternatives", "ld.so.cache", "ld.so.conf", "ld.so.conf.d", "localtime"];
/// Entries of `/etc` for name resolution and TLS, mounted only with network access.
const NETWORK_ETC_FILES: [&str; 6] =
    ["hosts", "nsswitch.conf", "resolv.conf", "services", "ssl/certs", "ca-certificates"];

pub(super) struct Bubblewrap;

impl Driver for Bubblewrap {
    fn command(&self, job: &Job<'_>) -> io::Result<Command> {
        let mut command = base_command(job.runner);
        let (uid, gid) = job.runner.user.ids();
        for (name, line) in
            [("passwd", format!("build:x:{uid}:{gid}::/tmp:/bin/sh\n")), ("group", format!("build:x:{gid}:\n"))]
        {
            let file = job.paths.scratch.join(name);
            fs::write(&file, line)?;
            command.arg("--ro-bind").arg(file).arg(format!("/etc/{name}"));
        }
        let bind = if job.runner.allows(StepPermission::ArtifactWrite) { "--bind" } else { "--ro-bind" };
        command.arg(bind).args([job.paths.workspace, Path::new(WORKSPACE_MOUNT)]);
        if job.runner.allows(StepPermission::BuildCache) {
            command.arg("--bind").args([job.paths.cache, Path::new(CACHE_MOUNT)]);
        }
        for (name, copy) in &job.secrets {
            command.arg("--ro-bind").arg(copy).arg(format!("{SECRETS_MOUNT}/{name}"));
        }
        command.args(["--remount-ro", "/", "--chdir", &job.working_directory(), "--"]);
        command.args(job.step.argv.iter().map(AsRef::<str>::as_ref));
        // Avoid `--setenv`, because every user on the host can read command lines.
        command.env_clear().envs(&job.environment);
        Ok(command)
    }

    /// Nothing outlives bubblewrap: its exit kills PID 1 of the sandbox, and with it all other processes.
    fn clean_up(&self, _: &Job<'_>) {}

    fn enforces_limits(&self) -> bool {
        false
    }
}

/// Returns the bubblewrap command with the options that all steps share.
fn base_command(runner: &Runner) -> Command {
    let mut command = Command::new(PROGRAM);
    run_as(&mut command, runner.user.ids());
    command.stdin(Stdio::null()).current_dir("/");
    command.args(["--unshare-user", "--disable-userns", "--unshare-pid", "--unshare-ipc", "--unshare-uts"]);
    command.args(["--unshare-cgroup-try", "--hostname", "idunn", "--die-with-parent", "--new-session"]);
    // The only network profile that this driver accepts is the host's network.
    let has_network = runner.network_profile.is_some();
    if !has_network {
        command.arg("--unshare-net");
    }
    // Mount these first, because a `root` directory may be below one of them.
    let tmpfs_bytes = (u64::from(runner.tmpfs_mebibytes) << 20).to_string();
    command.args(["--proc", "/proc", "--dev", "/dev", "--size", &tmpfs_bytes, "--tmpfs", "/tmp"]);
    for root in &runner.root {
        command.args(["--ro-bind", root.as_str(), root.as_str()]);
    }
    for name in SYSTEM_DIRECTORIES.iter().filter(|name| !runner.root.iter().any(|root| root.as_str() == **name)) {
        if let Ok(target) = fs::read_link(name) {
            command.arg("--symlink").arg(target).arg(name);
        } else if Path::new(name).exists() {
            command.args(["--ro-bind", name, name]);
        }
    }
    let network_files = NETWORK_ETC_FILES.iter().filter(|_| has_network);
    let etc_paths = ETC_FILES.iter().chain(network_files).map(|name| format!("/etc/{name}"));
    for path in etc_paths.filter(|path| Path::new(path).exists()) {
        command.args(["--ro-bind", &path, &path]);
    }
    command
}

/// Checks that a sandbox can be created.
pub(super) fn check(runner: &Runner) -> Result<(), String> {
    let mut command = base_command(runner);
    command.args(["--remount-ro", "/", "--", "true"]).env_clear().env("PATH", super::DEFAULT_PATH);
    let (status, stderr) = super::run_check(&mut command).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => format!("`{PROGRAM}` is not installed: apt-get install bubblewrap"),
        _ => format!("`{PROGRAM}` cannot be run: {error}"),
    })?;
    if status.success() {
        return Ok(());
    }
    Err(explain_failure(&stderr))
}

/// Adds the fix to an error message of bubblewrap.
pub(super) fn explain_failure(stderr: &str) -> String {
    let mut message = format!("bubblewrap cannot make a sandbox: {stderr}");
    if stderr.contains("Unknown option") {
        message += "\nThe driver `sandbox` needs bubblewrap 0.8 or newer (Debian 12, Ubuntu 24.04): upgrade it, or use \
                    the driver `docker` or `podman`";
    }
    if stderr.contains("namespace") {
        message += "\nThe kernel must let users make user namespaces: see `sysctl user.max_user_namespaces`, \
            `kernel.unprivileged_userns_clone` and `kernel.apparmor_restrict_unprivileged_userns`";
    }
    message
}
