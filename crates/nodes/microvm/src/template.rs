//! Templates: snapshots of booted VMs. Machines are restored from one, because the kernel boot would dominate
//! their start time.
//!
//! A template belongs to no cluster. It is taken while the node agent in the guest polls a blank drive for the token
//! with which to join one (`node_api::join_drive`). Each restored VM gets its own drive with a token, and continues
//! from there.

use crate::console::ConsoleScanner;
use crate::guest::{self, Hardware};
use crate::monitor::{self, Monitor};
use crate::prepared::BootFiles;
use crate::qemu::{self, Memory, VmConfig};
use crate::{Error, HostOptions, files, seed};
use os_linux::child::{ChildLimits, confine};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant, SystemTime};

const MEMORY_FILE: &str = "memory";
const DEVICE_STATE_FILE: &str = "devices";
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_LOG_EXCERPT_BYTES: u64 = 600;

/// The files of a snapshot. They may be removed while VMs that were restored from them are running.
#[derive(Clone, Debug)]
pub(crate) struct Template {
    dir: PathBuf,
    /// The guest's memory.
    pub memory_file: PathBuf,
    /// The CPU and device state.
    pub device_state_file: PathBuf,
}

impl Template {
    fn at(dir: PathBuf) -> Self {
        Self { memory_file: dir.join(MEMORY_FILE), device_state_file: dir.join(DEVICE_STATE_FILE), dir }
    }

    /// Marks the snapshot as recently used. Returns false if it is missing.
    fn touch(&self) -> bool {
        let touched = File::open(&self.dir).and_then(|dir| dir.set_modified(SystemTime::now()));
        touched.is_ok() && self.memory_file.exists() && self.device_state_file.exists()
    }

    /// Gives the machine in `dir` a copy of the disk that the snapshot has mounted.
    pub(crate) fn copy_disk_to(&self, dir: &Path) -> Result<(), Error> {
        let (source, target) =
            (File::open(self.dir.join(guest::DISK_FILE)).map_err(snapshot_error)?, dir.join(guest::DISK_FILE));
        os_linux::sparse::copy(source, files::create(&target, 0o600)?).map_err(Error::file("write", &target))
    }

    /// Deletes the snapshot.
    pub(crate) fn remove(&self) -> Result<(), Error> {
        files::remove(&self.dir)
    }
}

/// Returns the snapshot for this hardware, creating it if necessary.
pub(crate) fn ensure(
    options: &HostOptions,
    boot_files: &BootFiles,
    hardware: Hardware,
    should_continue: &dyn Fn() -> bool,
) -> Result<Template, Error> {
    let templates_dir = options.cache_dir.join("templates");
    let template = Template::at(templates_dir.join(cache_key(options, boot_files, hardware)?));
    if template.touch() {
        return Ok(template);
    }
    files::create_dir(&templates_dir)?;
    // A separate lock, so that callers that need only the kernel do not wait.
    let (path, timeout) = (options.cache_dir.join("templates.lock"), options.tcg_probe_timeout);
    let _lock = files::lock(&path, timeout, should_continue)?.ok_or(Error::Locked { path, limit: timeout })?;
    if !template.touch() {
        files::remove_temp_files(&templates_dir)?;
        files::evict_oldest(&templates_dir, &template.dir, options.max_templates)?;
        files::require_free_space(&templates_dir, options.min_free_cache_mib)?;
        let work_dir = files::temp_path(&templates_dir);
        let created = create_snapshot(&work_dir, options, boot_files, hardware, should_continue).and_then(|()| {
            files::remove(&template.dir)?;
            fs::rename(&work_dir, &template.dir).map_err(Error::file("move into place", &template.dir))
        });
        files::remove(&work_dir)?;
        created?;
    }
    Ok(template)
}

/// Hashes all inputs of a snapshot. Including the host's boot ID invalidates files that a crash may have left unsynced,
/// and those of another CPU.
fn cache_key(options: &HostOptions, boot_files: &BootFiles, hardware: Hardware) -> Result<String, Error> {
    let boot_id = os_linux::process::boot_id().map_err(Error::file("read the boot id of", Path::new("/proc")))?;
    let drive_sizes = [seed::IMAGE_BYTES, node_api::join_drive::SIZE];
    let mut hash_input = format!("{boot_id} {hardware:?} {drive_sizes:?}\n").into_bytes();
    // Identify archives by inode, below, because one file may have several paths.
    let image_archives = (0..options.image_archives.len()).map(|number| PathBuf::from(number.to_string())).collect();
    let normalized = HostOptions { image_archives, ..options.clone() };
    for argument in qemu::arguments(&template_vm_config(Path::new("/"), &normalized, boot_files, hardware)) {
        hash_input.extend(argument.as_encoded_bytes());
        hash_input.push(b'\n');
    }
    let qemu = qemu::resolve_program(&options.qemu);
    let drives = options.image_archives.iter().chain(&boot_files.module_drive);
    for path in [&qemu, &boot_files.kernel, &boot_files.initramfs].into_iter().chain(drives) {
        // The code that opens a missing file reports a better error.
        let fingerprint = fs::metadata(path).map(|file| (file.ino(), file.len(), file.mtime(), file.mtime_nsec())).ok();
        hash_input.extend(format!("{fingerprint:?}\n").bytes());
    }
    Ok(files::sha256(&hash_input))
}

/// Returns the configuration of the VM to snapshot, which belongs to no cluster.
fn template_vm_config(dir: &Path, options: &HostOptions, boot_files: &BootFiles, hardware: Hardware) -> VmConfig {
    guest::node_vm_config(dir, hardware, Memory::Template(dir.join(MEMORY_FILE)), boot_files, options)
}

