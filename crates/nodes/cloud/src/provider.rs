//! The `NodeProvider` for cloud VMs.

mod create;

use crate::deletions::Deletions;
use crate::ledger::{self, LedgerStore, Machine};
use crate::plan::Sighting;
use crate::{Cloud, Environment, Error, ErrorKind, LedgerError, Options, Quota, VmState};
use async_trait::async_trait;
use compute_api::pricing::{Bill, Offering};
use compute_api::{
    Accepted, Architecture, MachineId, MachineState, NodeExpiry, NodeProvider, NodeRequest, ProvisionError,
    ProvisionOptions,
};
use controller_runtime::Informers;
use jiff::Timestamp;
use parking_lot::Mutex;
use remote_nodes::{Deadline, Heartbeats};
use runtime::{BoxError, KeyedMutex, error_chain};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use store::Store;
use store::keys::KeyKind;
use vault::{Expected, Vault};

/// The maximum age of the offerings that the scaler uses.
const MAX_PLANNING_AGE: Duration = Duration::from_secs(3600);

/// The result of a call, and its time.
pub(crate) struct Timed<T> {
    pub(crate) result: Result<T, Error>,
    pub(crate) time: Instant,
}

/// The last answers of the cloud about its types.
#[derive(Default)]
struct Catalog {
    /// The last successful answer.
    offerings: Option<Vec<Offering>>,
    last_call: Option<Timed<()>>,
}

/// Runs nodes on cloud VMs. The caller must also run [`supervise`](Self::supervise).
pub struct CloudNodes {
    pub(crate) cloud: Arc<dyn Cloud>,
    pub(crate) ledger: LedgerStore,
    pub(crate) vault: Arc<dyn Vault>,
    pub(crate) environment: Arc<dyn Environment>,
    pub(crate) options: Options,
    pub(crate) heartbeats: Heartbeats,
    pub(crate) sightings: Mutex<BTreeMap<String, Sighting>>,
    pub(crate) last_list: Mutex<Option<Timed<()>>>,
    pub(crate) last_quota: Mutex<Option<Timed<Option<Quota>>>>,
    pub(crate) deletions: Mutex<Deletions>,
    /// The VMs that were unused in each list since the start. `None` before the first list.
    pub(crate) leftover_vms: Mutex<Option<BTreeSet<String>>>,
    catalog: tokio::sync::Mutex<Catalog>,
    machine_locks: KeyedMutex<String>,
}

/// The path of a node's join credential in the vault.
pub(crate) fn secrets_path(id: &str) -> String {
    format!("{}join/{id}", KeyKind::CloudSecret.vault_path())
}

impl CloudNodes {
    /// Loads the ledger that [`prepare`](crate::prepare) has created. The caller starts the informers afterwards.
    pub async fn open(
        cloud: Arc<dyn Cloud>,
        store: Arc<dyn Store>,
        vault: Arc<dyn Vault>,
        informers: &Informers,
        environment: Arc<dyn Environment>,
        options: Options,
    ) -> Result<Self, LedgerError> {
        Ok(Self {
            cloud,
            ledger: LedgerStore::open(store).await?,
            vault,
            environment,
            options,
            heartbeats: Heartbeats::new(informers),
            sightings: Mutex::default(),
            last_list: Mutex::default(),
            last_quota: Mutex::default(),
            deletions: Mutex::default(),
            leftover_vms: Mutex::default(),
            catalog: tokio::sync::Mutex::default(),
            machine_locks: KeyedMutex::default(),
        })
    }

    /// Reads the records that other replicas have written. It must precede the reconciles of a new shard.
    pub async fn reload(&self) -> Result<(), LedgerError> {
        self.ledger.load().await.map(drop)
    }

    /// Returns the logical cluster of a machine, unless it is lost or released.
    pub fn active_cluster_of(&self, id: &MachineId) -> Option<String> {
        self.machine(id).filter(Machine::is_active).map(|machine| machine.cluster)
    }

    fn machine(&self, id: &MachineId) -> Option<Machine> {
        self.ledger.cached().machines.get(&id.0).cloned()
    }

    /// Returns the types that nodes may have, the cheapest first. After a failure, an earlier answer is still used.
    pub(crate) async fn offerings(&self, max_age: Duration) -> Result<Vec<Offering>, Error> {
        let mut catalog = self.catalog.lock().await;
        let is_current = |call: &Timed<()>| {
            let lifetime = if call.result.is_ok() { max_age } else { self.options.poll_interval * 2 };
            call.time.elapsed() < lifetime
        };
        if !catalog.last_call.as_ref().is_some_and(is_current) {
            let result = match self.fetch_offerings().await {
                Ok(offerings) => {
                    catalog.offerings = Some(offerings);
                    Ok(())
                }
                Err(error) => Err(error),
            };
            catalog.last_call = Some(Timed { result, time: Instant::now() });
        }
        match (&catalog.offerings, &catalog.last_call) {
            (None, Some(Timed { result: Err(error), .. })) => Err(error.clone()),
            (offerings, _) => Ok(offerings.clone().unwrap_or_default()),
        }
    }

