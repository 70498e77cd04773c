//! The drivers for container engines: Docker and Podman, which take the same words.

use super::{CACHE, Driver, Job, SECRETS, WORKSPACE};
use crate::binding::Affordance;
use crate::replace::replace_file;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

/// An engine, by the name of its program.
pub(super) struct Engine(pub(super) &'static str);

impl Driver for Engine {
    fn command(&self, job: &Job<'_>) -> io::Result<Command> {
        let runner = job.runner;
        let image = runner.image.as_ref().ok_or(io::ErrorKind::InvalidInput)?;
        let mut command = self.plain();
        command.args(["run", "--rm", "--init", "--pull", "missing", "--name", job.place.name]);
        command.args(["--network", runner.network_profile.as_ref().map_or("none", |network| network.as_str())]);
        command.args(["--user", runner.user.as_str(), "--cap-drop", "ALL", "--security-opt", "no-new-privileges"]);
        command.args(["--read-only", "--log-driver", "none"]);
        command.arg(format!("--memory={}m", runner.memory_mebibytes));
        // Without this, as much again is taken from swap.
        command.arg(format!("--memory-swap={}m", runner.memory_mebibytes));
        command.arg(format!("--cpus={}.{:02}", runner.cpu_quota_percent / 100, runner.cpu_quota_percent % 100));
        command.arg(format!("--pids-limit={}", runner.pids_limit));
        command.arg(format!("--tmpfs=/tmp:rw,nosuid,nodev,exec,mode=1777,size={}m", runner.tmpfs_mebibytes));
        command.arg(mount(job.place.workspace, WORKSPACE, !job.may(Affordance::ArtifactWrite)));
        if job.may(Affordance::BuildCache) {
            command.arg(mount(job.place.cache, CACHE, false));
        }
        for (name, copy) in &job.secrets {
            command.arg(mount(copy, &format!("{SECRETS}/{name}"), true));
        }
        // An image knows where its programs are, unless the operator knows better.
        let usual = job.environment.get("PATH").is_none_or(|path| path == super::PROGRAMS);
        // The client runs as root and obeys variables such as HOME and DOCKER_HOST, so it must not get the job's.
        let mut lines = String::new();
        for (name, value) in &job.environment {
            match name.as_str() {
                "PATH" if usual => {}
                // An env file cannot hold line breaks. Secrets are files, so none appears among the arguments.
                _ if value.contains(['\n', '\r']) => _ = command.arg("--env").arg(format!("{name}={value}")),
                _ => lines.extend([name, "=", value, "\n"]),
            }
        }
        let file = job.place.scratch.join("job.env");
        replace_file(&file, 0o600, lines.as_bytes())?;
        command.arg("--env-file").arg(file);
        command.args(["--workdir", &job.directory(), "--entrypoint"]);
        let (program, arguments) = job.step.argv.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        command.args([program.as_str(), image.as_str()]).args(arguments.iter().map(AsRef::<str>::as_ref));
        Ok(command)
    }

    /// The container belongs to the engine, and outlives the program that asked for it.
    fn clean(&self, job: &Job<'_>) {
        let mut command = self.plain();
        command.args(["rm", "--force", job.place.name]);
        let _ = command.stdout(Stdio::null()).stderr(Stdio::null()).status();
    }

    fn limits(&self) -> bool {
        true
    }
}

impl Engine {
    fn plain(&self) -> Command {
        let mut command = Command::new(self.0);
        command.env_clear().env("PATH", super::PROGRAMS).env("HOME", "/root").stdin(Stdio::null()).current_dir("/");
        command
    }
}

/// The paths have no comma: an operator's by their kind, ours by their making.
fn mount(source: &Path, target: &str, read_only: bool) -> String {
    let access = if read_only { ",readonly" } else { "" };
    format!("--mount=type=bind,source={},target={target}{access}", source.display())
}

/// Asks the engine for its version.
pub(super) fn check(program: &'static str) -> Result<(), String> {
    let tried = super::try_out(Engine(program).plain().args(["version", "--format", "{{.Server.Version}}"]));
    let (status, complaint) = tried.map_err(|error| format!("`{program}` cannot be run: {error}"))?;
    if status.success() { Ok(()) } else { Err(format!("{program} does not answer: {complaint}")) }
}
