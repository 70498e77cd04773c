//! One machine: a thread with a runtime of its own, on which the simulated agent runs.
//!
//! Dropping that runtime is the machine's power failure. It also ends the tasks that hyper and iroh have spawned, so
//! no connection or timer outlives the machine.

use crate::agent::outbound::Outbound;
use crate::agent::{self, Boot};
use crate::disks::Disks;
use crate::pod::{ImageResolver, PodStart};
use crate::power::{Power, State};
use crate::volume::{OpenVolume, OpenVolumes};
use compute_api::MachineId;
use node_api::heartbeat::Schedule;
use parking_lot::Mutex;
use runtime::{Shutdown, error_chain};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use tokio::sync::{Semaphore, mpsc, watch};

/// Unoptimized futures of iroh need more than the default.
const STACK_BYTES: usize = 8 << 20;
/// All nodes connect from one address, whose unauthenticated connections the server limits.
const MAX_CONCURRENT_HANDSHAKES: usize = 16;
const MAX_UNSUPPORTED_MESSAGES: usize = 100;

/// A snapshot of a machine that has not been released.
#[derive(Clone, Debug)]
pub struct MachineInfo {
    /// The provider's name for the machine.
    pub id: MachineId,
    /// The logical cluster. A rented machine has none until the gateway has sent its configuration.
    pub cluster: Option<String>,
    /// The name of the Node. It is known when the cluster is.
    pub node_name: Option<String>,
    /// The name of the gateway's ComputeContract, if the machine is rented.
    pub contract: Option<String>,
    /// Whether the machine has not ended. A suspended machine counts as running.
    pub is_running: bool,
    /// Whether the provider has suspended the machine.
    pub is_suspended: bool,
    /// Why the machine has ended.
    pub end_reason: Option<String>,
    /// The persistent volumes that the machine has open for writing.
    pub volumes: Vec<OpenVolume>,
}

/// The state that all machines of a simulator share.
pub(crate) struct Host {
    pub(crate) handshakes: Semaphore,
    pub(crate) pod_starts: Option<mpsc::UnboundedSender<PodStart>>,
    pub(crate) image_resolver: OnceLock<ImageResolver>,
    /// The `VOLUME` paths by the name of the image.
    pub(crate) image_volumes: Mutex<BTreeMap<String, Vec<String>>>,
    pub(crate) lacks_erofs: AtomicBool,
    pub(crate) unsupported: Mutex<BTreeSet<String>>,
    log: tracing::Dispatch,
}

impl Host {
    pub(crate) fn new(pod_starts: Option<mpsc::UnboundedSender<PodStart>>) -> Arc<Self> {
        let handshakes = Semaphore::new(MAX_CONCURRENT_HANDSHAKES);
        let log = tracing::dispatcher::get_default(Clone::clone);
        Arc::new(Self {
            handshakes,
            pod_starts,
            image_resolver: OnceLock::new(),
            image_volumes: Mutex::default(),
            lacks_erofs: AtomicBool::new(false),
            unsupported: Mutex::default(),
            log,
        })
    }

    /// Starts a thread that logs to the subscriber of the simulator's creator.
    pub(crate) fn spawn_thread(&self, name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
        let log = self.log.clone();
        let builder = thread::Builder::new().name(name.to_owned()).stack_size(STACK_BYTES);
        builder.spawn(move || tracing::dispatcher::with_default(&log, work))
    }

    /// Records that a Pod needs a feature which is not simulated. Returns the error message.
    pub(crate) fn report_unsupported(&self, feature: &str) -> String {
        let message = format!("a simulated node does not support {feature}");
        tracing::error!("{message}");
        let mut messages = self.unsupported.lock();
        if messages.len() < MAX_UNSUPPORTED_MESSAGES {
            messages.insert(message.clone());
        }
        message
    }
}

/// The state that a machine's thread shares with the simulator.
pub(crate) struct Guest {
    pub(crate) host: Arc<Host>,
    pub(crate) lacks_erofs: bool,
    pub(crate) disks: Disks,
    pub(crate) power: Power,
    pub(crate) open_volumes: OpenVolumes,
    pub(crate) heartbeats: watch::Sender<Schedule>,
    pub(crate) outbound: Outbound,
    /// The logical cluster and the name of the Node.
    pub(crate) membership: OnceLock<(String, String)>,
    end_reason: OnceLock<String>,
}

impl Guest {
    pub(crate) fn new(host: Arc<Host>) -> Arc<Self> {
        Arc::new(Self {
            lacks_erofs: host.lacks_erofs.load(Ordering::Relaxed),
            host,
            disks: Disks::default(),
            outbound: Outbound::default(),
            power: Power::default(),
            open_volumes: OpenVolumes::default(),
            heartbeats: watch::Sender::default(),
            membership: OnceLock::new(),
            end_reason: OnceLock::new(),
        })
    }
}

/// Dropping a machine stops it.
pub(crate) struct Machine {
    pub(crate) guest: Arc<Guest>,
    contract: Option<String>,
    power_off: Shutdown,
    thread: Option<JoinHandle<()>>,
}

impl Machine {
    /// Boots a machine with the content of its request file.
    pub(crate) fn start(host: Arc<Host>, request: &[u8]) -> io::Result<Self> {
        let boot = Boot::parse(request)?;
        let contract = boot.contract();
        let guest = Guest::new(host);
        if let Boot::Local(config, _) = &boot {
            guest.membership.get_or_init(|| (config.cluster.clone(), config.node_name.clone()));
        }
        let power_off = Shutdown::new();
        let thread = guest.host.spawn_thread("simulated-node", {
            let guest = guest.clone();
            let power_off = power_off.clone();
            move || {
                let reason = run(boot, &guest, &power_off);
                guest.disks.detach_all();
                guest.end_reason.get_or_init(|| reason);
            }
        })?;
        Ok(Self { guest, contract, power_off, thread: Some(thread) })
    }

    /// Cuts the power, and waits until the machine has closed its sockets and disks.
    pub(crate) fn stop(&mut self) {
        self.power_off.trigger();
        if let Some(thread) = self.thread.take() {
            // `run` catches the panics of the agent.
            let _ = thread.join();
        }
        // The provider may have attached a disk while the machine was ending.
        self.guest.disks.detach_all();
    }

    pub(crate) fn end_reason(&self) -> Option<String> {
        self.guest.end_reason.get().cloned()
    }

    pub(crate) fn info(&self, id: &MachineId) -> MachineInfo {
        let (cluster, node_name) = self.guest.membership.get().cloned().unzip();
        let end_reason = self.end_reason();
        MachineInfo {
            id: id.clone(),
            cluster,
            node_name,
            contract: self.contract.clone(),
            is_running: end_reason.is_none(),
            is_suspended: end_reason.is_none() && self.guest.power.state() == State::Suspended,
            end_reason,
            volumes: self.guest.open_volumes.list(&self.guest.disks),
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Runs the agent, and returns why the machine has ended.
fn run(boot: Boot, guest: &Arc<Guest>, power_off: &Shutdown) -> String {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return format!("cannot create a runtime: {error}"),
    };
    let agent = runtime.spawn(Box::pin(agent::run(boot, guest.clone())));
    match runtime.block_on(power_off.unless_triggered(agent)) {
        None => "the simulated machine has lost its power".to_owned(),
        Some(Ok(Err(error))) => error_chain(&*error).to_string(),
        Some(Err(panic)) => panic.to_string(),
    }
}