    async fn fetch_offerings(&self) -> Result<Vec<Offering>, Error> {
        let mut offerings = self.cloud.offerings().await?;
        if offerings.is_empty() {
            return Err(Error::new(
                ErrorKind::Rejected,
                "it sells no machine type in this region (CLI: check --cloud-region)",
            ));
        }
        offerings.sort_by_key(|offering| (offering.price.micros_per_hour, offering.size));
        let sold_names = Vec::from_iter(offerings.iter().map(|offering| offering.name.as_str())).join(", ");
        let architectures = self.architectures();
        let allowed = &self.options.types;
        offerings.retain(|offering| allowed.is_empty() || allowed.contains(&offering.name));
        offerings.retain(|offering| architectures.contains(&offering.architecture));
        if offerings.is_empty() {
            let message = format!(
                "no allowed machine type (CLI: --cloud-type) is sold here with an agent's architecture. The \
                 region has {sold_names}"
            );
            return Err(Error::new(ErrorKind::Rejected, message));
        }
        Ok(offerings)
    }

    /// Whether the last list has got no answer. If this host has lost its network, the silence of its nodes means nothing.
    /// Its own link relay does not show that.
    fn is_cut_off(&self) -> bool {
        match &*self.last_list.lock() {
            Some(Timed { result: Err(error), .. }) => matches!(error.kind, ErrorKind::Unreachable | ErrorKind::Unknown),
            _ => false,
        }
    }

    /// Returns why the machine must be given up.
    fn find_loss(&self, id: &MachineId, machine: &Machine) -> Option<String> {
        let sighting = self.sightings.lock().get(&id.0).copied();
        let deadline = if machine.has_joined {
            Deadline::Heartbeat { grace_period: self.options.grace_period }
        } else {
            let started_at = Timestamp::from_second(machine.bill.since).ok();
            Deadline::Join { started_at, timeout: self.options.join_timeout }
        };
        let is_reachable = self.environment.is_reachable() && !self.is_cut_off();
        let overdue = self.heartbeats.check(&machine.cluster, &machine.node, deadline, is_reachable);
        let listed_loss = sighting.and_then(|sighting| sighting.loss(machine, self.options.settle_time()));
        let problem = listed_loss.map(str::to_owned).or(overdue)?;
        let mut reason = format!("the cloud VM of type {} {problem}", machine.bill.machine_type);
        if machine.vm.is_none()
            && let Some(refusal) = &self.ledger.cached().refusal
        {
            let failure = create::describe(&refusal.error, machine.is_check);
            reason.push_str(&format!("; the last request for a VM failed: {failure}"));
        }
        Some(reason)
    }

    async fn record_loss(&self, id: &MachineId, machine: &Machine, reason: &str) -> Result<(), LedgerError> {
        let now = ledger::now();
        let sighting = self.sightings.lock().get(&id.0).copied();
        let has_enrolled = machine.link_key.is_some() || machine.has_joined;
        let is_absent = !has_enrolled && sighting.is_some_and(|sighting| sighting.state.is_none());
        let record = |ledger: &mut ledger::Ledger| {
            if is_absent {
                ledger.record_absence(&id.0, reason, now, self.settle_seconds());
            } else {
                ledger.record_loss(&id.0, reason, now);
            }
        };
        self.ledger.update(record).await
    }

    pub(crate) fn settle_seconds(&self) -> i64 {
        self.options.settle_time().as_secs().cast_signed()
    }

    pub(crate) fn needs_deletion_request(&self, vm: &str) -> bool {
        self.deletions.lock().needs_request(vm, self.options.settle_time(), Instant::now())
    }

    pub(crate) async fn delete_vm(&self, vm: &str) -> Result<(), Error> {
        let result = self.cloud.delete(vm).await;
        self.deletions.lock().record_response(vm, result.clone(), Instant::now());
        result
    }

    /// Succeeds once a list lacks the VM. Until then, the VM keeps its record and counts toward the caps.
    async fn delete_and_confirm(&self, vm: &str) -> Result<(), BoxError> {
        // Between two requests, the supervisor's lists can confirm the deletion.
        if self.needs_deletion_request(vm) {
            self.delete_vm(vm).await?;
            self.list_vms().await?;
        }
        if !self.deletions.lock().is_confirmed(vm) {
            return Err("the cloud has accepted the VM's deletion, but its lists have not confirmed it yet".into());
        }
        Ok(())
    }

