//! The Docker and Podman drivers, which share a command-line syntax.
//!
//! They run each build step in a new container. The image, limits and permissions come from `job.runner`, the
//! operator's settings for the sandbox.

use super::{CACHE_MOUNT, Driver, Job, SECRETS_MOUNT, WORKSPACE_MOUNT};
use crate::config::binding::StepPermission;
use crate::util::atomic_file::replace_file;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

/// The content of `/etc/machine-id`. Most images have none, and CultLib needs one to create a key, as tests do.
const MACHINE_ID: &[u8] = b"00000000000000000000000000000001\n";

/// A container engine, identified by the name of its executable.
pub(super) struct Engine(pub(super) &'static str);

impl Driver for Engine {
    fn command(&self, job: &Job<'_>) -> io::Result<Command> {
        let runner = job.runner;
        let image = runner.image.as_ref().ok_or(io::ErrorKind::InvalidInput)?;
        let mut command = self.client_command();
        command.args(["run", "--rm", "--init", "--pull", "missing", "--name", job.paths.name]);
        command.args(["--network", runner.network_profile.as_ref().map_or("none", |network| network.as_str())]);
        command.args(["--user", runner.user.as_str(), "--cap-drop", "ALL", "--security-opt", "no-new-privileges"]);
        command.args(["--read-only", "--log-driver", "none"]);
        command.arg(format!("--memory={}m", runner.memory_mebibytes));
        // Without this, the container could use the same amount again as swap.
        command.arg(format!("--memory-swap={}m", runner.memory_mebibytes));
        command.arg(format!("--cpus={}.{:02}", runner.cpu_quota_percent / 100, runner.cpu_quota_percent % 100));
        command.arg(format!("--pids-limit={}", runner.pids_limit));
        command.arg(format!("--tmpfs=/tmp:rw,nosuid,nodev,exec,mode=1777,size={}m", runner.tmpfs_mebibytes));
        command.arg(mount_argument(
            job.paths.workspace,
            WORKSPACE_MOUNT,
            !job.runner.allows(StepPermission::ArtifactWrite),
        ));
        if job.runner.allows(StepPermission::BuildCache) {
            command.arg(mount_argument(job.paths.cache, CACHE_MOUNT, false));
        }
        for (name, copy) in &job.secrets {
            command.arg(mount_argument(copy, &format!("{SECRETS_MOUNT}/{name}"), true));
        }
        let machine_id = job.paths.scratch.join("machine-id");
        fs::write(&machine_id, MACHINE_ID)?;
        fs::set_permissions(&machine_id, Permissions::from_mode(0o644))?;
        command.arg(mount_argument(&machine_id, "/etc/machine-id", true));
        // Keep the image's `PATH` unless the operator overrides it.
        let has_default_path = job.environment.get("PATH").is_none_or(|path| path == super::DEFAULT_PATH);
        // The client runs as root and obeys variables such as HOME and DOCKER_HOST, so it must not get the job's.
        let mut env_lines = String::new();
        for (name, value) in &job.environment {
            match name.as_str() {
                "PATH" if has_default_path => {}
                // An env file cannot hold line breaks. Secrets are files, so none appears among the arguments.
                _ if value.contains(['\n', '\r']) => _ = command.arg("--env").arg(format!("{name}={value}")),
                _ => env_lines.extend([name, "=", value, "\n"]),
            }
        }
        let env_file = job.paths.scratch.join("job.env");
        replace_file(&env_file, 0o600, env_lines.as_bytes())?;
        command.arg("--env-file").arg(env_file);
        command.args(["--workdir", &job.working_directory(), "--entrypoint"]);
        let (program, arguments) = job.step.argv.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        command.args([program.as_str(), image.as_str()]).args(arguments.iter().map(AsRef::<str>::as_ref));
        Ok(command)
    }

    /// A container outlives the client that started it, so it must be removed explicitly.
    fn clean_up(&self, job: &Job<'_>) {
        let mut command = self.client_command();
        command.args(["rm", "--force", job.paths.name]);
        let _ = command.stdout(Stdio::null()).stderr(Stdio::null()).status();
    }

    fn enforces_limits(&self) -> bool {
        true
    }
}

impl Engine {
    fn client_command(&self) -> Command {
        let mut command = Command::new(self.0);
        command.env_clear().env("PATH", super::DEFAULT_PATH).env("HOME", "/root").stdin(Stdio::null()).current_dir("/");
        command
    }
}

/// Formats a bind mount option. No escaping is needed, because neither configured nor generated paths contain commas.
fn mount_argument(source: &Path, target: &str, read_only: bool) -> String {
    let access = if read_only { ",readonly" } else { "" };
    format!("--mount=type=bind,source={},target={target}{access}", source.display())
}

/// Checks that the engine responds.
pub(super) fn check(program: &'static str) -> Result<(), String> {
    let result =
        super::run_check(Engine(program).client_command().args(["version", "--format", "{{.Server.Version}}"]));
    let (status, stderr) = result.map_err(|error| format!("`{program}` cannot be run: {error}"))?;
    if status.success() { Ok(()) } else { Err(format!("{program} is not responding: {stderr}")) }
}
