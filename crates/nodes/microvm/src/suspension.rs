//! Saves a node's VM to disk, and restores it.
//!
//! The directory `saved` in a machine's directory exists from the beginning of a suspension until the end of the resume.
//! Its *manifest* decides what a crash leaves behind:
//!
//! | Manifest | State |
//! | --- | --- |
//! | Present | The machine is suspended. A VMM that still exists has not run the guest since, and is killed |
//! | Absent | The other files are worthless. A VMM that still exists may be paused, and continues |
//!
//! A resume removes the manifest before the guest runs, so a saved state is used at most once.

mod balloon;
pub(crate) mod disks;
mod manifest;
mod setup;
mod stream;

pub use manifest::SavedSize;
pub(crate) use setup::Setup;

use crate::guest::{DISK_FILE, JOIN_FILE, SEED_FILE};
use crate::monitor::Monitor;
use crate::vmm::{self, LogWriters};
use crate::{Error, HostOptions, files, hotplug, launch, network, seed};
use manifest::{Manifest, Stamp};
use node_api::join_drive;
use node_api::suspension::ResumeMessage;
use os_linux::process::{Process, ProcessId};
use std::fs::{self, File};
use std::io::{self, BufReader, Cursor};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

const SAVED_DIR: &str = "saved";
const MANIFEST_FILE: &str = "saved/manifest.json";
/// The guest's memory, as a sparse file.
const MEMORY_FILE: &str = "saved/memory";
/// The migration stream without that memory.
const DEVICES_FILE: &str = "saved/devices";
/// The free space that a suspension leaves to the store and the running machines.
const RESERVED_DISK_MIB: u64 = 128;
/// Limits a save, whose speed the VMM controls.
const SAVE_TIMEOUT: Duration = Duration::from_secs(900);
const STREAM_BUFFER_BYTES: usize = 1 << 20;

/// Why a machine was not suspended or resumed. The messages name no path, so that tenants may see them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SuspensionError {
    /// The machine can never run again, and must be released.
    #[error("{0}")]
    Unusable(String),
    /// Nothing is lost, and a retry is likely to succeed soon.
    #[error("{0}")]
    Busy(String),
    /// Nothing is lost, but a retry may fail again until someone removes the cause.
    #[error("{0}")]
    Failed(String),
}

impl From<Error> for SuspensionError {
    /// Logs the cause, which the message omits.
    fn from(error: Error) -> Self {
        let message = match &error {
            Error::ShuttingDown => return Self::Failed("the operation was cancelled".to_owned()),
            Error::DiskFull(_) | Error::LowDisk { .. } => "the host's disk is full",
            _ => "an error occurred on the host; the server's log has the cause",
        };
        tracing::warn!(error = %runtime::error_chain(&error), "cannot suspend or resume a machine");
        Self::Failed(message.to_owned())
    }
}

/// Whether the machine in `dir` is suspended.
pub(crate) fn is_saved(dir: &Path) -> bool {
    dir.join(MANIFEST_FILE).exists()
}

/// Whether a suspension or a resume has begun and not ended.
pub(crate) fn has_files(dir: &Path) -> bool {
    dir.join(SAVED_DIR).exists()
}

pub(crate) fn saved_size(dir: &Path) -> Result<SavedSize, SuspensionError> {
    Ok(Manifest::read(&dir.join(MANIFEST_FILE))?.size)
}

/// Returns the disk space that a suspended machine keeps after its resume, although the files then have no other name:
/// the memory, which QEMU maps until it exits, and the images that their cache has evicted.
pub(crate) fn retained_bytes(dir: &Path) -> Result<u64, SuspensionError> {
    let image_bytes = disks::evicted_image_bytes(dir).map_err(Error::file("read the saved state in", dir))?;
    Ok(saved_size(dir)?.memory_bytes + image_bytes)
}

/// The files of a paused VM. They count once they are [committed](Self::commit).
pub(crate) struct PendingSave(Manifest);

impl PendingSave {
    /// Marks the machine as suspended. The VMM must not run the guest afterwards, unless [`run_guest`] is called.
    pub(crate) fn commit(self, dir: &Path) -> Result<SavedSize, Error> {
        self.0.write(&dir.join(MANIFEST_FILE))?;
        Ok(self.0.size)
    }
}