    /// Deletes the VM, and then its record. A full disk must not keep a VM billed, so no failed write prevents the first.
    pub(crate) async fn destroy(&self, id: &MachineId) -> Result<(), BoxError> {
        let _lock = self.machine_locks.lock(id.0.clone()).await;
        let Some(machine) = self.ledger.load().await?.machines.get(&id.0).cloned() else { return Ok(()) };
        self.environment.check_not_replaced().await?;
        let revoked = self.environment.revoke_disks(id).await;
        let now = ledger::now();
        // After a long stop of the server, or a restore, only a list shows whether the VM has been billed since.
        let mut listed = Vec::new();
        if machine.billed_until(now) < now {
            listed = self.list_vms().await.unwrap_or_default();
        }
        let mark = |ledger: &mut ledger::Ledger| {
            ledger.adopt(&listed, now);
            ledger.record_release(&id.0, now, self.settle_seconds());
        };
        let marked = self.ledger.update(mark).await;
        match &machine.vm {
            Some(vm) => self.delete_and_confirm(vm).await?,
            None => {
                let sighting = self.sightings.lock().get(&id.0).copied();
                if !sighting.is_some_and(|sighting| sighting.is_absent(self.options.settle_time())) {
                    return Err("the cloud has not shown yet whether it has created the VM".into());
                }
            }
        }
        revoked?;
        marked?;
        self.vault.delete(&secrets_path(&id.0), Expected::Any).await?;
        let remove = |ledger: &mut ledger::Ledger| {
            let is_unchanged = ledger.machines.get(&id.0).is_none_or(|current| current.vm == machine.vm);
            if is_unchanged {
                ledger.remove(&id.0, ledger::now());
            }
            is_unchanged
        };
        if !self.ledger.update(remove).await? {
            return Err("the VM has just appeared".into());
        }
        self.heartbeats.remove(&machine.cluster, &machine.node);
        tracing::info!(node = machine.node, vm = machine.vm, "deleted a cloud VM");
        Ok(())
    }
}

#[async_trait]
impl NodeProvider for CloudNodes {
    async fn provision(&self, request: &NodeRequest, options: &ProvisionOptions) -> Result<Accepted, ProvisionError> {
        let _lock = self.machine_locks.lock(request.id.0.clone()).await;
        let ledger = self.ledger.load().await.map_err(create::failed)?;
        if !ledger.machines.contains_key(&request.id.0) {
            options.check_server_load()?;
            Box::pin(self.create(request, options)).await?;
        }
        Ok(Accepted { expiry: Some(NodeExpiry::Unlimited) })
    }

    fn architectures(&self) -> Vec<Architecture> {
        self.options.agents.iter().map(|agent| agent.architecture).collect()
    }

    async fn observe(&self, id: &MachineId) -> MachineState {
        let Some(machine) = self.machine(id).filter(|machine| !machine.is_released) else {
            return MachineState::Lost { reason: "the machine has no cloud VM".to_owned() };
        };
        if let Some(reason) = machine.loss {
            return MachineState::Lost { reason };
        }
        // The join is reported only once, and that write can fail.
        if !machine.has_joined && self.heartbeats.is_ready(&machine.cluster, &machine.node) {
            self.joined(id).await;
            return MachineState::Running;
        }
        if let Some(reason) = self.find_loss(id, &machine) {
            return match self.record_loss(id, &machine, &reason).await {
                Ok(()) => MachineState::Lost { reason },
                Err(error) => MachineState::Unknown { reason: error.to_string() },
            };
        }
        let listed_state = self.sightings.lock().get(&id.0).and_then(|sighting| sighting.state);
        let has_started = machine.has_joined || machine.link_key.is_some() || listed_state == Some(VmState::Running);
        if has_started { MachineState::Running } else { MachineState::Starting }
    }

    fn is_rented(&self, id: &MachineId) -> bool {
        self.ledger.cached().machines.contains_key(&id.0)
    }

    async fn cloud_offerings(&self) -> Option<Vec<Offering>> {
        let mut offerings = self.offerings(MAX_PLANNING_AGE).await.ok()?;
        // The scaler takes the first type that fits, and the size of a sold-out one would exclude smaller types on sale.
        offerings.sort_by_key(|offering| !offering.is_available);
        Some(offerings)
    }

    fn bill(&self, id: &MachineId) -> Option<Bill> {
        self.machine(id).map(|machine| machine.bill)
    }

    async fn joined(&self, id: &MachineId) {
        if let Err(error) = self.ledger.update(|ledger| ledger.record_join(&id.0)).await {
            tracing::warn!(%id, %error, "cannot record that a cloud node has joined");
        }
        // The release deletes the credential in any case.
        if let Err(error) = self.vault.delete(&secrets_path(&id.0), Expected::Any).await {
            tracing::warn!(%id, %error, "cannot delete the join credential of a cloud node");
        }
    }

    async fn release(&self, id: &MachineId) -> Result<(), String> {
        self.destroy(id).await.map_err(|error| error_chain(&*error))
    }

    async fn list(&self) -> Result<Vec<MachineId>, String> {
        let ledger = self.ledger.load().await.map_err(|error| error.to_string())?;
        Ok(ledger.machines.keys().cloned().map(MachineId).collect())
    }
}
