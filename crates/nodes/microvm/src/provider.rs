//! The host's [`NodeProvider`]. It tracks the machines and serializes the operations on each.
//!
//! A machine is the QEMU VM of one node. It boots, or is restored from a *template*, which is a cached snapshot of a
//! booted VM. Machines outlive this process, and the next provider takes over (*adopts*) those in the state directory.
//! A machine that has died is *lost*, and stays listed until `release` deletes it.

mod capacity;
mod firecracker;
mod kvm_retry;
mod suspend;
mod vms;
mod watch;

use crate::guest::Hardware;
use crate::launch::LaunchSpec;
use crate::machine::{self, Machine};
use crate::prepared::{BootFiles, prepare};
use crate::record::Timings;
use crate::template::{self, Template};
use crate::vm::SharedDrives;
use crate::{
    Acceleration, AccelerationChoice, Architecture, Error, Firecracker, HostOptions, Size, changed_blocks, files,
    inventory,
};
use async_trait::async_trait;
use capacity::Promise;
use compute_api::changes::{ChangeRequest, Changes};
use compute_api::{
    Accepted, DiskAccess, DiskAttacher, DiskError, MachineId, MachineState, NodeExpiry, NodeProvider, NodeRequest,
    ProvisionError, ProvisionOptions,
};
use kvm_retry::KvmRetry;
use node_api::disk::DiskAddress;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::OnceCell;
use tokio::task::AbortHandle;
use watch::watch_machine;

/// Provides microVMs on this host. Dropping it leaves them running; a new one adopts them.
#[derive(Debug)]
pub struct HostProvider {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    options: Arc<HostOptions>,
    /// The VMM of new machines, if it is not QEMU.
    firecracker: OnceLock<Firecracker>,
    slots: Mutex<BTreeMap<MachineId, Arc<MachineSlot>>>,
    boot_files: OnceCell<BootFiles>,
    /// Set if the probe has selected emulation.
    kvm_retry: OnceLock<KvmRetry>,
    /// Set after a snapshot has failed. Later machines boot normally.
    snapshots_disabled: AtomicBool,
    /// The image of plain VMs, if the host has one.
    vm_drives: Mutex<Option<Arc<SharedDrives>>>,
    lock: File,
}

/// The entry of one machine, from its request until its release.
#[derive(Debug, Default)]
struct MachineSlot {
    /// Locked during provision, suspension, resume and release. The value becomes true when the slot is removed from the map.
    removed: tokio::sync::Mutex<bool>,
    machine: OnceLock<Arc<Machine>>,
    /// Serializes a machine's disk operations, so that they occupy at most one blocking thread.
    monitor_lock: Arc<tokio::sync::Mutex<()>>,
    watcher: Mutex<Option<AbortHandle>>,
    /// Whether the machine is suspended, and so does not count toward the host's capacity.
    is_suspended: AtomicBool,
    promise: Mutex<Promise>,
}

impl Drop for MachineSlot {
    fn drop(&mut self) {
        if let Some(watcher) = self.watcher.get_mut() {
            watcher.abort();
        }
    }
}

impl MachineSlot {
    /// Stores the machine and watches it until it is lost or the slot is dropped.
    fn set_machine(&self, machine: Arc<Machine>, options: &Arc<HostOptions>) {
        self.watch(machine.clone(), options);
        // The cell is set only here, by the single operation that owns the slot.
        let _ = self.machine.set(machine);
    }

    /// Replaces the task that watches the machine. A suspended machine has none.
    fn watch(&self, machine: Arc<Machine>, options: &Arc<HostOptions>) {
        let is_suspended = machine.is_suspended();
        self.is_suspended.store(is_suspended, Ordering::Relaxed);
        let process = machine.process_id();
        let mut promise = self.promise.lock();
        *promise = promise.with_process(process);
        let watcher = (!is_suspended).then(|| runtime::spawn(watch_machine(machine, options.clone())).abort_handle());
        if let Some(previous) = std::mem::replace(&mut *self.watcher.lock(), watcher) {
            previous.abort();
        }
    }
}

