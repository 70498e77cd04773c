//! A VM that is not a node. It boots a custom initramfs on the node kernel, and dies with its parent.

use crate::initramfs::CpioArchive;
use crate::platform::Platform;
use crate::qemu::{self, Memory, VmConfig};
use crate::{Error, HostOptions, files, prepared};
use os_linux::child::{ChildLimits, confine};
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

const REGULAR_FILE_TYPE: u32 = 0o100_000;

/// A full userland needs a larger translation cache than a node.
pub(crate) const LARGE_TRANSLATION_CACHE_MIB: u32 = 256;

/// An in-memory VM with a console, and without disks or a network.
#[derive(Clone, Debug)]
pub struct Standalone<'a> {
    /// The root file system, as an uncompressed `newc` cpio archive.
    pub root: &'a Path,
    /// Files to add to the root. The kernel runs `/init`.
    pub extras: &'a [Extra<'a>],
    /// Virtual CPUs.
    pub cpus: u32,
    /// Memory in MiB. Unpacking needs twice the size of the root, which can use at most half of the memory.
    pub memory_mib: u32,
}

/// A file to add to the root. Its parent directory must exist.
#[derive(Clone, Debug)]
pub struct Extra<'a> {
    /// The path, without a leading slash.
    pub path: &'a str,
    /// Its permissions.
    pub mode: u32,
    /// The file's content.
    pub content: Vec<u8>,
}

impl Standalone<'_> {
    /// Fetches the kernel into `cache_dir` if necessary, and returns the accelerator that [`Self::boot`] would use.
    pub fn prepare(cache_dir: &Path) -> Result<crate::Acceleration, Error> {
        let options = HostOptions::new(PathBuf::new(), cache_dir, PathBuf::new());
        prepared::prepare_kernel(&options).map(|(_, acceleration)| acceleration)
    }

    /// Boots the VM with the kernel in `cache_dir`, fetching it if necessary. The child's stdout is the console and its
    /// stderr is QEMU's. It is killed when the calling thread exits.
    pub fn boot(&self, cache_dir: &Path) -> Result<Child, Error> {
        // A standalone VM needs neither a state directory nor an agent.
        let options = HostOptions::new(PathBuf::new(), cache_dir, PathBuf::new());
        let (kernel, acceleration) = prepared::prepare_kernel(&options)?;
        let guest = VmConfig {
            name: format!("socialweb-standalone-{}", std::process::id()),
            platform: Platform::of(options.architecture()),
            acceleration,
            translation_cache_mib: LARGE_TRANSLATION_CACHE_MIB,
            cpus: self.cpus,
            // The guest runs the caller's own code, which may start VMs.
            cpu_features: crate::CpuFeatures { nested_virtualization: true, emulated_vaes: false },
            memory_mib: self.memory_mib,
            memory: Memory::Anonymous,
            kernel,
            initramfs: Some("/proc/self/fd/0".into()),
            kernel_command_line: "quiet loglevel=3 panic=-1 cryptomgr.notests",
            has_node_devices: false,
            has_balloon: false,
            can_reboot: false,
            descriptors: None,
            drives: Vec::new(),
            console_path: "/proc/self/fd/1".into(),
            log_path: PathBuf::new(),
            event_log_path: None,
        };
        let mut command = qemu::command(&guest, &options);
        command.stdin(self.build_initramfs(&options)?).stdout(Stdio::piped()).stderr(Stdio::inherit());
        confine(&mut command, ChildLimits::default());
        command.spawn().map_err(|source| Error::Program { program: options.qemu.display().to_string(), source })
    }

    /// Combines the root and the extra files in an unlinked file, which is freed when the VM exits.
    fn build_initramfs(&self, options: &HostOptions) -> Result<File, Error> {
        let path = files::temp_path(&options.cache_dir);
        let mut combined = files::create(&path, 0o600)?;
        files::remove(&path)?;
        let mut root = File::open(self.root).map_err(Error::file("read", self.root))?;
        let mut extras = CpioArchive::default();
        for Extra { path, mode, content } in self.extras {
            extras.add(path, REGULAR_FILE_TYPE | mode, content);
        }
        // The kernel unpacks concatenated archives in order.
        io::copy(&mut root, &mut combined)
            .and_then(|_| combined.write_all(&extras.finish()))
            .map_err(Error::file("write", &path))?;
        Ok(combined)
    }
}