/// Pauses the VM and writes its state. `free_bytes` is the memory that the guest offers to its balloon. After an error,
/// the caller must call [`run_guest`].
pub(crate) fn save(
    dir: &Path,
    setup: &Setup,
    free_bytes: u64,
    options: &HostOptions,
    should_continue: &dyn Fn() -> bool,
) -> Result<PendingSave, Error> {
    let started_at = Instant::now();
    let check_progress = || match should_continue() && started_at.elapsed() < SAVE_TIMEOUT {
        true => files::require_free_space(dir, RESERVED_DISK_MIB),
        false => Err(Error::ShuttingDown),
    };
    check_progress()?;
    files::create_dir(&dir.join(SAVED_DIR))?;
    let to_error = |error: io::Error| error.downcast().unwrap_or_else(Error::file("save the VM in", dir));
    let mut monitor = Monitor::connect(dir, options.monitor_timeout).map_err(to_error)?;
    if !monitor.is_running().map_err(to_error)? {
        // A VM is paused only for this reason.
        return Err(Error::DiskFull(dir.to_owned()));
    }
    if setup.has_balloon {
        balloon::discard_free_pages(&mut monitor, setup.memory_bytes(), free_bytes, should_continue)
            .map_err(to_error)?;
    }
    check_progress()?;
    let (memory, mut devices) = (files::create(&dir.join(MEMORY_FILE), 0o600)?, Vec::new());
    let split = |stream| {
        let mut output = stream::Output::new(&memory, setup.memory_bytes(), &mut devices)?;
        let check_progress = || check_progress().map_err(io::Error::other);
        stream::split(BufReader::with_capacity(STREAM_BUFFER_BYTES, stream), &mut output, &check_progress)
    };
    monitor.exclude_shared_memory(false).and_then(|()| monitor.migrate(split)).map_err(to_error)?;
    files::write_atomically(&dir.join(DEVICES_FILE), &[&devices])?;
    let targets = hotplug::scsi_targets(&mut monitor).map_err(to_error)?;
    describe(dir, setup, &devices, disks::describe(dir, targets).map_err(to_error)?).map(PendingSave).map_err(to_error)
}

/// Makes the files of a paused VM durable, and lists them.
fn describe(dir: &Path, setup: &Setup, devices: &[u8], disks: Vec<disks::SavedDisk>) -> io::Result<Manifest> {
    let mut stamps = Vec::new();
    // QEMU ignores the guest's flushes of the node's own disk.
    for name in [MEMORY_FILE, DISK_FILE, SEED_FILE, setup::FILE] {
        let file = File::open(dir.join(name))?;
        file.sync_all()?;
        stamps.push((name.into(), Stamp::of_private_file(&file.metadata()?)));
    }
    // A machine of an earlier release may lack this file.
    durable_files::ignore_not_found(durable_files::sync(&dir.join(network::POD_CIDR_FILE)))?;
    for path in setup.shared_files() {
        stamps.push((path.clone(), Stamp::of_shared_file(&fs::metadata(dir.join(path))?)));
    }
    [&dir.join(disks::DIR), dir].into_iter().try_for_each(durable_files::sync)?;
    let allocated_bytes = |name| fs::metadata(dir.join(name)).map(|file| file.blocks() * 512);
    let memory_bytes = allocated_bytes(MEMORY_FILE)? + allocated_bytes(DEVICES_FILE)?;
    let image_bytes: u64 = disks.iter().map(disks::SavedDisk::image_bytes).sum();
    let size = SavedSize { memory_bytes, total_bytes: memory_bytes + allocated_bytes(DISK_FILE)? + image_bytes };
    Ok(Manifest::new(size, files::sha256(devices), stamps, disks))
}

/// A saved state that matches its files and this host. It holds the locks of its disks.
pub(crate) struct VerifiedState {
    pub setup: Setup,
    devices: Vec<u8>,
    disks: Vec<disks::OpenDisk>,
}

/// Checks a suspended machine's files, without reading its memory.
pub(crate) fn verify(dir: &Path, options: &HostOptions) -> Result<VerifiedState, SuspensionError> {
    let manifest = Manifest::read(&dir.join(MANIFEST_FILE))?;
    for (path, stamp) in &manifest.files {
        if !if_found(fs::metadata(dir.join(path)), dir)?.is_some_and(|file| stamp.matches(&file)) {
            return Err(damaged());
        }
    }
    let devices = if_found(fs::read(dir.join(DEVICES_FILE)), dir)?;
    let devices = devices.filter(|devices| files::sha256(devices) == manifest.devices_sha256).ok_or_else(damaged)?;
    let setup = Setup::read(dir)?.ok_or_else(damaged)?;
    if let Some(change) = setup.host_change(options) {
        return Err(SuspensionError::Unusable(change.to_owned()));
    }
    let disks = manifest.disks.into_iter().map(|disk| disk.open(dir)).collect::<Result<_, _>>()?;
    Ok(VerifiedState { setup, devices, disks })
}

