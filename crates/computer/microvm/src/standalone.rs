//! A machine that is no node: it boots a root that somebody else made, on the nodes' kernel, and ends with its starter.

use crate::initramfs::Archive;
use crate::qemu::{self, Guest, Memory};
use crate::{Error, HostOptions, files, prepared};
use os_linux::child::{ChildLimits, confine};
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

const REGULAR: u32 = 0o100_000;

/// For a whole system with all its programs.
const MANY_TRANSLATIONS_MIB: u32 = 256;

/// A machine with everything in memory, its own processors and a console: no disk, no network, nothing that stays.
#[derive(Clone, Debug)]
pub struct Standalone<'a> {
    /// Its root: a `newc` archive, not compressed.
    pub root: &'a Path,
    /// What is put into the root. The kernel starts `init`.
    pub extras: &'a [Extra<'a>],
    /// Virtual CPUs.
    pub cpus: u32,
    /// Memory, MiB. The root takes its size twice while the kernel unpacks it, and may not grow beyond a half.
    pub memory_mib: u32,
}

/// A file for a root, in a directory that is there.
#[derive(Clone, Debug)]
pub struct Extra<'a> {
    /// Where, without a slash before it.
    pub path: &'a str,
    /// Its permissions.
    pub mode: u32,
    /// What is in it.
    pub content: Vec<u8>,
}

impl Standalone<'_> {
    /// Boots it with the kernel of this cache, which is fetched when it is not there. The child's output is the console,
    /// and its errors are those of QEMU. It is killed when the calling thread ends.
    ///
    /// # Errors
    /// When there is no kernel, or QEMU does not start.
    pub fn boot(&self, cache: &Path) -> Result<Child, Error> {
        // It is no node, so it has no state and no agent.
        let options = HostOptions::new(PathBuf::new(), cache, PathBuf::new());
        let (kernel, acceleration) = prepared::prepare_kernel(&options)?;
        let guest = Guest {
            name: format!("socialweb-standalone-{}", std::process::id()),
            acceleration,
            translations_mib: MANY_TRANSLATIONS_MIB,
            cpus: self.cpus,
            memory_mib: self.memory_mib,
            memory: Memory::Empty,
            kernel,
            initramfs: Some("/proc/self/fd/0".into()),
            command_line: "console=ttyS0 quiet loglevel=3 panic=-1 cryptomgr.notests",
            node_devices: false,
            descriptors: None,
            drives: Vec::new(),
            console: "/proc/self/fd/1".into(),
            log: PathBuf::new(),
        };
        let mut command = qemu::command(&guest, &options);
        command.stdin(self.initramfs(&options)?).stdout(Stdio::piped()).stderr(Stdio::inherit());
        confine(&mut command, ChildLimits::default());
        command.spawn().map_err(|source| Error::Program { program: options.qemu.display().to_string(), source })
    }

    /// The root and what is put into it, in a file that has no name any more: it goes with the machine.
    fn initramfs(&self, options: &HostOptions) -> Result<File, Error> {
        let path = files::unfinished(&options.cache_dir);
        let mut whole = files::create(&path, 0o600)?;
        files::remove(&path)?;
        let mut root = File::open(self.root).map_err(Error::file("read", self.root))?;
        let mut extras = Archive::default();
        for Extra { path, mode, content } in self.extras {
            extras.add(path, REGULAR | mode, content);
        }
        // The kernel unpacks one archive after the other.
        io::copy(&mut root, &mut whole)
            .and_then(|_| whole.write_all(&extras.finish()))
            .map_err(Error::file("write", &path))?;
        Ok(whole)
    }
}