fn create_snapshot(
    dir: &Path,
    options: &HostOptions,
    boot_files: &BootFiles,
    hardware: Hardware,
    should_continue: &dyn Fn() -> bool,
) -> Result<(), Error> {
    files::create_dir(dir)?;
    guest::write_drives(dir, &[0; seed::IMAGE_BYTES], &[0; node_api::join_drive::SIZE])?;
    guest::create_disk(dir, hardware.disk_mib)?;
    let (memory_file, memory_bytes) = (dir.join(MEMORY_FILE), u64::from(hardware.size.memory_mib) << 20);
    files::create(&memory_file, 0o600)?.set_len(memory_bytes).map_err(Error::file("resize", &memory_file))?;
    let guest = template_vm_config(dir, options, boot_files, hardware);
    let started_at = Instant::now();
    boot_and_save(&guest, &dir.join(DEVICE_STATE_FILE), options, should_continue).map_err(|error| {
        let log = files::read_tail(&guest.log_path, MAX_LOG_EXCERPT_BYTES).unwrap_or_default();
        match error {
            Error::Template(reason) if !log.trim().is_empty() => {
                Error::Template(format!("{reason}; QEMU output: {}", log.trim().replace('\n', "; ")))
            }
            other => other,
        }
    })?;
    for name in [guest::SEED_FILE, guest::JOIN_FILE, guest::CONSOLE_FILE, guest::QEMU_LOG_FILE] {
        files::remove(&dir.join(name))?;
    }
    tracing::info!(ms = started_at.elapsed().as_millis(), "created a VM snapshot");
    Ok(())
}

fn boot_and_save(
    guest: &VmConfig,
    device_state_path: &Path,
    options: &HostOptions,
    should_continue: &dyn Fn() -> bool,
) -> Result<(), Error> {
    drop(files::create(&guest.console_path, 0o600)?);
    let (socket, qemu_end) = monitor::socket_pair().map_err(snapshot_error)?;
    let mut qemu = {
        let mut command = qemu::command(guest, options);
        command.stdin(qemu_end).stdout(Stdio::null()).stderr(files::create(&guest.log_path, 0o600)?);
        confine(&mut command, ChildLimits::default());
        command.spawn().map_err(|source| Error::Program { program: options.qemu.display().to_string(), source })?
    };
    let started_at = Instant::now();
    let keep_waiting = || started_at.elapsed() < options.tcg_probe_timeout && should_continue();
    let saved = wait_for_agent(&mut qemu, &guest.console_path, &keep_waiting).and_then(|()| {
        let device_state = files::create(device_state_path, 0o600)?;
        Monitor::new(socket, options.monitor_timeout)
            .and_then(|mut monitor| monitor.save(device_state))
            .map_err(snapshot_error)
    });
    // The VM is no longer needed, and may have exited already.
    let _ = qemu.kill();
    let _ = qemu.wait();
    saved
}

fn snapshot_error(error: std::io::Error) -> Error {
    Error::Template(error.to_string())
}

fn wait_for_agent(qemu: &mut Child, console: &Path, keep_waiting: &dyn Fn() -> bool) -> Result<(), Error> {
    let mut scanner = ConsoleScanner::default();
    loop {
        // Check for exit before reading the console, so that the final output is included.
        let exit = qemu.try_wait().map_err(snapshot_error)?;
        scanner.poll(console, u64::MAX)?;
        let status = &scanner.status;
        let reason = match (&status.fatal_error, exit) {
            _ if status.snapshot_ready => return Ok(()),
            (Some(fatal_error), _) => fatal_error.clone(),
            (None, Some(exit)) => format!("its QEMU exited: {exit}"),
            (None, None) if keep_waiting() => {
                std::thread::sleep(POLL_INTERVAL);
                continue;
            }
            (None, None) => format!("it was not ready in time; last on the console: {:?}", status.last_line),
        };
        return Err(Error::Template(reason));
    }
}

/// Loads the snapshot's device state into the VM in `dir`, which stays paused.
pub(crate) fn load(template: &Template, dir: &Path, options: &HostOptions) -> Result<(), Error> {
    let device_state = File::open(&template.device_state_file).map_err(snapshot_error)?;
    Monitor::connect(dir, options.monitor_timeout)
        .and_then(|mut monitor| monitor.load(device_state))
        .map_err(snapshot_error)
}

/// Lets the VM in `dir` run after [`load`].
pub(crate) fn resume(dir: &Path, options: &HostOptions) -> Result<(), Error> {
    Monitor::connect(dir, options.monitor_timeout).and_then(|mut monitor| monitor.unpause()).map_err(snapshot_error)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::{Acceleration, CpuFeatures, Size};

    #[test]
    fn other_cpu_features_select_another_snapshot() {
        let options = HostOptions::new("/state", "/cache", "/agent");
        let boot_files = BootFiles {
            kernel: "/k".into(),
            initramfs: "/i".into(),
            module_drive: None,
            acceleration: Acceleration::Tcg,
            has_balloon: true,
        };
        let key = |nested_virtualization| {
            let size = Size { cpus: 1, memory_mib: 256 };
            let cpu_features = CpuFeatures { nested_virtualization, emulated_vaes: false };
            cache_key(&options, &boot_files, Hardware { size, disk_mib: 64, cpu_features }).unwrap()
        };
        assert_eq!(key(false), key(false));
        assert_ne!(key(false), key(true));
    }
}
