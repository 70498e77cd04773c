//! Child processes that have resource limits and die with their parent.

#[cfg(test)]
mod tests;

use rustix::process::{Resource, Rlimit, Signal};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Resource limits of a child process. Its descendants inherit them.
#[derive(Debug, Default)]
pub struct ChildLimits {
    /// Maximum CPU time of each process, in seconds.
    pub cpu_seconds: Option<u64>,
    /// Maximum private memory of each process, in bytes.
    pub data_bytes: Option<u64>,
    /// Maximum total number of the user's processes and threads.
    pub processes: Option<u64>,
    /// Maximum size of each file that is written, in bytes.
    pub file_bytes: Option<u64>,
    /// The open `cgroup.procs` file of a cgroup that the child joins.
    pub cgroup: Option<OwnedFd>,
}

/// Applies `limits` to the child, disables its core dumps, and kills it when the spawning thread exits.
pub fn confine(command: &mut Command, limits: ChildLimits) {
    let prepare = move || {
        rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
        crate::sched::reset_policy()?;
        if let Some(cgroup_procs) = &limits.cgroup {
            // PID 0 stands for the writing process.
            rustix::io::write(cgroup_procs, b"0")?;
        }
        set_limit(Resource::Core, Some(0))?;
        set_limit(Resource::Cpu, limits.cpu_seconds)?;
        set_limit(Resource::Data, limits.data_bytes)?;
        set_limit(Resource::Nproc, limits.processes)?;
        set_limit(Resource::Fsize, limits.file_bytes)
    };
    // SAFETY: the closure runs between fork and exec. It makes only system calls (prctl,
    // sched_setscheduler, write, prlimit), and allocates nothing.
    #[allow(unsafe_code)]
    unsafe {
        command.pre_exec(prepare);
    }
}

/// Makes the kernel reap all children, including adopted orphans. Waiting for a child fails afterwards.
pub fn reap_automatically() {
    // SAFETY: no handler runs; the signal is ignored, which changes no memory of this process.
    #[allow(unsafe_code)]
    unsafe {
        libc::signal(libc::SIGCHLD, libc::SIG_IGN);
    }
}

/// Sets a limit, capped at the current hard limit, which only root can raise.
fn set_limit(resource: Resource, max: Option<u64>) -> io::Result<()> {
    let Some(max) = max else { return Ok(()) };
    let max = rustix::process::getrlimit(resource).maximum.map_or(max, |hard_limit| hard_limit.min(max));
    Ok(rustix::process::setrlimit(resource, Rlimit { current: Some(max), maximum: Some(max) })?)
}
