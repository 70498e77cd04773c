//! Templates: snapshots of booted VMs. Emulated machines are restored from one, because the kernel boot would dominate
//! their start time.
//!
//! A template has no identity. Its agent waits for a join secret (`node_api::join_drive`), which each restored VM gets
//! on its own drive.

use crate::console::Scanner;
use crate::guest::{self, Hardware};
use crate::monitor::{self, Monitor};
use crate::prepared::Prepared;
use crate::qemu::{self, Guest, Memory};
use crate::{Acceleration, Error, HostOptions, files, seed};
use os_linux::child::{ChildLimits, confine};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant, SystemTime};

const MEMORY: &str = "memory";
const DEVICES: &str = "devices";
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_DETAIL_BYTES: u64 = 600;

/// The files of a snapshot. They may be removed while VMs that were restored from them are running.
#[derive(Clone, Debug)]
pub(crate) struct Template {
    dir: PathBuf,
    /// The guest's memory.
    pub memory: PathBuf,
    /// The CPU and device state.
    pub devices: PathBuf,
}

impl Template {
    fn at(dir: PathBuf) -> Self {
        Self { memory: dir.join(MEMORY), devices: dir.join(DEVICES), dir }
    }

    /// Marks the snapshot as recently used. Returns false if it is missing.
    fn touch(&self) -> bool {
        let touched = File::open(&self.dir).and_then(|dir| dir.set_modified(SystemTime::now()));
        touched.is_ok() && self.memory.exists() && self.devices.exists()
    }

    /// Gives the machine in `dir` a copy of the disk that the snapshot has mounted.
    pub(crate) fn copy_disk_to(&self, dir: &Path) -> Result<(), Error> {
        let (source, target) = (File::open(self.dir.join(guest::DISK)).map_err(failed)?, dir.join(guest::DISK));
        os_linux::sparse::copy(source, files::create(&target, 0o600)?).map_err(Error::file("write", &target))
    }

    /// Deletes the snapshot.
    pub(crate) fn remove(&self) -> Result<(), Error> {
        files::remove(&self.dir)
    }
}

/// Returns the snapshot for this hardware, creating it if necessary. Returns `None` with KVM, where booting is fast and
/// a restore depends on the host's CPU.
pub(crate) fn ensure(
    options: &HostOptions,
    prepared: &Prepared,
    hardware: Hardware,
    should_continue: &dyn Fn() -> bool,
) -> Result<Option<Template>, Error> {
    if prepared.acceleration == Acceleration::Kvm {
        return Ok(None);
    }
    let templates = options.cache_dir.join("templates");
    let template = Template::at(templates.join(key(options, prepared, hardware)?));
    if template.touch() {
        return Ok(Some(template));
    }
    files::create_dir(&templates)?;
    // A separate lock, so that callers that need only the kernel do not wait.
    let (path, limit) = (options.cache_dir.join("templates.lock"), options.tcg_probe_timeout);
    let _lock = files::lock(&path, limit, should_continue)?.ok_or(Error::Locked { path, limit })?;
    if !template.touch() {
        files::remove_temp_files(&templates)?;
        files::keep_newest(&templates, &template.dir, options.max_templates)?;
        files::require_free(&templates, options.min_free_cache_mib)?;
        let work = files::temp_path(&templates);
        let created = create(&work, options, prepared, hardware, should_continue).and_then(|()| {
            files::remove(&template.dir)?;
            fs::rename(&work, &template.dir).map_err(Error::file("move into place", &template.dir))
        });
        files::remove(&work)?;
        created?;
    }
    Ok(Some(template))
}

/// Hashes all inputs of a snapshot. Including the host's boot ID invalidates files that a crash may have left unsynced.
fn key(options: &HostOptions, prepared: &Prepared, hardware: Hardware) -> Result<String, Error> {
    let boot_id = os_linux::process::boot_id().map_err(Error::file("read the boot id of", Path::new("/proc")))?;
    let drives = [seed::SIZE, node_api::join_drive::SIZE];
    let mut text = format!("{boot_id} {hardware:?} {drives:?}\n").into_bytes();
    // Identify archives by inode, below, because one file may have several paths.
    let image_archives = (0..options.image_archives.len()).map(|number| PathBuf::from(number.to_string())).collect();
    let normalized = HostOptions { image_archives, ..options.clone() };
    for argument in qemu::arguments(&guest(Path::new("/"), &normalized, prepared, hardware)) {
        text.extend(argument.as_encoded_bytes());
        text.push(b'\n');
    }
    let qemu = qemu::resolve(&options.qemu);
    for path in [&qemu, &prepared.kernel, &prepared.initramfs].into_iter().chain(&options.image_archives) {
        // The code that opens a missing file reports a better error.
        let found = fs::metadata(path).map(|found| (found.ino(), found.len(), found.mtime(), found.mtime_nsec())).ok();
        text.extend(format!("{found:?}\n").bytes());
    }
    Ok(files::sha256(&text))
}

