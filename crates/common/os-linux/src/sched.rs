//! CPU scheduling policies.

use std::io;

/// Sets `SCHED_BATCH` on this thread and the threads that it spawns, unless a non-default policy is already set.
///
/// A woken batch thread does not preempt the running one. In a server, this lets a request handler finish before the
/// threads that it has notified run. Child processes started by this crate revert to the default policy.
///
/// # Errors
/// When `sched_setscheduler` fails.
pub fn set_batch_policy() -> io::Result<()> {
    if current_policy() == libc::SCHED_OTHER.into() { set_policy(libc::SCHED_BATCH) } else { Ok(()) }
}

/// Reverts `SCHED_BATCH` in a child process before `exec`.
pub(crate) fn reset_policy() -> io::Result<()> {
    if current_policy() == libc::SCHED_BATCH.into() { set_policy(libc::SCHED_OTHER) } else { Ok(()) }
}

/// Uses the raw system call, because musl's wrapper always fails and its `sched_param` has extra fields.
fn set_policy(policy: libc::c_int) -> io::Result<()> {
    let priority: libc::c_int = 0;
    // SAFETY: it reads `priority`, which outlives the call, and concerns this thread only.
    #[allow(unsafe_code)]
    let result = unsafe { libc::syscall(libc::SYS_sched_setscheduler, 0, policy, &raw const priority) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

fn current_policy() -> libc::c_long {
    // SAFETY: the call takes and returns only integers.
    #[allow(unsafe_code)]
    unsafe {
        libc::syscall(libc::SYS_sched_getscheduler, 0)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::child::{ChildLimits, confine};
    use std::process::Command;

    #[test]
    fn batch_policy_is_inherited_by_threads_but_not_by_children() {
        let read_policies = || {
            set_batch_policy().unwrap();
            let thread_policy = std::thread::spawn(current_policy).join().unwrap();
            let mut child = Command::new("cat");
            confine(child.arg("/proc/self/stat"), ChildLimits::default());
            (thread_policy, String::from_utf8(child.output().unwrap().stdout).unwrap())
        };
        let (thread_policy, child) = std::thread::spawn(read_policies).join().unwrap();
        assert_eq!(thread_policy, libc::SCHED_BATCH.into());
        // Field 41 of proc_pid_stat(5).
        assert_eq!(child.split(' ').nth(40), Some("0"), "{child}");
    }
}
