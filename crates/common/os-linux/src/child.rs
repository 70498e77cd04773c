//! Children that end with whoever started them, and stay within limits.

#[cfg(test)]
mod tests;

use rustix::process::{Resource, Rlimit, Signal};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// What a child may take. Each is a limit of the kernel, which children of the child inherit.
#[derive(Debug, Default)]
pub struct ChildLimits {
    /// Processor time of each process, in seconds.
    pub cpu_seconds: Option<u64>,
    /// Private memory of each process, in bytes.
    pub data_bytes: Option<u64>,
    /// Processes and threads of the user together.
    pub processes: Option<u64>,
    /// Length of each file that is written, in bytes.
    pub file_bytes: Option<u64>,
    /// The open `cgroup.procs` of a group that the child joins.
    pub cgroup: Option<OwnedFd>,
}

/// Has the child killed when the thread ends that starts it, keeps it within `limits`, and lets it leave no core file.
pub fn confine(command: &mut Command, limits: ChildLimits) {
    let prepare = move || {
        rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
        crate::turns::interrupt_as_usual()?;
        if let Some(group) = &limits.cgroup {
            rustix::io::write(group, b"0")?;
        }
        limit(Resource::Core, Some(0))?;
        limit(Resource::Cpu, limits.cpu_seconds)?;
        limit(Resource::Data, limits.data_bytes)?;
        limit(Resource::Nproc, limits.processes)?;
        limit(Resource::Fsize, limits.file_bytes)
    };
    // SAFETY: the closure runs between fork and exec. It makes only system calls (prctl,
    // sched_setscheduler, write, prlimit), and allocates nothing.
    #[allow(unsafe_code)]
    unsafe {
        command.pre_exec(prepare);
    }
}

/// Has the kernel forget every child as it ends, also those that this process inherits. Nobody can wait for one then.
pub fn forget() {
    // SAFETY: no handler runs; the signal is ignored, which changes no memory of this process.
    #[allow(unsafe_code)]
    unsafe {
        libc::signal(libc::SIGCHLD, libc::SIG_IGN);
    }
}

/// Never above what is allowed already, which only root could raise.
fn limit(resource: Resource, most: Option<u64>) -> io::Result<()> {
    let Some(most) = most else { return Ok(()) };
    let most = rustix::process::getrlimit(resource).maximum.map_or(most, |allowed| allowed.min(most));
    Ok(rustix::process::setrlimit(resource, Rlimit { current: Some(most), maximum: Some(most) })?)
}