impl HostProvider {
    /// Locks the state directory and adopts the machines in it.
    ///
    /// # Errors
    /// When the directory is inaccessible or locked by another process.
    pub async fn open(options: HostOptions) -> Result<Self, Error> {
        let OpenedStateDir { options, lock, machines } = run_blocking(move || open_state_dir(options)).await??;
        let options = Arc::new(options);
        let slots = machines.into_iter().map(|(id, machine)| {
            let slot = MachineSlot::default();
            slot.set_machine(Arc::new(machine), &options);
            (id, Arc::new(slot))
        });
        let slots = Mutex::new(slots.collect());
        Ok(Self {
            inner: Arc::new(Inner {
                options,
                firecracker: OnceLock::new(),
                slots,
                boot_files: OnceCell::new(),
                kvm_retry: OnceLock::new(),
                snapshots_disabled: AtomicBool::new(false),
                vm_drives: Mutex::default(),
                lock,
            }),
        })
    }

    /// Fetches the kernel, builds the initramfs, probes KVM and creates a snapshot for machines of this size. Optional:
    /// otherwise the first provision does this.
    pub async fn prepare(&self, size: Size) -> Result<(), Error> {
        let boot_files = self.inner.ensure_boot_files().await?;
        let hardware = Hardware {
            size,
            disk_mib: self.inner.options.default_disk_mib,
            cpu_features: self.inner.options.cpu_features,
        };
        self.inner.ensure_template(&boot_files, hardware).await.map(drop)
    }

    /// Starts to track a machine's writes to those of `files` that it has attached.
    ///
    /// # Errors
    /// When QEMU does not respond. A machine that is not running on this host is not an error.
    pub async fn track_writes(&self, id: &MachineId, files: Vec<PathBuf>) -> Result<(), DiskError> {
        let track = move |machine: &Machine| machine.if_running(|monitor| changed_blocks::track(monitor, &files));
        self.inner.with_monitor(id, track).await.unwrap_or(Ok(()))
    }

    /// Updates the copy of each file that [`Self::track_writes`] tracks with the blocks that have changed, as of one
    /// instant. Returns those files. The caller fsyncs a copy that it keeps.
    pub async fn copy_writes(
        &self,
        id: &MachineId,
        copies: Vec<(PathBuf, Arc<File>)>,
    ) -> Result<Vec<PathBuf>, DiskError> {
        let copy = move |machine: &Machine| machine.if_running(|monitor| changed_blocks::copy(monitor, &copies));
        self.inner.with_monitor(id, copy).await.unwrap_or(Ok(Vec::new()))
    }

    /// Answers those `requests` whose file the machine has attached for writing. Their copies share one instant, and
    /// have about `max_bytes` at most.
    ///
    /// # Errors
    /// When QEMU does not respond or the disk is full. The marks of the files are then unknown.
    pub async fn take_changes(
        &self,
        id: &MachineId,
        requests: Vec<ChangeRequest>,
        max_bytes: u64,
    ) -> Result<Vec<(PathBuf, Changes)>, DiskError> {
        let take = move |machine: &Machine| {
            machine.if_running(|monitor| changed_blocks::marks::take(monitor, machine.dir(), &requests, max_bytes))
        };
        self.inner.with_monitor(id, take).await.unwrap_or(Ok(Vec::new()))
    }

    /// Stops managing the machines and unlocks the state directory, so that another process can adopt them. Returns
    /// `false` and changes nothing while an operation is in progress. After `true`, the provider must not be used.
    pub fn try_close(&self) -> bool {
        let mut slots = self.inner.slots();
        let is_busy = |slot: &Arc<MachineSlot>| slot.monitor_lock.try_lock().is_err();
        if Arc::strong_count(&self.inner) > 1 || slots.values().any(is_busy) {
            return false;
        }
        slots.clear();
        self.inner.lock.unlock().is_ok()
    }

    /// Returns when a machine was requested, started and ready.
    pub fn timings(&self, id: &MachineId) -> Option<Timings> {
        self.inner.slot(id)?.machine.get()?.timings()
    }

    /// The file that a machine's serial console goes to.
    pub fn console(&self, id: &MachineId) -> Option<PathBuf> {
        Some(self.inner.slot(id)?.machine.get()?.console_path())
    }
}

