//! The default seccomp profile. It denies system calls that mount, load modules, create namespaces and the like, unless
//! the container has the matching capability.

use std::collections::BTreeMap;

use rustix::thread::CapabilitySet;
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter, SeccompRule, TargetArch,
};

const EPERM: u32 = 1;
const ENOSYS: u32 = 38;

/// x86-64 system call numbers, by the capability that allows them. An empty set means always denied.
#[rustfmt::skip]
const DENIED_SYSCALLS: &[(CapabilitySet, &[i64])] = &[
    // mount, umount2, pivot_root, setns, unshare, quotactl, name_to_handle_at, lookup_dcookie,
    // fanotify_init, bpf, fsopen, fsconfig, fsmount, fspick, open_tree, move_mount, mount_setattr,
    // sethostname, setdomainname, perf_event_open, quotactl_fd
    (CapabilitySet::SYS_ADMIN, &[165, 166, 155, 308, 272, 179, 303, 212, 300, 321, 430, 431, 432, 433, 428, 429, 442, 170, 171, 298, 443]),
    // open_by_handle_at
    (CapabilitySet::DAC_READ_SEARCH, &[304]),
    // init_module, finit_module, delete_module, create_module, query_module, get_kernel_syms
    (CapabilitySet::SYS_MODULE, &[175, 313, 176, 174, 178, 177]),
    // reboot, kexec_load, kexec_file_load
    (CapabilitySet::SYS_BOOT, &[169, 246, 320]),
    // settimeofday, clock_settime, clock_adjtime
    (CapabilitySet::SYS_TIME, &[164, 227, 305]),
    // iopl, ioperm
    (CapabilitySet::SYS_RAWIO, &[172, 173]),
    // acct
    (CapabilitySet::SYS_PACCT, &[163]),
    // syslog
    (CapabilitySet::SYSLOG, &[103]),
    // vhangup
    (CapabilitySet::SYS_TTY_CONFIG, &[153]),
    // mbind, set_mempolicy, get_mempolicy, migrate_pages, move_pages
    (CapabilitySet::SYS_NICE, &[237, 238, 239, 256, 279]),
    // pidfd_getfd, kcmp
    (CapabilitySet::SYS_PTRACE, &[438, 312]),
    // swapon, swapoff, add_key, request_key, keyctl, userfaultfd, uselib, ustat, sysfs, _sysctl,
    // nfsservctl, io_uring_setup, io_uring_enter, io_uring_register
    (CapabilitySet::empty(), &[167, 168, 248, 249, 250, 323, 134, 136, 139, 156, 180, 425, 426, 427]),
];

const SYS_CLONE: i64 = 56;
const SYS_CLONE3: i64 = 435;

/// Flags of `clone` that make namespaces: cgroup, uts, ipc, user, pid, net, mount.
const NAMESPACE_FLAGS: &[u64] =
    &[0x0200_0000, 0x0400_0000, 0x0800_0000, 0x1000_0000, 0x2000_0000, 0x4000_0000, 0x0002_0000];

/// Compiles the BPF filters for a process with these capabilities. They must be installed in order.
pub(super) fn compile_filters(capabilities: CapabilitySet) -> Result<Vec<BpfProgram>, seccompiler::BackendError> {
    let mut denied: BTreeMap<i64, Vec<SeccompRule>> = BTreeMap::new();
    for (capability, syscalls) in DENIED_SYSCALLS {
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
        denied.insert(SYS_CLONE, rules);
        // A filter cannot read the flags of clone3, which are in memory. On ENOSYS, libc falls back to clone.
        programs.push(compile_filter(BTreeMap::from([(SYS_CLONE3, Vec::new())]), ENOSYS)?);
    }
    programs.push(compile_filter(denied, EPERM)?);
    Ok(programs)
}

fn compile_filter(rules: BTreeMap<i64, Vec<SeccompRule>>, errno: u32) -> Result<BpfProgram, seccompiler::BackendError> {
    let arch = TargetArch::x86_64;
    SeccompFilter::new(rules, SeccompAction::Allow, SeccompAction::Errno(errno), arch)?.try_into()
}
