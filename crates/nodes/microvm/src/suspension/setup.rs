//! The configuration with which a node's machine was started. A resume must start the same hardware, although the
//! server's options and the cache may have changed since.

use super::disks;
use crate::guest::{self, Hardware};
use crate::prepared::BootFiles;
use crate::qemu::{self, Memory, VmConfig};
use crate::seed::Seed;
use crate::{Acceleration, CpuFeatures, Error, HostOptions, Size, files};
use compute_api::DiskAccess;
use serde::{Deserialize, Serialize};
use std::fs;
use std::net::SocketAddrV4;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

pub(super) const FILE: &str = "setup.json";

/// The fields of `/proc/cpuinfo` that determine the CPU of a guest under KVM, on x86-64 and on arm64.
const CPU_FIELDS: [&str; 8] =
    ["vendor_id", "cpu family", "model", "flags", "CPU implementer", "CPU variant", "CPU part", "Features"];

static HOST_CPU: LazyLock<String> =
    LazyLock::new(|| cpu_digest(&fs::read_to_string("/proc/cpuinfo").unwrap_or_default()));

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Setup {
    acceleration: Acceleration,
    cpus: u32,
    pub(crate) memory_mib: u32,
    nested_virtualization: bool,
    /// Earlier releases did not write this.
    #[serde(default)]
    hides_emulated_vaes: bool,
    pub(super) has_balloon: bool,
    /// These paths are relative to the machine's directory.
    kernel: PathBuf,
    module_drive: Option<PathBuf>,
    image_archives: Vec<PathBuf>,
    pub(super) network_name: String,
    pub(super) required_endpoints: Vec<SocketAddrV4>,
    /// The size and the modification time of QEMU's executable.
    qemu: Option<(u64, i64)>,
    /// An emulated CPU does not depend on the host's.
    host_cpu: Option<String>,
}

impl Setup {
    /// Records the configuration of a new machine. Only a suspension makes the file durable.
    pub(crate) fn store(
        dir: &Path,
        hardware: Hardware,
        boot_files: &BootFiles,
        seed: &Seed,
        options: &HostOptions,
    ) -> Result<(), Error> {
        let keep = |name: &str, path: &Path| {
            disks::remember(dir, name, path, DiskAccess::ReadOnly).map(|()| disks::entry(name, DiskAccess::ReadOnly))
        };
        let archives = options.image_archives.iter().enumerate();
        let setup = Self {
            acceleration: boot_files.acceleration,
            cpus: hardware.size.cpus,
            memory_mib: hardware.size.memory_mib,
            nested_virtualization: hardware.cpu_features.nested_virtualization,
            hides_emulated_vaes: !hardware.cpu_features.emulated_vaes,
            has_balloon: boot_files.has_balloon,
            kernel: keep("kernel", &boot_files.kernel)?,
            module_drive: boot_files.module_drive.as_ref().map(|path| keep("modules", path)).transpose()?,
            image_archives: archives
                .map(|(index, path)| keep(&format!("archive{index}"), path))
                .collect::<Result<_, _>>()?,
            network_name: seed.network_name.clone(),
            required_endpoints: seed.required_endpoints.clone(),
            qemu: qemu_version(options),
            host_cpu: (boot_files.acceleration == Acceleration::Kvm).then(|| HOST_CPU.clone()),
        };
        let path = dir.join(FILE);
        fs::write(&path, serde_json::json!(setup).to_string()).map_err(Error::file("write", &path))
    }

    /// Returns `None` if the machine has no valid file. Earlier releases wrote none.
    pub(crate) fn read(dir: &Path) -> Result<Option<Self>, Error> {
        Ok(super::if_found(fs::read(dir.join(FILE)), dir)?.and_then(|json| serde_json::from_slice(&json).ok()))
    }

