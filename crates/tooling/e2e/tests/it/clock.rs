//! A server recovers from a clock that was wrong, and from a long pause of its host.

use anyhow::{Result, ensure};
use e2e::{Artifacts, Cli, Mode, TestEnv, WAIT_TIMEOUT, until};
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(crate) fn faketime_library() -> Result<String> {
    let library = format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH);
    // The dynamic linker would only warn.
    ensure!(Path::new(&library).exists(), "{library} is missing; install the package libfaketime");
    Ok(library)
}

/// A host whose wall clock can jump, while its monotonic clock does not.
struct Host {
    env: TestEnv,
    offset_file: PathBuf,
    launcher: Vec<String>,
}

impl Host {
    fn new() -> Result<Self> {
        let mut env = TestEnv::without_server(Artifacts::from_environment()?, &[])?;
        let offset_file = env.directory().join("clock-offset");
        let launcher = vec![
            "env".to_owned(),
            format!("LD_PRELOAD={}", faketime_library()?),
            format!("FAKETIME_TIMESTAMP_FILE={}", offset_file.display()),
            "FAKETIME_CACHE_DURATION=1".to_owned(),
            "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
            "NO_FAKE_STAT=1".to_owned(),
        ];
        env.set_mode(Mode::ChildProcess)?;
        env.set_launcher(&launcher.iter().map(String::as_str).collect::<Vec<_>>());
        Ok(Self { env, offset_file, launcher })
    }

    /// Sets the difference between the host's clock and the real one.
    fn set_clock(&self, offset_days: i32) -> Result<()> {
        let new_file = self.offset_file.with_extension("new");
        fs::write(&new_file, format!("{offset_days:+}d\n"))?;
        Ok(fs::rename(new_file, &self.offset_file)?)
    }

    fn run(&self, line: &str) -> Result<String> {
        let mut command = Command::new(&self.launcher[0]);
        command.args(&self.launcher[1..]).arg(self.env.program()).args(line.split(' '));
        Cli::run_command(command.arg("--state").arg(self.env.directory().join("state")))?.ok()
    }
}

#[test]
fn a_start_with_a_wrong_clock_locks_out_no_later_start() -> Result<()> {
    for offsets in [[400, 0], [-25 * 365, 0], [0, 400]] {
        let host = Host::new()?;
        for (start, offset_days) in offsets.into_iter().chain([0]).enumerate() {
            host.set_clock(offset_days)?;
            host.env.start()?;
            if start == 0 {
                host.run("cluster create shop")?;
            }
            host.run("secret list shop")?;
            host.env.stop()?;
        }
        // kubectl also checks the validity of the server's CA, and the server that of the cluster's.
        host.env.start()?;
        host.env.kubectl("shop")?.get("namespace/default")?;
        host.env.teardown()?;
    }
    Ok(())
}

#[test]
fn commands_work_again_soon_after_a_pause_of_the_host() -> Result<()> {
    let host = Host::new()?;
    host.set_clock(0)?;
    host.env.start()?;
    let kubeconfig = host.env.directory().join("state/admin.kubeconfig");
    let expired = fs::read(&kubeconfig)?;
    host.set_clock(8)?;
    until("a new credential", WAIT_TIMEOUT, || Ok(fs::read(&kubeconfig)? != expired))?;
    host.run("cluster create shop")?;
    host.env.teardown()
}

#[test]
fn a_clock_that_is_far_ahead_expires_no_moment() -> Result<()> {
    let repository = tempfile::tempdir()?;
    let to = format!("--backup-to={}", repository.path().display());
    let mut host = Host::new()?;
    host.env.set_flags(&[&to, "--backup-interval=0", "--backup-continuous"]);
    let timeline = || -> Result<Value> {
        let mut listing: Value = serde_json::from_str(&host.run("admin backup list -o=json")?)?;
        Ok(listing["timelines"][0].take())
    };
    let mut first_times = Vec::new();
    // Each jump adds a checkpoint. By the clock, the second jump leaves no moment in the window that needs the first one.
    for (jumps, offset_days) in [0, 400, 800].into_iter().enumerate() {
        host.set_clock(offset_days)?;
        host.env.start()?;
        until("a checkpoint", WAIT_TIMEOUT, || {
            host.run("admin backup prune")?;
            Ok(fs::read_dir(repository.path().join("backups")).map_or(0, Iterator::count) > jumps)
        })?;
        let moments = timeline()?["moments"].as_u64();
        host.run(&format!("cluster create shop{jumps}"))?;
        until("a moment", WAIT_TIMEOUT, || Ok(timeline()?["moments"].as_u64() > moments.max(Some(1))))?;
        host.run("admin backup prune")?;
        first_times.push(timeline()?["from"].take());
        host.env.stop()?;
    }
    ensure!(first_times.iter().all(|time| time.is_string() && *time == first_times[0]), "{first_times:?}");
    host.env.discard()
}

mod long {
    use super::*;

    /// The serving certificate is checked once a minute.
    #[test]
    fn a_running_server_follows_the_correction_of_its_clock() -> Result<()> {
        let host = Host::new()?;
        host.set_clock(400)?;
        host.env.start()?;
        host.set_clock(0)?;
        until("a valid certificate", 2 * WAIT_TIMEOUT, || Ok(host.env.root_kubectl().names(&["clusters"]).is_ok()))?;
        host.env.teardown()
    }
}