/// Separates a missing file from errors that may pass.
fn if_found<T>(result: io::Result<T>, dir: &Path) -> Result<Option<T>, Error> {
    durable_files::ignore_not_found(result).map_err(Error::file("read the saved state in", dir))
}

fn damaged() -> SuspensionError {
    SuspensionError::Unusable("a file of the saved state is missing or damaged".to_owned())
}

/// Why a saved state was not loaded.
pub(crate) enum LoadError {
    /// QEMU has refused the state or has exited.
    Rejected(Error),
    Other(Error),
}

impl From<Error> for LoadError {
    fn from(error: Error) -> Self {
        Self::Other(error)
    }
}

impl VerifiedState {
    /// Starts a paused VMM with this state. Returns it and the network process. The guest has not run yet, so the state
    /// stays valid until [`run_guest`].
    pub(crate) fn load(
        self,
        machine_id: &str,
        dir: &Path,
        log_writers: &mut LogWriters,
        options: &HostOptions,
    ) -> Result<(Process, ProcessId), LoadError> {
        let Self { setup, devices, disks } = self;
        let links = launch::create_links(dir, &setup.required_endpoints, options)?;
        let join_path = dir.join(JOIN_FILE);
        let join_drive = files::create(&join_path, 0o600)?;
        join_drive.set_len(join_drive::SIZE as u64).map_err(Error::file("write", &join_path))?;
        let guest = setup.vm_config(dir, &dir.join(MEMORY_FILE), options);
        let load_state = || {
            let mut monitor = Monitor::connect(dir, options.monitor_timeout)?;
            disks.into_iter().try_for_each(|disk| disk.attach(&mut monitor))?;
            monitor.load_paused(Cursor::new(devices))
        };
        let start_vmm = |links| {
            let process = vmm::start(dir, guest, links, log_writers, options)?;
            if let Err(error) = load_state() {
                launch::kill(&process, options);
                let is_slow = matches!(error.kind(), io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock);
                let error = Error::file("load the saved state in", dir)(error);
                return Err(if is_slow { LoadError::Other(error) } else { LoadError::Rejected(error) });
            }
            Ok(process)
        };
        let (process, network) = launch::start_processes(machine_id, &setup.network_name, links, start_vmm, options)?;
        write_resume_message(&join_drive, &join_path).inspect_err(|_| launch::kill(&process, options))?;
        Ok((process, network))
    }
}

/// Writes the message that tells the agent of the resume. Only QEMU keeps the file.
fn write_resume_message(join_drive: &File, path: &Path) -> Result<(), Error> {
    files::remove(path)?;
    let time = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let message = ResumeMessage::new(seed::generate_entropy()?, time);
    join_drive.write_all_at(&message.encode(), 0).map_err(Error::file("write", path))
}

/// Invalidates the saved state, and lets the machine's VMM run the guest. This ends a resume, or cancels a suspension.
pub(crate) fn run_guest(dir: &Path, setup: &Setup, options: &HostOptions) -> Result<(), Error> {
    let saved_dir = dir.join(SAVED_DIR);
    if !saved_dir.exists() {
        return Ok(());
    }
    files::remove(&dir.join(MANIFEST_FILE))?;
    files::sync_dir(&saved_dir)?;
    // The saved state is gone, so an error here would lose the guest's memory.
    if let Err(error) = disks::advance_stamps(dir) {
        tracing::warn!(%error, "cannot update the modification time of a resumed machine's volumes");
    }
    let unpause = || {
        let mut monitor = Monitor::connect(dir, options.monitor_timeout)?;
        monitor.cancel_migration()?;
        monitor.unpause()?;
        if setup.has_balloon { balloon::set_guest_size(&mut monitor, setup.memory_bytes()) } else { Ok(()) }
    };
    unpause().map_err(Error::file("continue the VM in", dir))?;
    files::remove(&saved_dir)
}