    /// Explains why a new VMM could not continue the guest.
    pub(crate) fn host_change(&self, options: &HostOptions) -> Option<&'static str> {
        // A missing executable is being replaced, or must be installed again.
        if qemu_version(options).is_some_and(|version| Some(version) != self.qemu) {
            return Some("the host's QEMU has changed since the node started");
        }
        self.host_cpu.as_ref().filter(|cpu| **cpu != *HOST_CPU).map(|_| "the host's CPU has changed")
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        u64::from(self.memory_mib) << 20
    }

    /// The read-only files that the machine has from its start.
    pub(super) fn shared_files(&self) -> impl Iterator<Item = &PathBuf> {
        std::iter::once(&self.kernel).chain(&self.module_drive).chain(&self.image_archives)
    }

    /// The configuration of the VMM that resumes the machine in `dir`.
    pub(super) fn vm_config(&self, dir: &Path, memory_file: &Path, options: &HostOptions) -> VmConfig {
        let hardware = Hardware {
            size: Size { cpus: self.cpus, memory_mib: self.memory_mib },
            disk_mib: 0,
            cpu_features: CpuFeatures {
                nested_virtualization: self.nested_virtualization,
                emulated_vaes: !self.hides_emulated_vaes,
            },
        };
        // The guest does not boot again. The kernel is needed because it selects a ROM, which is part of the state.
        let boot_files = BootFiles {
            kernel: dir.join(&self.kernel),
            initramfs: PathBuf::new(),
            module_drive: self.module_drive.as_ref().map(|path| dir.join(path)),
            acceleration: self.acceleration,
            has_balloon: self.has_balloon,
        };
        let image_archives = self.image_archives.iter().map(|path| dir.join(path)).collect();
        let options = HostOptions { image_archives, ..options.clone() };
        let guest = guest::node_vm_config(dir, hardware, Memory::Saved(memory_file.to_owned()), &boot_files, &options);
        VmConfig { initramfs: None, ..guest }
    }
}

fn qemu_version(options: &HostOptions) -> Option<(u64, i64)> {
    fs::metadata(qemu::resolve_program(&options.qemu)).ok().map(|file| (file.len(), file.mtime()))
}

/// Hashes the model and the features of the first CPU.
fn cpu_digest(cpuinfo: &str) -> String {
    let first_cpu = cpuinfo.lines().take_while(|line| !line.is_empty());
    let is_relevant = |line: &&str| line.split_once(':').is_some_and(|(field, _)| CPU_FIELDS.contains(&field.trim()));
    files::sha256(first_cpu.filter(is_relevant).collect::<String>().as_bytes())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_cpu_is_identified_by_its_model_and_features() {
        let digest =
            |mhz, flags| cpu_digest(&format!("model\t: 85\ncpu MHz\t: {mhz}\nflags\t: {flags}\n\nmodel\t: 1\n"));
        assert_eq!(digest(2000, "sse avx"), digest(3100, "sse avx"));
        assert_ne!(digest(2000, "sse avx"), digest(2000, "sse"));
    }

    #[test]
    fn a_resume_keeps_the_cpu_and_detects_another_qemu_or_host() {
        let dir = tempfile::tempdir().unwrap();
        let [kernel, qemu] = ["vmlinux", "qemu"].map(|name| dir.path().join(name));
        [&kernel, &qemu].into_iter().for_each(|path| fs::write(path, "1").unwrap());
        let options = HostOptions { qemu, ..HostOptions::new("/state", "/cache", "/agent") };
        let (size, acceleration) = (Size { cpus: 1, memory_mib: 256 }, Acceleration::Kvm);
        let hardware = Hardware { size, disk_mib: 64, cpu_features: CpuFeatures::default() };
        let boot_files =
            BootFiles { kernel, initramfs: "/i".into(), module_drive: None, acceleration, has_balloon: true };
        let seed = Seed { image: Vec::new(), required_endpoints: Vec::new(), network_name: String::new() };
        Setup::store(dir.path(), hardware, &boot_files, &seed, &options).unwrap();

        let setup = Setup::read(dir.path()).unwrap().unwrap();
        let has_vaes = |setup: &Setup| setup.vm_config(dir.path(), dir.path(), &options).cpu_features.emulated_vaes;
        let mut earlier = serde_json::json!(setup);
        earlier.as_object_mut().unwrap().remove("hides_emulated_vaes");
        assert!(!has_vaes(&setup) && has_vaes(&serde_json::from_value(earlier).unwrap()));

        assert_eq!(setup.host_change(&options), None);
        let other_cpu = Setup { host_cpu: Some(cpu_digest("model: 0")), ..setup.clone() };
        assert!(other_cpu.host_change(&options).unwrap().contains("CPU"));
        fs::write(&options.qemu, "22").unwrap();
        assert!(setup.host_change(&options).unwrap().contains("QEMU"));
    }
}
