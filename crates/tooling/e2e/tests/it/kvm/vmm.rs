//! Inspects the QEMU processes of an installed service.

use anyhow::{Context, Result, ensure};
use e2e::service::ServiceHost;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// The first of the uids that VMs get.
const FIRST_VM_UID: u32 = 0x7000_0000;
/// The limit of a VMM's cgroup exceeds the guest's memory by less than this.
const MAX_OVERHEAD_MIB: u64 = 700;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Vmm {
    proc_dir: PathBuf,
    pub uid: u32,
    cgroup_dir: PathBuf,
}

impl Vmm {
    pub(super) fn list(host: &ServiceHost, role: &str) -> Result<Vec<Self>> {
        let inspect = |process: &serde_json::Value| {
            let proc_dir = PathBuf::from(format!("/proc/{}", process["status"]["pid"]));
            let membership = fs::read_to_string(proc_dir.join("cgroup")).with_context(|| process.to_string())?;
            let cgroup = membership.trim().strip_prefix("0::").context("the host has no cgroup v2")?;
            Ok(Self { uid: proc_dir.metadata()?.uid(), cgroup_dir: format!("/sys/fs/cgroup{cgroup}").into(), proc_dir })
        };
        host.processes(role, "VM")?.iter().map(inspect).collect()
    }

    /// Checks that the process of a guest with one CPU uses KVM, and has its own uid and limits.
    pub(super) fn expect_confined(&self, role: &str, memory_mib: u64) -> Result<()> {
        let mut descriptors = fs::read_dir(self.proc_dir.join("fd"))?.flatten();
        let uses_kvm = descriptors.any(|fd| fs::read_link(fd.path()).is_ok_and(|file| file == *"anon_inode:kvm-vm"));
        ensure!(uses_kvm, "the VM is emulated: {self:?}");
        ensure!(self.uid >= FIRST_VM_UID, "the VM has no uid of its own: {self:?}");
        let status = fs::read_to_string(self.proc_dir.join("status"))?;
        for line in ["CapPrm:\t0000000000000000", "NoNewPrivs:\t1", "Seccomp:\t2"] {
            ensure!(status.contains(line), "the VM lacks {line:?}: {status}");
        }
        ensure!(!self.proc_dir.join("root/var").exists(), "the VM sees the server's files");
        // Through a socket of the host's namespace, it could send to the host's abstract sockets.
        let host_sockets = fs::read_to_string("/proc/net/unix")?;
        for target in fs::read_dir(self.proc_dir.join("fd"))?.flatten().flat_map(|fd| fs::read_link(fd.path())) {
            let target = target.display().to_string();
            let Some(inode) = target.strip_prefix("socket:[").and_then(|rest| rest.strip_suffix(']')) else { continue };
            let is_host_datagram = |line: &str| matches!(line.split_whitespace().collect::<Vec<_>>()[..], [_, _, _, _, "0002", _, number, ..] if number == inode);
            ensure!(!host_sockets.lines().any(is_host_datagram), "the VM has a datagram socket of the host: {target}");
        }

        let unit = format!("socialweb-computer-{role}-vms.service");
        ensure!(self.cgroup_dir.parent().is_some_and(|dir| dir.ends_with(unit)), "wrong cgroup: {self:?}");
        let limit_mib = self.read_cgroup("memory.max")?.parse::<u64>()? >> 20;
        ensure!((memory_mib..memory_mib + MAX_OVERHEAD_MIB).contains(&limit_mib), "the limit is {limit_mib} MiB");
        assert_eq!(self.read_cgroup("cpu.max")?, "200000 100000");
        assert_eq!(self.read_cgroup("pids.max")?, "257");
        // The kernel counts the process against these limits.
        ensure!(self.memory_mib()? > 16 && self.read_cgroup("pids.current")?.parse::<u32>()? > 1, "nothing is charged");
        Ok(())
    }

    pub(super) fn executable(&self) -> Result<PathBuf> {
        Ok(self.proc_dir.join("exe").read_link()?)
    }

    /// The memory that is charged to the process's cgroup.
    pub(super) fn memory_mib(&self) -> Result<u64> {
        Ok(self.read_cgroup("memory.current")?.parse::<u64>()? >> 20)
    }

    /// Whether neither the process nor its cgroup exists.
    pub(super) fn is_removed(&self) -> bool {
        !self.proc_dir.join("exe").exists() && !self.cgroup_dir.exists()
    }

    fn read_cgroup(&self, file: &str) -> Result<String> {
        let path = self.cgroup_dir.join(file);
        Ok(fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?.trim().to_owned())
    }
}
