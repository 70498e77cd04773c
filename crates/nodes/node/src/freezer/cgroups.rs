//! Freezes every process of the node except the agent's own.
//!
//! A privileged container can move its processes to any cgroup. The root cgroup cannot be frozen, so the agent stays
//! there, freezes all of its children, and moves the other processes of the root cgroup into a temporary child.

use runtime::{BoxError, IoContext};
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The temporary cgroup for the processes of the root cgroup.
const ROOT_PROCESSES_CGROUP: &str = "socialweb-frozen";
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The duration of the first attempt. Each further one may take twice as long.
const FIRST_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the processes run between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The flag of a kernel thread in `/proc/PID/stat`.
const PF_KTHREAD: u32 = 0x0020_0000;

/// The cgroup hierarchy, and the changes that a thaw must undo.
pub(super) struct Cgroups {
    root: PathBuf,
    /// Omits the cgroups that were already frozen, such as by `docker pause`.
    frozen_by_agent: BTreeSet<PathBuf>,
}

impl Cgroups {
    pub(super) fn new(root: PathBuf) -> Self {
        Self { root, frozen_by_agent: BTreeSet::new() }
    }

    /// Completes when all processes have stopped. After an error or a cancellation, some of them may be frozen.
    pub(super) async fn freeze(&mut self) -> Result<(), BoxError> {
        let mut timeout = FIRST_ATTEMPT_TIMEOUT;
        while !self.try_freeze(timeout).await? {
            // A process cannot stop while it waits for a frozen one, such as the daemon of a FUSE file system.
            tracing::info!("a process has not stopped; thawing the others before the next attempt");
            self.thaw()?;
            tokio::time::sleep(RETRY_DELAY).await;
            timeout *= 2;
        }
        Ok(())
    }

    /// Returns whether all processes have stopped within `timeout`.
    async fn try_freeze(&mut self, timeout: Duration) -> Result<bool, BoxError> {
        let started_at = Instant::now();
        loop {
            // Running processes can create and enter cgroups, so search for those after the known ones have stopped.
            let had_stopped = are_descendants_frozen(&self.root)?;
            let has_found_more = self.freeze_remaining()?;
            if had_stopped && !has_found_more {
                return Ok(true);
            }
            if !has_found_more && started_at.elapsed() > timeout {
                return Ok(false);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Asks the kernel to freeze the processes that it has not been asked to. Returns whether there were any.
    fn freeze_remaining(&mut self) -> Result<bool, BoxError> {
        // The entrypoint of Docker-in-Docker moves all processes out of the root cgroup, with `hostPID` also the agent.
        if !fs::read_to_string("/proc/self/cgroup")?.lines().any(|line| line == "0::/") {
            move_process(std::process::id(), &self.root)?;
        }
        let mut has_found_more = false;
        let agent_program = fs::read_link("/proc/self/exe")?;
        for pid in processes(&self.root)? {
            if is_workload(pid, &agent_program) {
                let cgroup = self.root.join(ROOT_PROCESSES_CGROUP);
                fs::create_dir_all(&cgroup).path_context("create", &cgroup)?;
                move_process(pid, &cgroup)?;
                has_found_more = true;
            }
        }
        for cgroup in children(&self.root)? {
            let path = cgroup.join("cgroup.freeze");
            if unless_gone(fs::read_to_string(&path))?.is_some_and(|value| value.trim() == "0") {
                unless_gone(fs::write(&path, "1")).path_context("write", &path)?;
                self.frozen_by_agent.insert(cgroup);
                has_found_more = true;
            }
        }
        Ok(has_found_more)
    }

    /// Undoes [`Self::freeze`]. After an error, another call continues the work.
    pub(super) fn thaw(&mut self) -> Result<(), BoxError> {
        let temporary = self.root.join(ROOT_PROCESSES_CGROUP);
        for pid in processes(&temporary)? {
            move_process(pid, &self.root)?;
        }
        while let Some(cgroup) = self.frozen_by_agent.first() {
            let path = cgroup.join("cgroup.freeze");
            unless_gone(fs::write(&path, "0")).path_context("write", &path)?;
            self.frozen_by_agent.pop_first();
        }
        // If an exiting process keeps the cgroup busy, the next thaw removes it.
        let _ = fs::remove_dir(temporary);
        Ok(())
    }
}

/// Whether a process is neither a kernel thread, init, nor the agent or one of its helpers, such as a shim.
fn is_workload(pid: u32, agent_program: &Path) -> bool {
    // The process has exited if the file cannot be read.
    let Ok(stat) = fs::read(format!("/proc/{pid}/stat")) else { return false };
    if pid == 1 || is_kernel_thread(&String::from_utf8_lossy(&stat)) {
        return false;
    }
    // This compares paths, because the metadata of a program on a frozen FUSE file system is unavailable.
    !fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|program| program == agent_program)
}

fn is_kernel_thread(stat: &str) -> bool {
    // The name, in parentheses, can contain any character.
    let flags = stat.rsplit_once(')').and_then(|(_, fields)| fields.split_whitespace().nth(6)?.parse::<u32>().ok());
    flags.is_some_and(|flags| flags & PF_KTHREAD != 0)
}

/// Checks each descendant, because the kernel can report a cgroup as frozen when only its own processes are.
fn are_descendants_frozen(root: &Path) -> io::Result<bool> {
    let mut pending = children(root)?;
    while let Some(cgroup) = pending.pop() {
        let Some(events) = unless_gone(fs::read_to_string(cgroup.join("cgroup.events")))? else { continue };
        if !events.lines().any(|line| line == "frozen 1") {
            return Ok(false);
        }
        pending.extend(children(&cgroup)?);
    }
    Ok(true)
}

fn children(cgroup: &Path) -> io::Result<Vec<PathBuf>> {
    let mut children = Vec::new();
    for entry in unless_gone(fs::read_dir(cgroup))?.into_iter().flatten() {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            children.push(entry.path());
        }
    }
    Ok(children)
}

fn processes(cgroup: &Path) -> io::Result<Vec<u32>> {
    let list = unless_gone(fs::read_to_string(cgroup.join("cgroup.procs")))?.unwrap_or_default();
    Ok(list.lines().filter_map(|line| line.parse().ok()).collect())
}

fn move_process(pid: u32, cgroup: &Path) -> Result<(), BoxError> {
    unless_gone(fs::write(cgroup.join("cgroup.procs"), pid.to_string())).path_context("move a process to", cgroup)?;
    Ok(())
}

/// Returns `None` if the cgroup has been removed or the process has exited.
pub(super) fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::NODEV | Errno::SRCH)) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::is_kernel_thread;

    #[test]
    fn a_name_cannot_make_a_process_a_kernel_thread() {
        assert!(is_kernel_thread("2 (kthreadd) S 0 0 0 0 -1 2129984 0 0"));
        assert!(!is_kernel_thread("70 (sh) S 1 70 70 0 -1 4194560 0 0"));
        assert!(!is_kernel_thread("70 () S 0 0 0 0 -1 2129984 ) S 1 70 70 0 -1 4194560 0 0"));
    }
}