impl Inner {
    fn slots(&self) -> MutexGuard<'_, BTreeMap<MachineId, Arc<MachineSlot>>> {
        self.slots.lock()
    }

    fn slot(&self, id: &MachineId) -> Option<Arc<MachineSlot>> {
        self.slots().get(id).cloned()
    }

    /// Runs a disk operation, or returns `None` if there is no such machine.
    async fn with_monitor<T: Send + 'static>(
        &self,
        id: &MachineId,
        operation: impl FnOnce(&Machine) -> Result<T, DiskError> + Send + 'static,
    ) -> Option<Result<T, DiskError>> {
        let slot = self.slot(id)?;
        let machine = slot.machine.get()?.clone();
        let guard = slot.monitor_lock.clone().lock_owned().await;
        let result = run_blocking(move || {
            let _guard = guard;
            operation(&machine)
        });
        Some(result.await.unwrap_or_else(|error| Err(DiskError::Failed(error.to_string()))))
    }

    async fn ensure_boot_files(&self) -> Result<BootFiles, Error> {
        let initialize = || async {
            self.check_firecracker().await?;
            let options = self.options.clone();
            let boot_files = run_blocking_cancellable(move |should_continue| {
                let boot_files = prepare(&options, should_continue)?;
                inventory::record_vmm(&options, Some(boot_files.acceleration));
                Ok(boot_files)
            });
            let boot_files = boot_files.await?;
            if self.options.acceleration == AccelerationChoice::Probe && boot_files.acceleration == Acceleration::Tcg {
                self.kvm_retry.get_or_init(|| KvmRetry::start(self.options.clone(), boot_files.kernel.clone()));
            }
            Ok::<_, Error>(boot_files)
        };
        let mut boot_files = self.boot_files.get_or_try_init(initialize).await?.clone();
        if self.kvm_retry.get().is_some_and(KvmRetry::has_succeeded) {
            boot_files.acceleration = Acceleration::Kvm;
        }
        Ok(boot_files)
    }

    /// Returns the snapshot for this hardware, or `None` if machines must boot.
    async fn ensure_template(&self, boot_files: &BootFiles, hardware: Hardware) -> Result<Option<Template>, Error> {
        if self.snapshots_disabled.load(Ordering::Relaxed) || self.firecracker.get().is_some() {
            return Ok(None);
        }
        let (options, boot_files) = (self.options.clone(), boot_files.clone());
        match run_blocking_cancellable(move |should_continue| {
            template::ensure(&options, &boot_files, hardware, should_continue)
        })
        .await
        {
            Err(Error::ShuttingDown) => Err(Error::ShuttingDown),
            // Fall back to booting, which is slower but needs less disk space.
            Err(error) => {
                self.fall_back_to_boot(&error);
                Ok(None)
            }
            Ok(template) => Ok(Some(template)),
        }
    }

    /// Logs a fallback to booting, and disables snapshots if they were the cause.
    fn fall_back_to_boot(&self, cause: &Error) {
        if let Error::Template(_) = cause {
            self.snapshots_disabled.store(true, Ordering::Relaxed);
        }
        tracing::warn!(error = %runtime::error_chain(cause), "cannot use a VM snapshot; booting instead");
    }

    async fn provision(&self, request: NodeRequest, disk_mib: u32) -> Result<Accepted, ProvisionError> {
        let size = Size { cpus: request.cpus, memory_mib: request.memory_mib };
        self.start_once(&request.id, size, self.start(&request, disk_mib, machine::now_ms())).await?;
        Ok(Accepted { expiry: Some(NodeExpiry::Unlimited) })
    }

    /// Runs `start` unless the machine exists.
    async fn start_once(
        &self,
        id: &MachineId,
        size: Size,
        start: impl Future<Output = Result<Machine, ProvisionError>>,
    ) -> Result<(), ProvisionError> {
        loop {
            let slot = self.get_or_create_slot(id, size)?;
            let mut removed = slot.removed.lock().await;
            if *removed {
                continue;
            }
            if slot.machine.get().is_none() {
                match start.await {
                    Ok(machine) => slot.set_machine(Arc::new(machine), &self.options),
                    Err(error) => {
                        *removed = true;
                        self.slots().remove(id);
                        return Err(error);
                    }
                }
            }
            return Ok(());
        }
    }

    /// Returns the machine's slot, creating it if the host has capacity.
    fn get_or_create_slot(&self, id: &MachineId, size: Size) -> Result<Arc<MachineSlot>, ProvisionError> {
        let mut slots = self.slots();
        if let Some(slot) = slots.get(id) {
            return Ok(slot.clone());
        }
        validate_request(id, size, &self.options).map_err(|error| provision_failed(&error))?;
        self.check_capacity(&slots, &[size.memory_mib]).map_err(ProvisionError::Declined)?;
        let slot = Arc::new(MachineSlot::default());
        *slot.promise.lock() = Promise::Starting { memory_mib: size.memory_mib };
        slots.insert(id.clone(), slot.clone());
        Ok(slot)
    }

    async fn start(&self, request: &NodeRequest, disk_mib: u32, requested_ms: u64) -> Result<Machine, ProvisionError> {
        let boot_files = self.ensure_boot_files().await.map_err(|error| provision_failed(&error))?;
        let size = Size { cpus: request.cpus, memory_mib: request.memory_mib };
        let hardware = Hardware { size, disk_mib, cpu_features: self.options.cpu_features };
        let template = self.ensure_template(&boot_files, hardware).await.map_err(|error| provision_failed(&error))?;
        let start = |template: Option<Template>| {
            let (request, boot_files, options) = (request.clone(), boot_files.clone(), self.options.clone());
            let firecracker = self.firecracker.get().cloned();
            run_blocking(move || {
                let spec = LaunchSpec { request, hardware, boot_files, template, requested_ms };
                Machine::start(&spec.request.id, options, |dir, log_writers, options| match firecracker {
                    Some(firecracker) => firecracker.start_node(&spec, dir, log_writers, options),
                    None => spec.run(dir, log_writers, options),
                })
            })
        };
        let mut started = start(template.clone()).await.and_then(|started| started);
        if let (Err(error @ Error::Template(_)), Some(template)) = (&started, template) {
            self.fall_back_to_boot(error);
            if let Err(error) = template.remove() {
                tracing::warn!(error = %runtime::error_chain(&error), "cannot remove an unusable VM snapshot");
            }
            started = start(None).await.and_then(|started| started);
        }
        started.map_err(|error| provision_failed(&error))
    }

    async fn release(&self, id: &MachineId) -> Result<(), Error> {
        let Some(slot) = self.slot(id) else { return Ok(()) };
        let mut removed = slot.removed.lock().await;
        if *removed {
            return Ok(());
        }
        if let Some(machine) = slot.machine.get().cloned() {
            run_blocking(move || machine.release()).await??;
        }
        *removed = true;
        self.slots().remove(id);
        Ok(())
    }
}