/// Returns the configuration of the VM to snapshot, which belongs to no cluster.
fn guest(dir: &Path, options: &HostOptions, prepared: &Prepared, hardware: Hardware) -> Guest {
    guest::guest(dir, hardware.size, Memory::Template(dir.join(MEMORY)), prepared, options)
}

fn create(
    dir: &Path,
    options: &HostOptions,
    prepared: &Prepared,
    hardware: Hardware,
    should_continue: &dyn Fn() -> bool,
) -> Result<(), Error> {
    files::create_dir(dir)?;
    guest::write_drives(dir, &[0; seed::SIZE], &[0; node_api::join_drive::SIZE])?;
    guest::create_disk(dir, hardware.disk_mib)?;
    let (memory, length) = (dir.join(MEMORY), u64::from(hardware.size.memory_mib) << 20);
    files::create(&memory, 0o600)?.set_len(length).map_err(Error::file("resize", &memory))?;
    let guest = guest(dir, options, prepared, hardware);
    let start = Instant::now();
    boot_and_save(&guest, &dir.join(DEVICES), options, should_continue).map_err(|error| {
        let log = files::tail(&guest.log, MAX_DETAIL_BYTES).unwrap_or_default();
        match error {
            Error::Template(reason) if !log.trim().is_empty() => {
                Error::Template(format!("{reason}; QEMU output: {}", log.trim().replace('\n', "; ")))
            }
            other => other,
        }
    })?;
    for name in [guest::SEED, guest::JOIN, guest::CONSOLE, guest::LOG] {
        files::remove(&dir.join(name))?;
    }
    tracing::info!(ms = start.elapsed().as_millis(), "created a VM snapshot");
    Ok(())
}

fn boot_and_save(
    guest: &Guest,
    to: &Path,
    options: &HostOptions,
    should_continue: &dyn Fn() -> bool,
) -> Result<(), Error> {
    drop(files::create(&guest.console, 0o600)?);
    let (socket, end) = monitor::socket().map_err(failed)?;
    let mut qemu = {
        let mut command = qemu::command(guest, options);
        command.stdin(end).stdout(Stdio::null()).stderr(files::create(&guest.log, 0o600)?);
        confine(&mut command, ChildLimits::default());
        command.spawn().map_err(|source| Error::Program { program: options.qemu.display().to_string(), source })?
    };
    let start = Instant::now();
    let keep_waiting = || start.elapsed() < options.tcg_probe_timeout && should_continue();
    let saved = wait_for_agent(&mut qemu, &guest.console, &keep_waiting).and_then(|()| {
        let devices = files::create(to, 0o600)?;
        Monitor::new(socket, options.monitor_timeout).and_then(|mut monitor| monitor.save(devices)).map_err(failed)
    });
    // The VM is no longer needed, and may have exited already.
    let _ = qemu.kill();
    let _ = qemu.wait();
    saved
}

fn failed(error: std::io::Error) -> Error {
    Error::Template(error.to_string())
}

fn wait_for_agent(qemu: &mut Child, console: &Path, keep_waiting: &dyn Fn() -> bool) -> Result<(), Error> {
    let mut scanner = Scanner::default();
    loop {
        // Check for exit before reading the console, so that the final output is included.
        let exit = qemu.try_wait().map_err(failed)?;
        scanner.poll(console, u64::MAX)?;
        let status = &scanner.status;
        let reason = match (&status.fatal, exit) {
            _ if status.waiting => return Ok(()),
            (Some(fatal), _) => fatal.clone(),
            (None, Some(exit)) => format!("its QEMU exited: {exit}"),
            (None, None) if keep_waiting() => {
                std::thread::sleep(POLL_INTERVAL);
                continue;
            }
            (None, None) => format!("it was not ready in time; last on the console: {:?}", status.last),
        };
        return Err(Error::Template(reason));
    }
}

/// Loads the snapshot's device state into the VM in `dir` and resumes it.
pub(crate) fn resume(template: &Template, dir: &Path, options: &HostOptions) -> Result<(), Error> {
    let devices = File::open(&template.devices).map_err(failed)?;
    Monitor::connect(dir, options.monitor_timeout).and_then(|mut monitor| monitor.load(devices)).map_err(failed)
}
