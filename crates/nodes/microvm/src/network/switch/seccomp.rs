//! The system calls that the switch may not make. It gets all of its sockets from the control plane.

use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};
use std::io;

const DENIED_CALLS: [libc::c_long; 20] = [
    libc::SYS_execve,
    libc::SYS_execveat,
    libc::SYS_socket,
    libc::SYS_connect,
    libc::SYS_bind,
    libc::SYS_kill,
    libc::SYS_pidfd_send_signal,
    libc::SYS_pidfd_getfd,
    libc::SYS_ptrace,
    libc::SYS_process_vm_readv,
    libc::SYS_process_vm_writev,
    libc::SYS_unshare,
    libc::SYS_setns,
    libc::SYS_mount,
    libc::SYS_bpf,
    libc::SYS_perf_event_open,
    libc::SYS_io_uring_setup,
    libc::SYS_userfaultfd,
    libc::SYS_keyctl,
    libc::SYS_add_key,
];

/// Installs the filter on all threads of this process.
pub(super) fn install() -> io::Result<()> {
    let compile = || -> Result<BpfProgram, seccompiler::BackendError> {
        let rules = DENIED_CALLS.into_iter().map(|call| (call, Vec::new())).collect();
        let denial = SeccompAction::Errno(libc::EPERM.cast_unsigned());
        SeccompFilter::new(rules, SeccompAction::Allow, denial, std::env::consts::ARCH.try_into()?)?.try_into()
    };
    seccompiler::apply_filter_all_threads(&compile().map_err(io::Error::other)?).map_err(io::Error::other)
}