#[async_trait]
impl NodeProvider for HostProvider {
    async fn provision(&self, request: &NodeRequest, options: &ProvisionOptions) -> Result<Accepted, ProvisionError> {
        options.select_architecture(&self.architectures())?;
        let disk_mib = options.disk_mib.unwrap_or(self.inner.options.default_disk_mib);
        let (inner, request) = (self.inner.clone(), request.clone());
        // Use a separate task, so that cancellation cannot leave a partly created machine.
        let task = runtime::spawn(async move { inner.provision(request, disk_mib).await });
        task.await.map_err(|_| provision_failed(&Error::ShuttingDown))?
    }

    fn architectures(&self) -> Vec<Architecture> {
        vec![self.inner.options.architecture()]
    }

    async fn observe(&self, id: &MachineId) -> MachineState {
        let Some(slot) = self.inner.slot(id) else {
            return MachineState::Lost { reason: "this host has no such machine".to_owned() };
        };
        let Some(machine) = slot.machine.get().cloned() else { return MachineState::Starting };
        match run_blocking(move || machine.poll()).await {
            Ok(state) => state,
            Err(error) => MachineState::Unknown { reason: error.to_string() },
        }
    }

    async fn joined(&self, id: &MachineId) {
        let machine = self.inner.slot(id).and_then(|slot| slot.machine.get().cloned());
        let Some(machine) = machine else { return };
        if let Err(error) = run_blocking(move || machine.remove_join_secret()).await.and_then(|removed| removed) {
            tracing::warn!(%id, error = %runtime::error_chain(&error), "cannot remove a used join secret");
        }
    }

    async fn release(&self, id: &MachineId) -> Result<(), String> {
        let (inner, id) = (self.inner.clone(), id.clone());
        let task = runtime::spawn(async move { inner.release(&id).await });
        let released = task.await.unwrap_or(Err(Error::ShuttingDown));
        released.map_err(|error| runtime::error_chain(&error))
    }

    async fn list(&self) -> Result<Vec<MachineId>, String> {
        let dir = self.inner.options.machines_dir();
        let on_disk = run_blocking(move || machine_ids(&dir)).await.and_then(|ids| ids);
        let mut ids = on_disk.map_err(|error| runtime::error_chain(&error))?;
        ids.extend(self.inner.slots().keys().cloned());
        Ok(ids.into_iter().collect())
    }

