//! Whose turn it is on a processor.

use std::io;

/// From now on this thread, and those that it starts, interrupt nobody when they are woken: they begin when a processor
/// is free or when it is their turn. For a server whose threads mostly wake each other that is quicker: who answers a
/// request is not held up by those who only have to hear of it. Children that are started by this crate do as usual. Where
/// somebody has chosen another policy for this process, that stays.
///
/// # Errors
/// When the kernel does not allow it.
pub fn interrupt_nobody() -> io::Result<()> {
    if policy() == libc::SCHED_OTHER.into() { set(libc::SCHED_BATCH) } else { Ok(()) }
}

/// Interrupts others as usual again, in a child that is about to become another program.
pub(crate) fn interrupt_as_usual() -> io::Result<()> {
    if policy() == libc::SCHED_BATCH.into() { set(libc::SCHED_OTHER) } else { Ok(()) }
}

/// By the system call: musl's function refuses, and its parameters have more fields.
fn set(policy: libc::c_int) -> io::Result<()> {
    let priority: libc::c_int = 0;
    // SAFETY: it reads `priority`, which outlives the call, and concerns this thread only.
    #[allow(unsafe_code)]
    let result = unsafe { libc::syscall(libc::SYS_sched_setscheduler, 0, policy, &raw const priority) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

fn policy() -> libc::c_long {
    // SAFETY: it only answers a number.
    #[allow(unsafe_code)]
    unsafe {
        libc::syscall(libc::SYS_sched_getscheduler, 0)
    }
}

#[cfg(test)]
mod tests {
    //! Who inherits it.
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::child::{ChildLimits, confine};
    use std::process::Command;

    #[test]
    fn threads_inherit_it_and_children_do_not() {
        let ask = || {
            interrupt_nobody().unwrap();
            let own = std::thread::spawn(policy).join().unwrap();
            let mut child = Command::new("cat");
            confine(child.arg("/proc/self/stat"), ChildLimits::default());
            (own, String::from_utf8(child.output().unwrap().stdout).unwrap())
        };
        let (own, child) = std::thread::spawn(ask).join().unwrap();
        assert_eq!(own, libc::SCHED_BATCH.into());
        // Field 41 of proc_pid_stat(5).
        assert_eq!(child.split(' ').nth(40), Some("0"), "{child}");
    }
}
