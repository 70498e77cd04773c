//! The default seccomp profile. It denies system calls that mount, load modules, create namespaces and the like, unless
//! the container has the matching capability.

use std::collections::BTreeMap;

use rustix::thread::CapabilitySet;
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter, SeccompRule, TargetArch,
};

const EPERM: u32 = 1;
const ENOSYS: u32 = 38;

/// System calls, by the capability that allows them. An empty set means always denied.
const DENIED_SYSCALLS: &[(CapabilitySet, &[i64])] = &[
    (
        CapabilitySet::SYS_ADMIN,
        &[
            libc::SYS_mount,
            libc::SYS_umount2,
            libc::SYS_pivot_root,
            libc::SYS_setns,
            libc::SYS_unshare,
            libc::SYS_quotactl,
            libc::SYS_name_to_handle_at,
            libc::SYS_lookup_dcookie,
            libc::SYS_fanotify_init,
            libc::SYS_bpf,
            libc::SYS_fsopen,
            libc::SYS_fsconfig,
            libc::SYS_fsmount,
            libc::SYS_fspick,
            libc::SYS_open_tree,
            libc::SYS_move_mount,
            libc::SYS_mount_setattr,
            libc::SYS_sethostname,
            libc::SYS_setdomainname,
            libc::SYS_perf_event_open,
            libc::SYS_quotactl_fd,
        ],
    ),
    (CapabilitySet::DAC_READ_SEARCH, &[libc::SYS_open_by_handle_at]),
    (CapabilitySet::SYS_MODULE, &[libc::SYS_init_module, libc::SYS_finit_module, libc::SYS_delete_module]),
    (CapabilitySet::SYS_BOOT, &[libc::SYS_reboot, libc::SYS_kexec_load, libc::SYS_kexec_file_load]),
    (CapabilitySet::SYS_TIME, &[libc::SYS_settimeofday, libc::SYS_clock_settime, libc::SYS_clock_adjtime]),
    (CapabilitySet::SYS_PACCT, &[libc::SYS_acct]),
    (CapabilitySet::SYSLOG, &[libc::SYS_syslog]),
    (CapabilitySet::SYS_TTY_CONFIG, &[libc::SYS_vhangup]),
    (
        CapabilitySet::SYS_NICE,
        &[
            libc::SYS_mbind,
            libc::SYS_set_mempolicy,
            libc::SYS_get_mempolicy,
            libc::SYS_migrate_pages,
            libc::SYS_move_pages,
        ],
    ),
    (CapabilitySet::SYS_PTRACE, &[libc::SYS_pidfd_getfd, libc::SYS_kcmp]),
    (
        CapabilitySet::empty(),
        &[
            libc::SYS_swapon,
            libc::SYS_swapoff,
            libc::SYS_add_key,
            libc::SYS_request_key,
            libc::SYS_keyctl,
            libc::SYS_userfaultfd,
            libc::SYS_nfsservctl,
            libc::SYS_io_uring_setup,
            libc::SYS_io_uring_enter,
            libc::SYS_io_uring_register,
        ],
    ),
];

/// Like [`DENIED_SYSCALLS`], for the system calls that only x86-64 has.
#[cfg(target_arch = "x86_64")]
const DENIED_LEGACY_SYSCALLS: &[(CapabilitySet, &[i64])] = &[
    // create_module, get_kernel_syms and query_module, whose constants are deprecated.
    (CapabilitySet::SYS_MODULE, &[174, 177, 178]),
    (CapabilitySet::SYS_RAWIO, &[libc::SYS_iopl, libc::SYS_ioperm]),
    (CapabilitySet::empty(), &[libc::SYS_uselib, libc::SYS_ustat, libc::SYS_sysfs, libc::SYS__sysctl]),
];
#[cfg(not(target_arch = "x86_64"))]
const DENIED_LEGACY_SYSCALLS: &[(CapabilitySet, &[i64])] = &[];

/// A filter kills a process that makes a system call of another architecture, whose numbers differ.
#[cfg(target_arch = "x86_64")]
const ARCHITECTURE: TargetArch = TargetArch::x86_64;
#[cfg(target_arch = "aarch64")]
const ARCHITECTURE: TargetArch = TargetArch::aarch64;

/// Flags of `clone` that make namespaces: cgroup, uts, ipc, user, pid, net, mount.
const NAMESPACE_FLAGS: &[u64] =
    &[0x0200_0000, 0x0400_0000, 0x0800_0000, 0x1000_0000, 0x2000_0000, 0x4000_0000, 0x0002_0000];

/// Compiles the BPF filters for a process with these capabilities. They must be installed in order.
pub(super) fn compile_filters(capabilities: CapabilitySet) -> Result<Vec<BpfProgram>, seccompiler::BackendError> {
    let mut denied: BTreeMap<i64, Vec<SeccompRule>> = BTreeMap::new();
    for (capability, syscalls) in DENIED_SYSCALLS.iter().chain(DENIED_LEGACY_SYSCALLS) {
        if !capabilities.intersects(*capability) {
            denied.extend(syscalls.iter().map(|syscall| (*syscall, Vec::new())));
        }
    }
    let mut programs = Vec::new();
    if !capabilities.contains(CapabilitySet::SYS_ADMIN) {
        let mut rules = Vec::new();
        for flag in NAMESPACE_FLAGS {
            let operator = SeccompCmpOp::MaskedEq(*flag);
            let condition = SeccompCondition::new(0, SeccompCmpArgLen::Qword, operator, *flag)?;
            rules.push(SeccompRule::new(vec![condition])?);
        }
        denied.insert(libc::SYS_clone, rules);
        // A filter cannot read the flags of clone3, which are in memory. On ENOSYS, libc falls back to clone.
        programs.push(compile_filter(BTreeMap::from([(libc::SYS_clone3, Vec::new())]), ENOSYS)?);
    }
    programs.push(compile_filter(denied, EPERM)?);
    Ok(programs)
}

fn compile_filter(rules: BTreeMap<i64, Vec<SeccompRule>>, errno: u32) -> Result<BpfProgram, seccompiler::BackendError> {
    SeccompFilter::new(rules, SeccompAction::Allow, SeccompAction::Errno(errno), ARCHITECTURE)?.try_into()
}