    fn is_rented(&self, _: &MachineId) -> bool {
        false
    }

    async fn cloud_offerings(&self) -> Option<Vec<compute_api::pricing::Offering>> {
        None
    }

    fn bill(&self, _: &MachineId) -> Option<compute_api::pricing::Bill> {
        None
    }
}

#[async_trait]
impl DiskAttacher for HostProvider {
    async fn attach(&self, id: &MachineId, file: &Path, access: DiskAccess) -> Result<DiskAddress, DiskError> {
        let file = file.to_owned();
        let attached = self.inner.with_monitor(id, move |machine| machine.attach(&file, access)).await;
        attached.unwrap_or_else(|| Err(DiskError::Failed(format!("this host has no machine {id}"))))
    }

    async fn detach(&self, id: &MachineId, file: &Path) -> Result<(), DiskError> {
        let file = file.to_owned();
        self.inner.with_monitor(id, move |machine| machine.detach(&file)).await.unwrap_or(Ok(()))
    }
}

/// A locked state directory and its machines.
struct OpenedStateDir {
    options: HostOptions,
    lock: File,
    machines: Vec<(MachineId, Machine)>,
}

fn open_state_dir(mut options: HostOptions) -> Result<OpenedStateDir, Error> {
    files::create_dir(&options.state_dir)?;
    // Process names are derived from this path, so it must be canonical.
    options.state_dir = fs::canonicalize(&options.state_dir).map_err(Error::file("resolve", &options.state_dir))?;
    for path in [&mut options.cache_dir, &mut options.agent_binary].into_iter().chain(&mut options.image_archives) {
        // QEMU has a different working directory.
        *path = std::path::absolute(&*path).map_err(Error::file("resolve", path))?;
    }
    // A provider that was just dropped may still be finishing an operation.
    let Some(lock) = files::lock(&options.state_dir.join("host.lock"), options.open_timeout, &|| true)? else {
        return Err(Error::InUse(options.state_dir));
    };
    let dir = options.machines_dir();
    files::create_dir(&dir)?;
    files::create_dir(&options.networks_dir())?;
    inventory::record_vmm(&options, None);
    let shared_options = Arc::new(options.clone());
    let adopt = |id: MachineId| {
        let machine = Machine::adopt(&id, shared_options.clone());
        (id, machine)
    };
    let machines = machine_ids(&dir)?.into_iter().map(adopt).collect();
    Ok(OpenedStateDir { options, lock, machines })
}

fn machine_ids(dir: &Path) -> Result<BTreeSet<MachineId>, Error> {
    let mut ids = BTreeSet::new();
    for entry in fs::read_dir(dir).map_err(Error::file("read", dir))? {
        let entry = entry.map_err(Error::file("read", dir))?;
        // Ignore entries that this provider cannot have created.
        if let Some(name) = entry.file_name().to_str().filter(|name| machine::is_valid_id(name)) {
            ids.insert(MachineId(name.to_owned()));
        }
    }
    Ok(ids)
}

fn validate_request(id: &MachineId, size: Size, options: &HostOptions) -> Result<(), Error> {
    let cause = if !machine::is_valid_id(&id.0) {
        format!("{:?} is not a valid machine ID", id.0)
    } else if size.cpus == 0 || size.cpus > options.max_cpus {
        format!("{} CPUs requested; must be between 1 and {}", size.cpus, options.max_cpus)
    } else if size.memory_mib < options.min_memory_mib {
        format!("{} MiB of memory requested; the minimum is {}", size.memory_mib, options.min_memory_mib)
    } else {
        return Ok(());
    };
    Err(Error::Request(cause))
}

fn provision_failed(error: &Error) -> ProvisionError {
    ProvisionError::Failed(runtime::error_chain(error))
}

/// Runs blocking work, and passes it a callback that returns false after this future is dropped.
async fn run_blocking_cancellable<T: Send + 'static>(
    work: impl FnOnce(&dyn Fn() -> bool) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    // Dropping the future drops the only strong reference.
    let guard = Arc::new(());
    let weak_guard = Arc::downgrade(&guard);
    let result = run_blocking(move || work(&|| weak_guard.strong_count() > 0)).await?;
    drop(guard);
    result
}

async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
    runtime::spawn_blocking(work).await.map_err(|_| Error::ShuttingDown)
}
