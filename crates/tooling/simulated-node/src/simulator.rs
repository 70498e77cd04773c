//! Runs the machines of one directory. [`server_base::simulated_nodes`] describes its files.

use crate::control;
use crate::machine::{Host, Machine, MachineInfo};
use crate::pod::{ImageResolver, PodStart};
use compute_api::MachineId;
use durable_files::{ignore_not_found, remove_if_exists};
use parking_lot::Mutex;
use runtime::Shutdown;
use server_base::simulated_nodes::protocol::Directory;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::mpsc;

/// How often the files are compared with the machines. The provider also reports its changes through the socket.
const SCAN_INTERVAL: Duration = Duration::from_millis(250);

/// The options of a [`Simulator`].
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Receives each Pod whose status Running has been stored. The number of Pods bounds the queue.
    pub pod_starts: Option<mpsc::UnboundedSender<PodStart>>,
}

/// The machines of one host. They run on threads of this process, so they outlive a server that is killed.
///
/// It needs no runtime of the caller, and logs to the caller's current subscriber. Dropping it stops all machines, which the provider then reports as lost.
pub struct Simulator {
    machines: Arc<Machines>,
    shutdown: Shutdown,
    thread: Option<JoinHandle<()>>,
}

impl Simulator {
    /// Serves the directory of `--test-simulated-nodes`, and creates it if necessary.
    pub fn start(directory: &Path) -> io::Result<Self> {
        Self::start_with(directory, Options::default())
    }

    /// Like [`start`](Self::start), with options.
    ///
    /// # Errors
    /// As for [`start`](Self::start).
    pub fn start_with(directory: &Path, options: Options) -> io::Result<Self> {
        let directory = Directory::new(directory);
        directory.create()?;
        let socket = directory.socket()?;
        remove_if_exists(socket.path())?;
        let listener = UnixListener::bind(socket.path())?;
        listener.set_nonblocking(true)?;
        let machines = Arc::new(Machines { directory, host: Host::new(options.pod_starts), by_id: Mutex::default() });
        let shutdown = Shutdown::new();
        let thread = machines.host.spawn_thread("simulator", {
            let machines = machines.clone();
            let shutdown = shutdown.clone();
            move || {
                if let Err(error) = serve(listener, &machines, &shutdown) {
                    tracing::error!(%error, "the simulator has failed");
                }
            }
        })?;
        Ok(Self { machines, shutdown, thread: Some(thread) })
    }

    /// Makes the machines call `resolver` before they start a Pod. Only the first call has an effect.
    pub fn set_image_resolver(&self, resolver: ImageResolver) {
        self.machines.host.image_resolver.get_or_init(|| resolver);
    }

    /// Makes the image with this name declare a `VOLUME`.
    pub fn declare_volume(&self, image: &str, path: &str) {
        self.machines.host.image_volumes.lock().entry(image.to_owned()).or_default().push(path.to_owned());
    }

    /// Makes the machines that boot from now on report a kernel without EROFS. Their Pods fail to pull their images.
    pub fn remove_erofs(&self) {
        self.machines.host.lacks_erofs.store(true, Ordering::Relaxed);
    }

    /// Lists the machines that have not been released, including those that have ended.
    pub fn machines(&self) -> Vec<MachineInfo> {
        self.machines.by_id.lock().iter().map(|(id, machine)| machine.info(id)).collect()
    }

    /// Starts a cloud node from its user data.
    pub fn boot_cloud_node(&self, id: &MachineId, user_data: &str) -> io::Result<()> {
        fs::write(self.machines.directory.request_file(id), user_data)?;
        fs::write(self.machines.directory.machine_file(id), "")?;
        self.machines.reconcile(id)
    }

    /// Stops and forgets a machine of [`Self::boot_cloud_node`].
    pub fn release(&self, id: &MachineId) -> io::Result<()> {
        remove_if_exists(&self.machines.directory.machine_file(id))?;
        self.machines.reconcile(id)
    }

