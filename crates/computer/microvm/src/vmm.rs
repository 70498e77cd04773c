//! Starts the confined QEMU process of a node.
//!
//! QEMU opens no file of the state directory. It inherits its drives, links and monitor socket as descriptors.

use crate::network::Links;
use crate::qemu::{self, Descriptors, Guest, Memory};
use crate::sandbox::{self, cgroup};
use crate::{Acceleration, Error, HostOptions, files, monitor};
use os_linux::jail::{self, Confinement, Jail, Network};
use os_linux::process::{DetachedOptions, Process, spawn_detached};
use rustix::process::{Resource, getrlimit};
use std::fs::{self, File, Permissions};
use std::io::{self, PipeWriter};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Memory for the host's page cache of the machine's disks, which counts against its cgroup.
const PAGE_CACHE_MIB: u64 = 384;
/// Threads in addition to the virtual CPUs. Most are QEMU's I/O workers.
const EXTRA_TASKS: u32 = 256;
const LOG_DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Processes that copy QEMU's output to size-limited files, and exit after QEMU does.
///
/// The limit must hold while the control plane is down. `RLIMIT_FSIZE` on QEMU itself would also limit its disks.
#[derive(Debug, Default)]
pub(crate) struct LogWriters(Vec<Process>);

impl LogWriters {
    fn add(&mut self, path: &Path, options: &HostOptions) -> Result<PipeWriter, Error> {
        files::create(path, 0o600)?;
        let mut spawn = || {
            let (reader, writer) = io::pipe()?;
            let mut command = Command::new("cat");
            command.stdin(reader).stdout(File::options().append(true).open(path)?).stderr(Stdio::null());
            self.0.push(spawn_detached(command.current_dir("/"), qemu::log_limit(options))?);
            Ok(writer)
        };
        spawn().map_err(Error::file("start the writer of", path))
    }

    /// Waits until the output of a QEMU that has exited is in the files.
    pub(crate) fn finish(&mut self) {
        for writer in self.0.drain(..) {
            let _ = writer.wait_ended(LOG_DRAIN_TIMEOUT);
            let _ = writer.reap();
        }
    }
}

/// Starts the machine in `dir`. It outlives this process.
pub(crate) fn start(
    dir: &Path,
    mut guest: Guest,
    links: Links,
    logs: &mut LogWriters,
    options: &HostOptions,
) -> Result<Process, Error> {
    let mut inherited = Vec::new();
    let mut pass = |fd: OwnedFd| {
        let number = fd.as_raw_fd();
        inherited.push(fd);
        number
    };
    let mut descriptors = Descriptors {
        files: [(guest.console.clone(), pass(logs.add(&guest.console, options)?.into()))].into(),
        monitor: pass(monitor::listen(dir).map_err(Error::file("create the monitor socket in", dir))?),
        links: [pass(links.uplink), pass(links.cluster)],
    };
    for drive in &guest.drives {
        let file = File::options().read(true).write(drive.writable).open(&drive.path);
        descriptors.files.insert(drive.path.clone(), pass(file.map_err(Error::file("open", &drive.path))?.into()));
    }
    guest.descriptors = Some(descriptors);

    let cannot_run = |source| Error::Program { program: options.qemu.display().to_string(), source };
    let mut jail = sandbox::jail(&options.qemu, Network::Empty).map_err(cannot_run)?;
    if let Some(jail) = &mut jail {
        add_boot_files(jail, &mut guest)?;
    }
    let overhead_mib = options.memory_overhead_mib + u64::from(guest.translation_cache_mib) + PAGE_CACHE_MIB;
    let limits = cgroup::Limits {
        // Page tables grow with the guest's memory.
        memory_mib: u64::from(guest.memory_mib) * 65 / 64 + overhead_mib,
        cpus: guest.cpus + 1,
        tasks: guest.cpus + EXTRA_TASKS,
    };
    let cgroups = cgroup::create(&guest.name, limits)?;
    let mut command = qemu::command(&guest, options);
    command.stdout(Stdio::null()).stderr(logs.add(&guest.log, options)?);
    let unlimited = DetachedOptions { max_file_bytes: getrlimit(Resource::Fsize).maximum.unwrap_or(u64::MAX) };
    jail::spawn(command, unlimited, Confinement { jail, cgroups, inherited }).map_err(cannot_run)
}

/// Adds the files that QEMU can open only by path, and points `guest` to them.
fn add_boot_files(jail: &mut Jail, guest: &mut Guest) -> Result<(), Error> {
    for (path, target) in [(Some(&mut guest.kernel), "/kernel"), (guest.initramfs.as_mut(), "/initramfs")] {
        let Some(path) = path else { continue };
        // These files of the cache hold no secret, and QEMU runs as another user.
        fs::set_permissions(&*path, Permissions::from_mode(0o644))
            .and_then(|()| jail.bind_file_at(path, Path::new(target)))
            .map_err(Error::file("share", path))?;
        *path = target.into();
    }
    if let Memory::Copy(snapshot) = &guest.memory {
        // QEMU opens the file for writing even if it maps it privately, so it must not get the shared snapshot.
        let target = Path::new("/memory");
        jail.copy(snapshot, target).map_err(|error| Error::Template(error.to_string()))?;
        guest.memory = Memory::OwnCopy(target.into());
    }
    if guest.acceleration == Acceleration::Kvm {
        let device = Path::new("/dev/kvm");
        jail.device(device).map_err(Error::file("share", device))?;
    }
    Ok(())
}
