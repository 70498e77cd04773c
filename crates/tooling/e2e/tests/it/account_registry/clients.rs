//! Runs skopeo and Podman as the user of a [`Cli`], and creates the images that they push.

use crate::images::{BUSYBOX_SCRIPT, create_layer};
use anyhow::{Result, ensure};
use data_encoding::HEXLOWER;
use e2e::gateway::GatewayEnv;
use e2e::{Cli, Streaming, TestEnv};
use serde_json::json;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

const TRANSFER_TIMEOUT: Duration = Duration::from_secs(900);

/// Creates `NAME.docker` in the format of `docker save`. The image has `mib` MiB of random data, and serves its name
/// on port 8080.
pub(super) fn create_archive(env: &TestEnv, name: &str, mib: u64) -> Result<PathBuf> {
    let files = format!("mkdir www; echo {name} > www/index.html; head -c {mib}M /dev/urandom > data");
    let layer = create_layer(env, name, &format!("{BUSYBOX_SCRIPT}; {files}"))?;
    let digest = |content: &[u8]| HEXLOWER.encode(&atproto::sha256(content));
    let config = json!({
        "architecture": "amd64",
        "os": "linux",
        "config": {"Cmd": ["/bin/busybox", "httpd", "-f", "-p", "8080", "-h", "/www"], "StopSignal": "SIGKILL"},
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{}", digest(&fs::read(&layer)?))]},
    });
    let config = config.to_string();
    let (config_file, layer_file) = (format!("{}.json", digest(config.as_bytes())), format!("{name}.tar"));
    let manifest =
        json!([{"Config": config_file, "RepoTags": [format!("localhost/{name}:1")], "Layers": [layer_file]}]);
    fs::write(env.directory().join(&config_file), config)?;
    fs::write(env.directory().join("manifest.json"), manifest.to_string())?;
    let archive = env.directory().join(format!("{name}.docker"));
    let mut tar = Command::new("tar");
    tar.current_dir(env.directory()).arg("-cf").arg(&archive).args(["manifest.json", &config_file, &layer_file]);
    ensure!(tar.status()?.success(), "tar failed");
    fs::remove_dir_all(env.directory().join(name))?;
    fs::remove_file(layer)?;
    Ok(archive)
}

/// The clients. They read no configuration or credential outside the test's directories.
pub(super) struct Clients<'a> {
    cli: &'a Cli,
    /// The working directory.
    directory: &'a Path,
}

/// The exit status and the combined output of a client.
pub(super) struct Outcome(Result<(ExitStatus, String)>);

impl Outcome {
    pub(super) fn ok(self) -> Result<()> {
        let (status, output) = self.0?;
        ensure!(status.success(), "the client failed: {output}");
        Ok(())
    }

    pub(super) fn expect_error(self, expected: &str) -> Result<()> {
        let (status, output) = self.0?;
        ensure!(!status.success() && output.contains(expected), "expected {expected:?}, but got {status}: {output}");
        Ok(())
    }
}

impl<'a> Clients<'a> {
    pub(super) fn new(cli: &'a Cli, gateway: &'a GatewayEnv) -> Self {
        Self { cli, directory: gateway.env.directory() }
    }

    pub(super) fn install_helper(&self) -> Result<()> {
        finish(self.start(self.cli.command("registry install-helper"))).ok()
    }

    pub(super) fn skopeo(&self, line: &str) -> Outcome {
        finish(self.start_skopeo(line))
    }

    /// Dropping the result kills the process.
    pub(super) fn start_skopeo(&self, line: &str) -> Result<Streaming> {
        let line = line.replacen("copy ", "copy --src-tls-verify=false --dest-tls-verify=false ", 1);
        let mut command = Command::new("skopeo");
        command.arg("--insecure-policy").args(line.split(' '));
        self.start(command)
    }

    pub(super) fn podman(&self, line: &str) -> Outcome {
        let mut command = Command::new("podman");
        for flag in ["root", "runroot", "tmpdir"] {
            command.arg(format!("--{flag}")).arg(self.directory.join(flag));
        }
        command
            .args(["--storage-driver=vfs", "--events-backend=none", "--cgroup-manager=cgroupfs"])
            .args(line.split(' '));
        finish(self.start(command))
    }

    fn start(&self, mut command: Command) -> Result<Streaming> {
        let home = self.cli.home();
        let inherited_path = std::env::var_os("PATH").unwrap_or_default();
        let path = [home.join(".local/bin")].into_iter().chain(std::env::split_paths(&inherited_path));
        command.current_dir(self.directory).env("PATH", std::env::join_paths(path)?).env("HOME", home);
        command.env("XDG_RUNTIME_DIR", self.directory).env("XDG_CONFIG_HOME", home.join("config"));
        Streaming::start(command.env_remove("DOCKER_CONFIG").env_remove("REGISTRY_AUTH_FILE"))
    }
}

fn finish(process: Result<Streaming>) -> Outcome {
    Outcome(process.and_then(|process| process.wait(TRANSFER_TIMEOUT)))
}