    /// Cuts the power of a machine. Its provider then reports it as lost. Does nothing if the machine is unknown.
    ///
    /// # Errors
    /// When the machine's file cannot be written. The machine is stopped nevertheless.
    pub fn destroy(&self, id: &MachineId) -> io::Result<()> {
        self.machines.reconcile(id)?;
        if let Some(machine) = self.machines.by_id.lock().get_mut(id) {
            machine.stop();
        }
        self.machines.reconcile(id)
    }

    /// Lists the commands and Pod features that were requested but are not simulated. A test should expect none.
    pub fn unsupported(&self) -> Vec<String> {
        self.machines.host.unsupported.lock().iter().cloned().collect()
    }
}

impl std::fmt::Debug for Simulator {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_tuple("Simulator").field(&self.machines.directory).finish()
    }
}

impl Drop for Simulator {
    fn drop(&mut self) {
        self.shutdown.trigger();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
        let machines = std::mem::take(&mut *self.machines.by_id.lock());
        for (id, machine) in machines {
            drop(machine);
            // The directory may have been deleted.
            let _ = self.machines.record_end(&id, "the simulator has stopped");
        }
    }
}

fn serve(listener: UnixListener, machines: &Arc<Machines>, shutdown: &Shutdown) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let listener = tokio::net::UnixListener::from_std(listener)?;
        runtime::spawn(control::serve(listener, machines.clone()));
        while shutdown.unless_triggered(tokio::time::sleep(SCAN_INTERVAL)).await.is_some() {
            if let Err(error) = machines.scan() {
                tracing::warn!(%error, "cannot reconcile the simulated machines");
            }
        }
        Ok(())
    })
}

/// The machines and their files.
pub(crate) struct Machines {
    pub(crate) directory: Directory,
    host: Arc<Host>,
    pub(crate) by_id: Mutex<BTreeMap<MachineId, Machine>>,
}

impl Machines {
    /// Reconciles every machine that is new, has ended or has been released.
    fn scan(&self) -> io::Result<()> {
        let mut ids: BTreeSet<MachineId> = self.directory.machine_ids()?.into_iter().collect();
        for (id, machine) in self.by_id.lock().iter() {
            let is_listed = ids.remove(id);
            if !is_listed || machine.end_reason().is_some() {
                ids.insert(id.clone());
            }
        }
        // One machine's failure must not delay the others.
        let mut result = Ok(());
        for id in &ids {
            result = result.and(self.reconcile(id));
        }
        result
    }

    /// Starts or removes a machine according to its files, and records its end.
    pub(crate) fn reconcile(&self, id: &MachineId) -> io::Result<()> {
        let mut machines = self.by_id.lock();
        if !self.directory.machine_file(id).try_exists()? {
            machines.remove(id);
            return remove_if_exists(&self.directory.suspension_file(id));
        }
        if let Some(machine) = machines.get_mut(id) {
            let Some(reason) = machine.end_reason() else { return Ok(()) };
            machine.stop();
            return self.record_end(id, &reason);
        }
        let request_file = self.directory.request_file(id);
        let Some(request) = ignore_not_found(fs::read(&request_file))? else {
            return self.record_end(id, "the simulator has no such machine");
        };
        match Machine::start(self.host.clone(), &request) {
            Ok(machine) => drop(machines.insert(id.clone(), machine)),
            Err(error) => self.record_end(id, &format!("cannot start the simulated machine: {error}"))?,
        }
        remove_if_exists(&request_file)
    }

    /// Writes the reason to the machine's file, unless that has one or has been deleted.
    fn record_end(&self, id: &MachineId, reason: &str) -> io::Result<()> {
        remove_if_exists(&self.directory.suspension_file(id))?;
        let file = ignore_not_found(File::options().write(true).open(self.directory.machine_file(id)))?;
        match file {
            Some(mut file) if file.metadata()?.len() == 0 => file.write_all(reason.as_bytes()),
            _ => Ok(()),
        }
    }
}
