//! The driver that needs no container engine: bubblewrap, with programs of this host.

use super::{CACHE, Driver, Job, SECRETS, WORKSPACE};
use crate::binding::{Affordance, Runner};
use crate::command::run_as;
use std::fs;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

const PROGRAM: &str = "bwrap";
/// Where a host keeps programs and libraries, unless they are links into `/usr`.
const SYSTEM: [&str; 6] = ["/bin", "/sbin", "/lib", "/lib32", "/lib64", "/libx32"];
/// What programs read of `/etc` to find each other. Nothing there is secret.
const SETTINGS: [&str; 5] = ["alternatives", "ld.so.cache", "ld.so.conf", "ld.so.conf.d", "localtime"];
/// What they read to find others, when they have a network.
const NETWORK_SETTINGS: [&str; 6] =
    ["hosts", "nsswitch.conf", "resolv.conf", "services", "ssl/certs", "ca-certificates"];

pub(super) struct Bubblewrap;

impl Driver for Bubblewrap {
    fn command(&self, job: &Job<'_>) -> io::Result<Command> {
        let mut command = walls(job.runner);
        let (user, group) = job.runner.user.ids();
        for (name, line) in
            [("passwd", format!("build:x:{user}:{group}::/tmp:/bin/sh\n")), ("group", format!("build:x:{group}:\n"))]
        {
            let file = job.place.scratch.join(name);
            fs::write(&file, line)?;
            command.arg("--ro-bind").arg(file).arg(format!("/etc/{name}"));
        }
        let bind = if job.may(Affordance::ArtifactWrite) { "--bind" } else { "--ro-bind" };
        command.arg(bind).args([job.place.workspace, Path::new(WORKSPACE)]);
        if job.may(Affordance::BuildCache) {
            command.arg("--bind").args([job.place.cache, Path::new(CACHE)]);
        }
        for (name, copy) in &job.secrets {
            command.arg("--ro-bind").arg(copy).arg(format!("{SECRETS}/{name}"));
        }
        command.args(["--remount-ro", "/", "--chdir", &job.directory(), "--"]);
        command.args(job.step.argv.iter().map(AsRef::<str>::as_ref));
        // Not as arguments, which everybody on the host can read.
        command.env_clear().envs(&job.environment);
        Ok(command)
    }

    /// The sandbox's first process ends with bubblewrap, and all others with it.
    fn clean(&self, _: &Job<'_>) {}

    fn limits(&self) -> bool {
        false
    }
}

/// Everything but what one step adds.
fn walls(runner: &Runner) -> Command {
    let mut command = Command::new(PROGRAM);
    run_as(&mut command, runner.user.ids());
    command.stdin(Stdio::null()).current_dir("/");
    command.args(["--unshare-user", "--disable-userns", "--unshare-pid", "--unshare-ipc", "--unshare-uts"]);
    command.args(["--unshare-cgroup-try", "--hostname", "idunn", "--die-with-parent", "--new-session"]);
    let online = runner.network_profile.is_some();
    if !online {
        command.arg("--unshare-net");
    }
    // First, because a root may be below one of them.
    let temporary = (u64::from(runner.tmpfs_mebibytes) << 20).to_string();
    command.args(["--proc", "/proc", "--dev", "/dev", "--size", &temporary, "--tmpfs", "/tmp"]);
    for root in &runner.root {
        command.args(["--ro-bind", root.as_str(), root.as_str()]);
    }
    for name in SYSTEM.iter().filter(|name| !runner.root.iter().any(|root| root.as_str() == **name)) {
        if let Ok(target) = fs::read_link(name) {
            command.arg("--symlink").arg(target).arg(name);
        } else if Path::new(name).exists() {
            command.args(["--ro-bind", name, name]);
        }
    }
    let online = NETWORK_SETTINGS.iter().filter(|_| online);
    let settings = SETTINGS.iter().chain(online).map(|name| format!("/etc/{name}"));
    for path in settings.filter(|path| Path::new(path).exists()) {
        command.args(["--ro-bind", &path, &path]);
    }
    command
}

/// Makes a sandbox and ends it again.
pub(super) fn check(runner: &Runner) -> Result<(), String> {
    let mut command = walls(runner);
    command.args(["--remount-ro", "/", "--", "true"]).env_clear().env("PATH", super::PROGRAMS);
    let (status, complaint) = super::try_out(&mut command).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => format!("`{PROGRAM}` is not installed: apt-get install bubblewrap"),
        _ => format!("`{PROGRAM}` cannot be run: {error}"),
    })?;
    if status.success() {
        return Ok(());
    }
    Err(explain(&complaint))
}

/// Adds the fix to an error message of bubblewrap.
pub(super) fn explain(complaint: &str) -> String {
    let mut message = format!("bubblewrap cannot make a sandbox: {complaint}");
    if complaint.contains("Unknown option") {
        message += "\nThe driver `sandbox` needs bubblewrap 0.8 or newer (Debian 12, Ubuntu 24.04): upgrade it, or use \
                    the driver `docker` or `podman`";
    }
    if complaint.contains("namespace") {
        message += "\nThe kernel must let users make user namespaces: see `sysctl user.max_user_namespaces`, \
            `kernel.unprivileged_userns_clone` and `kernel.apparmor_restrict_unprivileged_userns`";
    }
    message
}
