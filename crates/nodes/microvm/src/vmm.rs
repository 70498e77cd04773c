//! Starts a node's virtual machine monitor (VMM), which is a confined QEMU process.
//!
//! QEMU opens no file of the state directory. It inherits its drives, network sockets (`Links`) and monitor socket as
//! descriptors.

use crate::network::Links;
use crate::qemu::{self, InheritedFds, Memory, VmConfig};
use crate::sandbox::{self, cgroup};
use crate::{Acceleration, Error, HostOptions, files, monitor};
use os_linux::child::{self, ChildLimits};
use os_linux::jail::{self, Confinement, Jail, Network};
use os_linux::process::{DetachedOptions, Process, spawn_detached};
use rustix::process::{Resource, getrlimit};
use std::fs::{self, File, Permissions};
use std::io::{self, PipeWriter, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Memory for the host's page cache of the machine's disks, which counts against its cgroup.
const PAGE_CACHE_MIB: u64 = 384;
/// Number of threads allowed in addition to one per virtual CPU. Most are QEMU's I/O workers.
const EXTRA_THREADS: u32 = 256;
const LOG_DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Processes that copy QEMU's output to size-limited files, and exit after QEMU does.
///
/// The limit must hold while the control plane is down. `RLIMIT_FSIZE` on QEMU itself would also limit its disks.
#[derive(Debug, Default)]
pub(crate) struct LogWriters(Vec<Process>);

impl LogWriters {
    /// Starts a writer for the log at `path`, and returns the pipe that feeds it.
    pub(crate) fn spawn_writer(&mut self, path: &Path, options: &HostOptions) -> Result<PipeWriter, Error> {
        let (reader, writer) = io::pipe().map_err(Error::file("start the writer of", path))?;
        self.copy_to_log(reader.into(), path, options)?;
        Ok(writer)
    }

    /// Starts a writer that copies `input` to a new log at `path`.
    pub(crate) fn copy_to_log(&mut self, input: OwnedFd, path: &Path, options: &HostOptions) -> Result<(), Error> {
        files::create(path, 0o600)?;
        let spawn = || {
            let mut command = Command::new("cat");
            let log = File::options().append(true).open(path)?;
            // The writer inherits this lock, for which `wait_for_log` waits.
            log.lock()?;
            command.stdin(input).stdout(log).stderr(Stdio::null());
            spawn_detached(command.current_dir("/"), qemu::log_limit(options))
        };
        self.0.push(spawn().map_err(Error::file("start the writer of", path))?);
        Ok(())
    }

    /// Waits for the writers to copy the remaining output. Call it after QEMU has exited.
    pub(crate) fn finish(&mut self) {
        for writer in self.0.drain(..) {
            let _ = writer.wait_ended(LOG_DRAIN_TIMEOUT);
            let _ = writer.reap();
        }
    }
}

/// Waits until the writer of a log has exited, even if an earlier provider started it. Call it after QEMU has exited.
pub(crate) fn wait_for_log(path: &Path) {
    // After an error or a timeout, the caller uses the output that exists.
    let _ = files::lock(path, LOG_DRAIN_TIMEOUT, &|| true);
}

/// Starts the machine in `dir`. It outlives this process.
pub(crate) fn start(
    dir: &Path,
    mut guest: VmConfig,
    links: Links,
    log_writers: &mut LogWriters,
    options: &HostOptions,
) -> Result<Process, Error> {
    let mut inherited = Vec::new();
    let mut inherit = |fd: OwnedFd| {
        let raw_fd = fd.as_raw_fd();
        inherited.push(fd);
        raw_fd
    };
    let mut descriptors = InheritedFds {
        files: [(guest.console_path.clone(), inherit(log_writers.spawn_writer(&guest.console_path, options)?.into()))]
            .into(),
        monitor: inherit(monitor::listen(dir).map_err(Error::file("create the monitor socket in", dir))?),
        links: [inherit(links.uplink), inherit(links.cluster)],
    };
    for drive in &guest.drives {
        for (path, writable) in drive.base.iter().map(|base| (base, false)).chain([(&drive.path, drive.writable)]) {
            let file = File::options().read(true).write(writable).open(path).map_err(Error::file("open", path))?;
            descriptors.files.insert(path.clone(), inherit(file.into()));
        }
    }
    guest.descriptors = Some(descriptors);

    let spawn_error = |source| Error::Program { program: options.qemu.display().to_string(), source };
    let mut jail = sandbox::qemu_jail(&options.qemu, Network::Empty).map_err(spawn_error)?;
    if let Some(jail) = &mut jail {
        add_boot_files(jail, &mut guest)?;
    }
    let limits = cgroup_limits(guest.cpus, guest.memory_mib, guest.translation_cache_mib, options);
    let cgroups = cgroup::create(&guest.name, limits)?;
    let mut command = qemu::command(&guest, options);
    command.stdout(Stdio::null()).stderr(log_writers.spawn_writer(&guest.log_path, options)?);
    if let Some(path) = &guest.event_log_path {
        // A monitor reports events from this command until the end of its input, so QEMU keeps the pipe's write end.
        let (commands, mut writer) = io::pipe().map_err(spawn_error)?;
        writer.write_all(br#"{"execute": "qmp_capabilities"}"#).map_err(spawn_error)?;
        inherited.push(writer.into());
        command.stdin(commands).stdout(log_writers.spawn_writer(path, options)?);
    }
    let unlimited = DetachedOptions { max_file_bytes: getrlimit(Resource::Fsize).maximum.unwrap_or(u64::MAX) };
    jail::spawn(command, unlimited, Confinement { jail, cgroups, inherited }).map_err(spawn_error)
}

/// Starts a guest that has no disk and no network. It has a node's jail, and is killed when the calling thread exits.
pub(crate) fn start_test_boot(mut guest: VmConfig, options: &HostOptions) -> Result<Process, Error> {
    let spawn_error = |source| Error::Program { program: options.qemu.display().to_string(), source };
    let (log, console) = (files::create(&guest.log_path, 0o600)?, files::create(&guest.console_path, 0o600)?);
    let mut jail = sandbox::qemu_jail(&options.qemu, Network::Empty).map_err(spawn_error)?;
    if let Some(jail) = &mut jail {
        jail.kill_with_parent();
        add_boot_files(jail, &mut guest)?;
        // The file is in a directory that only this process's user can enter.
        let target = Path::new("/console");
        console
            .set_permissions(Permissions::from_mode(0o666))
            .and_then(|()| jail.bind_writable_file_at(&guest.console_path, target))
            .map_err(Error::file("share", &guest.console_path))?;
        guest.console_path = target.into();
    }
    let mut command = qemu::command(&guest, options);
    command.stdout(Stdio::null()).stderr(log);
    child::confine(&mut command, ChildLimits::default());
    jail::spawn(command, qemu::log_limit(options), Confinement { jail, ..Confinement::default() }).map_err(spawn_error)
}

/// The limits of a VMM whose guest has this size.
pub(crate) fn cgroup_limits(
    cpus: u32,
    memory_mib: u32,
    translation_cache_mib: u32,
    options: &HostOptions,
) -> cgroup::Limits {
    let overhead_mib = options.memory_overhead_mib + u64::from(translation_cache_mib) + PAGE_CACHE_MIB;
    cgroup::Limits {
        // Add 1/64 for the page tables, which grow with the guest's memory.
        memory_mib: u64::from(memory_mib) * 65 / 64 + overhead_mib,
        // The extra CPU is for the VMM's own threads.
        cpus: cpus + 1,
        tasks: cpus + EXTRA_THREADS,
    }
}

/// Mounts a file read-only at `target`. The VMM runs as another user, so the file becomes world-readable. It must
/// contain no secrets, or be in a directory that only this process's user can enter.
pub(crate) fn share_file(jail: &mut Jail, path: &Path, target: &str) -> Result<(), Error> {
    if !fs::metadata(path).is_ok_and(|metadata| metadata.permissions().mode() & 0o004 != 0) {
        fs::set_permissions(path, Permissions::from_mode(0o644)).map_err(Error::file("share", path))?;
    }
    jail.bind_file_at(path, Path::new(target)).map_err(Error::file("share", path))
}

/// Mounts a file writable at `target`. It must be in a directory that only this process's user can enter.
pub(crate) fn share_writable_file(jail: &mut Jail, path: &Path, target: &str) -> Result<(), Error> {
    fs::set_permissions(path, Permissions::from_mode(0o666))
        .and_then(|()| jail.bind_writable_file_at(path, Path::new(target)))
        .map_err(Error::file("share", path))
}

/// Adds the files that QEMU can open only by path, and points `guest` to them.
fn add_boot_files(jail: &mut Jail, guest: &mut VmConfig) -> Result<(), Error> {
    for (path, target) in [(Some(&mut guest.kernel), "/kernel"), (guest.initramfs.as_mut(), "/initramfs")] {
        let Some(path) = path else { continue };
        share_file(jail, path, target)?;
        *path = target.into();
    }
    if let Memory::Snapshot(snapshot) = &guest.memory {
        // QEMU opens the memory file for writing even if it maps the file privately. Give it a copy, so that it cannot
        // modify the snapshot that other machines share.
        let target = Path::new("/memory");
        jail.copy(snapshot, target).map_err(|error| Error::Template(error.to_string()))?;
        guest.memory = Memory::SnapshotCopy(target.into());
    }
    if let Memory::Saved(saved) = &guest.memory {
        let target = "/memory";
        share_writable_file(jail, saved, target)?;
        guest.memory = Memory::Saved(target.into());
    }
    if guest.acceleration == Acceleration::Kvm {
        let device = Path::new("/dev/kvm");
        jail.device(device).map_err(Error::file("share", device))?;
    }
    Ok(())
}
