//! A host with a state directory and a clock of its own, on which the server's program runs.

use super::state::{self, ANNOTATION, CLUSTER, Data, State};
use crate::volumes::claim;
use anyhow::{Context, Result, ensure};
use e2e::{Artifacts, Cli, CommandOutput, Kubectl, Mode, TestEnv, WAIT_TIMEOUT, until};
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;
use std::cell::RefCell;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The events of one sequence, for the report of its failure.
#[derive(Clone)]
pub(super) struct Log {
    started_at: Instant,
    lines: Rc<RefCell<Vec<String>>>,
}

impl Log {
    pub(super) fn new() -> Self {
        Self { started_at: Instant::now(), lines: Rc::default() }
    }

    pub(super) fn add(&self, event: &str) {
        self.lines.borrow_mut().push(format!("{:5.1} {event}\n", self.started_at.elapsed().as_secs_f64()));
    }

    pub(super) fn text(&self) -> String {
        self.lines.borrow().concat()
    }
}

/// The result of an `admin restore` that has exited with 0.
pub(super) struct Restored {
    pub(super) state: State,
    /// Whether the command has said that it has files of an earlier time.
    pub(super) is_delayed: bool,
}

/// The credential for a restore that the operator has stored off the host.
#[derive(Clone, Copy)]
pub(super) enum Keys<'a> {
    File(&'a Path),
    RecoverySecret(&'a str),
}

pub(super) struct Host {
    env: TestEnv,
    pub(super) log: Log,
    /// In seconds. A server gets a new value when it starts.
    pub(super) clock_offset: i64,
    kubectl: Option<Kubectl>,
    /// The content of the volume, while its file is truncated.
    whole_volume: Option<Vec<u8>>,
}

impl Host {
    /// Creates an empty state directory.
    pub(super) fn new(log: &Log, clock_offset: i64) -> Result<Self> {
        let env = TestEnv::without_server(Artifacts::from_environment()?, &[])?;
        Ok(Self { env, log: log.clone(), clock_offset, kubectl: None, whole_volume: None })
    }

    pub(super) fn now(&self) -> Timestamp {
        Timestamp::now() + SignedDuration::from_secs(self.clock_offset)
    }

    fn state_dir(&self) -> PathBuf {
        self.env.directory().join("state")
    }

    pub(super) fn key_file(&self) -> PathBuf {
        self.state_dir().join("encryption.key")
    }

    /// Returns the command that runs its arguments with this host's clock.
    fn launcher(&self) -> Result<Vec<String>> {
        let mut launcher = vec!["env".to_owned()];
        if self.clock_offset != 0 {
            let library = format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH);
            // The dynamic linker would only warn.
            ensure!(Path::new(&library).exists(), "{library} is missing; install the package libfaketime");
            launcher.extend([
                format!("LD_PRELOAD={library}"),
                format!("FAKETIME={:+}", self.clock_offset),
                "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
                "NO_FAKE_STAT=1".to_owned(),
            ]);
        }
        Ok(launcher)
    }

    fn command(&self, arguments: &[&str]) -> Result<Command> {
        let launcher = self.launcher()?;
        let mut command = Command::new(&launcher[0]);
        command.args(&launcher[1..]).arg(self.env.program()).args(arguments).arg("--state").arg(self.state_dir());
        Ok(command)
    }

    /// Runs the server's program. A nonzero exit status is not an error.
    pub(super) fn run(&self, arguments: &[&str]) -> Result<CommandOutput> {
        let output = Cli::run_command(&mut self.command(arguments)?)?;
        self.log.add(&format!("  {}: {} {}", arguments.join(" "), output.status, output.errors.trim()));
        Ok(output)
    }

    pub(super) fn start(&mut self, flags: &[String]) -> Result<()> {
        let launcher = self.launcher()?;
        self.env.set_launcher(&Vec::from_iter(launcher.iter().map(String::as_str)));
        self.env.set_flags(&Vec::from_iter(flags.iter().map(String::as_str)));
        self.env.set_mode(Mode::ChildProcess)?;
        self.env.start()
    }

    /// Creates and confirms a recovery secret.
    pub(super) fn set_up_secret(&self) -> Result<String> {
        crate::copies::recovery::set_up_secret(&self.env)
    }

    pub(super) fn stop(&self) -> Result<()> {
        self.env.stop()
    }

    pub(super) fn kill(&self) {
        let Ok(pid) = self.env.pid() else { return };
        self.env.crash();
        if self.clock_offset != 0 {
            // libfaketime deletes these files only when the process exits.
            for name in ["faketime_shm", "sem.faketime_sem"] {
                let _ = fs::remove_file(format!("/dev/shm/{name}_{pid}"));
            }
        }
    }

    pub(super) fn kill_during_backup(&self, delay: Duration) -> Result<()> {
        let mut command = self.command(&["admin", "backup", "create"])?;
        std::thread::scope(|scope| {
            let client = scope.spawn(move || Cli::run_command(&mut command));
            std::thread::sleep(delay);
            self.kill();
            client.join().unwrap().map(drop)
        })
    }

    /// Removes the host without printing its log.
    pub(super) fn discard(self) -> Result<()> {
        self.kill();
        self.env.discard()
    }

    /// Runs `admin restore` on this empty host. Returns `None` if the command fails.
    pub(super) fn restore(&self, repository: &Path, keys: Keys<'_>, flags: &[&str]) -> Result<Option<Restored>> {
        let from = format!("--from={}", repository.display());
        let purpose: &[&str] = if flags.contains(&"--drill") { &[] } else { &["--replace"] };
        let arguments = [&["admin", "restore", "-o=json", &from], purpose, flags].concat();
        let mut command = self.command(&arguments)?;
        let mut input = "";
        match keys {
            Keys::File(file) => {
                command.arg("--encryption-key-file").arg(file);
            }
            Keys::RecoverySecret(secret) => input = secret,
        }
        let output = Cli::run_command_with_input(&mut command, input.as_bytes())?;
        self.log.add(&format!("  {}: {} {}", arguments.join(" "), output.status, output.errors.trim()));
        if !output.status.success() {
            return Ok(None);
        }
        let report: Value = serde_json::from_str(&output.output)?;
        ensure!(report["omissions"].as_array().is_some_and(Vec::is_empty), "an incomplete restore succeeded: {report}");
        if let Keys::File(file) = keys {
            fs::copy(file, self.key_file())?;
        }
        let state =
            state::read_stored(&self.state_dir()).with_context(|| format!("cannot read the restored {report}"))?;
        self.log.add(&format!("    {} has {state:?}", report["id"]));
        let is_delayed = report["delays"].as_array().is_some_and(|delays| !delays.is_empty());
        Ok(Some(Restored { state, is_delayed }))
    }

    /// Creates the cluster with an empty volume.
    pub(super) fn create_cluster(&mut self) -> Result<()> {
        until("a new cluster", WAIT_TIMEOUT, || {
            let is_created = self.run(&["cluster", "create", CLUSTER])?.status.success();
            if !is_created {
                // A restore can give a cluster that has no volume yet, or is being deleted.
                self.run(&["cluster", "delete", CLUSTER, "--purge"])?;
            }
            Ok(is_created)
        })?;
        self.forget_cluster();
        let kubectl = self.kubectl()?;
        kubectl.run_with(&["create", "--validate=false", "-f", "-"], claim("data", "16Mi").to_string())?.ok()?;
        kubectl.until("pvc/data", |claim| claim["status"]["phase"] == "Bound")
    }

    /// Call this after the cluster has been deleted or replaced.
    pub(super) fn forget_cluster(&mut self) {
        self.kubectl = None;
        self.whole_volume = None;
    }

    fn kubectl(&mut self) -> Result<Kubectl> {
        if self.kubectl.is_none() {
            until("a kubeconfig", WAIT_TIMEOUT, || {
                self.kubectl = Some(self.env.kubectl(CLUSTER)?);
                Ok(true)
            })?;
        }
        self.kubectl.clone().context("there is no kubeconfig")
    }

    fn volume_file(&self) -> Result<PathBuf> {
        let clusters = fs::read_dir(self.state_dir().join("clusters"))?.flatten();
        let entries = clusters.flat_map(|cluster| fs::read_dir(cluster.path().join("volumes"))).flatten().flatten();
        let mut files = entries.map(|entry| entry.path());
        files.find(|path| path.extension().is_some_and(|extension| extension == "img")).context("there is no volume")
    }

    /// Reads the state of the running server, which has the cluster.
    pub(super) fn read(&mut self) -> Result<State> {
        let kubectl = self.kubectl()?;
        let mut volumes = Vec::new();
        until("the cluster's API", WAIT_TIMEOUT, || {
            volumes = kubectl.list(&["pv"])?;
            Ok(true)
        })?;
        let Some(volume) = volumes.first() else { return Ok(None) };
        Data::read(volume, &self.volume_file()?).map(Some)
    }

    /// Stands for a Pod. Returns whether it has added a row, which a truncated volume does not get.
    pub(super) fn write(&mut self, number: u64, writes_volume: bool) -> Result<bool> {
        let adds_row = writes_volume && self.whole_volume.is_none();
        if adds_row {
            state::write_row(&self.volume_file()?, number)?;
        }
        // Without a node, only a change of the PersistentVolume makes the next round look at the file.
        let annotation = format!("{ANNOTATION}={number}");
        let kubectl = self.kubectl()?;
        until("a write", WAIT_TIMEOUT, || {
            kubectl.run_ok(&["annotate", "pv", "--all", "--overwrite", &annotation])?;
            Ok(true)
        })?;
        Ok(adds_row)
    }

    pub(super) fn truncate_volume(&mut self, length: u64) -> Result<()> {
        let file = self.volume_file()?;
        if self.whole_volume.is_none() {
            self.whole_volume = Some(fs::read(&file)?);
        }
        Ok(File::options().write(true).open(file)?.set_len(length)?)
    }

    /// Puts back the content of a truncated volume.
    pub(super) fn repair_volume(&mut self) -> Result<()> {
        let Some(content) = self.whole_volume.take() else { return Ok(()) };
        Ok(File::options().write(true).open(self.volume_file()?)?.write_all_at(&content, 0)?)
    }
}
