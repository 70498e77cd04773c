//! Limits the CPU time that some child processes use together, with a cgroup or else with SIGSTOP and SIGCONT.

use crate::data::cpu::milliseconds_of;
use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The kernel's default period of a CPU quota.
const PERIOD_MILLISECONDS: f64 = 100.0;
/// The kernel refuses a quota below 1 ms per period.
const MIN_CORES: f64 = 0.01;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Dropping it ends the limit. The caller must not reap the processes before that, because their IDs could be reused.
pub(super) struct Throttle {
    cgroup: Option<Cgroup>,
    _duty_cycle: Option<DutyCycle>,
}

impl Throttle {
    pub(super) fn start(pids: &[u32], cores: f64) -> Result<Self> {
        ensure!(cores >= MIN_CORES, "a quota of {cores:.4} cores is too small; use more --nodes");
        match Cgroup::create(pids, cores) {
            Ok(cgroup) => Ok(Self { cgroup: Some(cgroup), _duty_cycle: None }),
            Err(_) => Ok(Self { cgroup: None, _duty_cycle: Some(DutyCycle::start(pids, cores)) }),
        }
    }

    pub(super) fn method(&self) -> &'static str {
        if self.cgroup.is_some() { "a cgroup" } else { "SIGSTOP and SIGCONT" }
    }
}

pub(super) fn signal_all(pids: &[u32], signal: Signal) -> Result<()> {
    for pid in pids {
        kill_process(Pid::from_raw(i32::try_from(*pid)?).context("the PID is zero")?, signal)?;
    }
    Ok(())
}

/// A child of the benchmark's own cgroup, whose limits therefore still apply.
struct Cgroup {
    parent: PathBuf,
    directory: PathBuf,
    pids: Vec<u32>,
}

impl Cgroup {
    fn create(pids: &[u32], cores: f64) -> Result<Self> {
        let (parent, quota_file) = find_own_cgroup()?;
        let directory = parent.join(format!("socialweb-bench-{}", std::process::id()));
        fs::create_dir(&directory)?;
        let cgroup = Self { parent, directory, pids: pids.to_vec() };
        let quota_file = cgroup.directory.join(quota_file);
        ensure!(quota_file.exists(), "the cgroup has no CPU controller");
        let quota_microseconds = cores * PERIOD_MILLISECONDS * 1000.0;
        fs::write(quota_file, format!("{quota_microseconds:.0}"))?;
        for pid in pids {
            fs::write(cgroup.directory.join("cgroup.procs"), pid.to_string())?;
        }
        Ok(cgroup)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        for pid in &self.pids {
            // The process may have exited.
            let _ = fs::write(self.parent.join("cgroup.procs"), pid.to_string());
        }
        if let Err(error) = fs::remove_dir(&self.directory) {
            eprintln!("cannot remove {}: {error}", self.directory.display());
        }
    }
}

/// Returns the directory of this process's cgroup for the CPU controller, and the name of its quota file.
fn find_own_cgroup() -> Result<(PathBuf, &'static str)> {
    let memberships = fs::read_to_string("/proc/self/cgroup")?;
    let find_path = |controller: &str| {
        memberships.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            controllers.split(',').any(|name| name == controller).then_some(path.trim_start_matches('/'))
        })
    };
    let (directory, quota_file) = match find_path("cpu") {
        Some(path) => (Path::new("/sys/fs/cgroup/cpu").join(path), "cpu.cfs_quota_us"),
        // The line of cgroup v2 names no controller.
        None => (Path::new("/sys/fs/cgroup").join(find_path("").context("this process has no cgroup")?), "cpu.max"),
    };
    ensure!(directory.join("cgroup.procs").exists(), "{} is not a cgroup", directory.display());
    Ok((directory, quota_file))
}

/// A thread that stops the processes while they have used more than their quota.
struct DutyCycle {
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl DutyCycle {
    fn start(pids: &[u32], cores: f64) -> Self {
        let (stop, stopped) = mpsc::channel();
        let pids = pids.to_vec();
        let thread = std::thread::spawn(move || {
            let result = enforce_quota(&pids, cores, &stopped);
            if let Err(error) = result.and(signal_all(&pids, Signal::CONT)) {
                eprintln!("the throttle has failed: {error:#}");
            }
        });
        Self { stop, thread: Some(thread) }
    }
}

impl Drop for DutyCycle {
    fn drop(&mut self) {
        // A thread that has ended early has printed its error.
        let _ = self.stop.send(());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn enforce_quota(pids: &[u32], cores: f64, stopped: &Receiver<()>) -> Result<()> {
    let mut used_milliseconds = milliseconds_of(pids)?;
    let mut read_at = Instant::now();
    let mut credit_milliseconds = 0.0_f64;
    while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let now = Instant::now();
        let used_now = milliseconds_of(pids)?;
        let earned = cores * (now - read_at).as_secs_f64() * 1000.0;
        let spent = used_now - used_milliseconds;
        // As in a cgroup, unused time expires after one period.
        credit_milliseconds = (credit_milliseconds + earned - spent).min(cores * PERIOD_MILLISECONDS);
        used_milliseconds = used_now;
        read_at = now;
        signal_all(pids, if credit_milliseconds < 0.0 { Signal::STOP } else { Signal::CONT })?;
    }
    Ok(())
}
