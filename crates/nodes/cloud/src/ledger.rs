//! The stored state of the provider. It is one key, so that a conditional write enforces the caps on all replicas.
//!
//! Times are Unix times in seconds.

use crate::{Cloud, Driver, Error, Vm, costs};
use compute_api::MachineId;
use compute_api::pricing::Bill;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use store::keys::KeyKind;
use store::{Commit, Condition, Op, Revision, Store, Txn};

const KEY: &str = KeyKind::CloudLedger.prefix();
const VERSION: u32 = 1;
const MAX_ATTEMPTS: usize = 50;
/// The time between two writes of [`Machine::seen_at`].
pub(crate) const SIGHTING_SECONDS: i64 = 3600;

/// The ledger cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum LedgerError {
    /// The store has failed.
    #[error("cannot access the records of the cloud VMs: {0}")]
    Store(#[from] store::Error),
    /// A record is missing, damaged or of a later release, or belongs to another cloud.
    #[error("{0}")]
    Invalid(String),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Ledger {
    version: u32,
    /// Each VM has this as a label.
    pub(crate) server_id: String,
    driver: String,
    /// The VMs that exist or may exist, by the UID of their claim.
    pub(crate) machines: BTreeMap<String, Machine>,
    /// The deleted VMs that are still being paid for.
    pub(crate) paid: Vec<PaidTime>,
    /// The time until which each sold-out type is avoided.
    pub(crate) sold_out: BTreeMap<String, i64>,
    /// The error of the last request for a VM, unless it has succeeded.
    pub(crate) refusal: Option<Refusal>,
    /// The consecutive times that the cloud has not created a VM that it had accepted, as in an outage.
    pub(crate) absences: Failures,
    /// The consecutive VMs that have not enrolled in time. No tenant can cause that.
    pub(crate) failed_boots: Failures,
    /// The other consecutive VMs that have not joined, by logical cluster. A tenant can cause that.
    pub(crate) failed_joins: BTreeMap<String, Failures>,
    /// The time of a request from the last node to the server.
    pub(crate) round_trip_micros: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Machine {
    /// The logical cluster.
    pub(crate) cluster: String,
    /// The name of the Cluster object.
    pub(crate) cluster_name: String,
    pub(crate) node: String,
    pub(crate) bill: Bill,
    /// The cloud's ID. `None` until a reply or a list has shown it.
    pub(crate) vm: Option<String>,
    /// The time at which the cloud last listed the VM. The supervisor updates it once an hour.
    pub(crate) seen_at: i64,
    /// The SHA-256 digest of the enrolment secret, until the node has joined.
    pub(crate) secret_digest: Option<String>,
    /// The link key that has first presented the secret.
    pub(crate) link_key: Option<String>,
    /// The SHA-256 digest of the token with which the VM reports a failure.
    #[serde(default)]
    pub(crate) report_digest: Option<String>,
    pub(crate) is_check: bool,
    pub(crate) has_joined: bool,
    /// The reason for which the provider has reported the machine as lost.
    pub(crate) loss: Option<String>,
    pub(crate) is_released: bool,
}

impl Machine {
    /// Whether the cluster still uses the node, or is waiting for it.
    pub(crate) fn is_active(&self) -> bool {
        !self.is_released && self.loss.is_none()
    }

    /// The time up to which the VM's cost is counted. A record from a backup can be much older than the VM's deletion.
    pub(crate) fn billed_until(&self, now: i64) -> i64 {
        now.min(self.seen_at + 2 * SIGHTING_SECONDS)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PaidTime {
    /// `None` for the operator's clusters.
    pub(crate) account: Option<String>,
    pub(crate) micros_per_hour: u64,
    pub(crate) until: i64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Refusal {
    pub(crate) error: Error,
    pub(crate) time: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Failures {
    pub(crate) count: u32,
    pub(crate) last_time: i64,
    pub(crate) last_reason: String,
}

pub(crate) fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}

async fn read(store: &dyn Store) -> Result<Option<(Revision, Ledger)>, LedgerError> {
    read_at(store, None).await
}

pub(crate) async fn read_at(
    store: &dyn Store,
    at: Option<Revision>,
) -> Result<Option<(Revision, Ledger)>, LedgerError> {
    #[derive(Deserialize)]
    struct Header {
        version: u32,
    }
    let Some(entry) = store.get(KEY.as_bytes(), at).await? else { return Ok(None) };
    let damaged = |error| LedgerError::Invalid(format!("the store key {KEY} is damaged ({error}); restore a backup"));
    let Header { version } = serde_json::from_slice(&entry.value).map_err(damaged)?;
    if version != VERSION {
        let message =
            format!("the records of the cloud VMs have the format {version}; run the release that wrote them");
        return Err(LedgerError::Invalid(message));
    }
    Ok(Some((entry.modified, serde_json::from_slice(&entry.value).map_err(damaged)?)))
}

fn replacement(ledger: &Ledger, condition: Condition) -> Txn {
    let value = serde_json::to_vec(ledger).expect("all keys are strings");
    Txn { conditions: vec![(KEY.into(), condition)], ops: vec![Op::Put { key: KEY.into(), value: value.into() }] }
}

fn too_many_conflicts() -> LedgerError {
    store::Error::Failed("other replicas keep changing them".to_owned()).into()
}

/// Creates the ledger at the first start. Returns the server's ID.
///
/// # Errors
/// If the store fails, or VMs of another driver exist. The new driver could not delete them.
pub async fn prepare(store: &dyn Store, driver: Driver) -> Result<String, LedgerError> {
    for _ in 0..MAX_ATTEMPTS {
        let (condition, server_id) = match read(store).await? {
            None => (Condition::Absent, format!("{:016x}", rand::random::<u64>())),
            Some((_, ledger)) if ledger.driver == driver.as_str() => return Ok(ledger.server_id),
            Some((revision, ledger)) if ledger.machines.is_empty() => {
                (Condition::ModifiedAt(revision), ledger.server_id)
            }
            Some((_, Ledger { driver, machines, .. })) => {
                return Err(LedgerError::Invalid(format!(
                    "this server has {} VM(s) at {driver}; start it with --cloud {driver}, and stop their clusters first",
                    machines.len()
                )));
            }
        };
        let ledger = Ledger { version: VERSION, server_id, driver: driver.as_str().to_owned(), ..Ledger::default() };
        if let Commit::Done { .. } = store.commit(replacement(&ledger, condition)).await? {
            return Ok(ledger.server_id);
        }
    }
    Err(too_many_conflicts())
}

/// The VMs of a server that runs without its cloud.
#[derive(Clone, Debug)]
pub struct Stranded {
    /// The driver that has created them.
    pub driver: String,
    /// Their number.
    pub count: usize,
}

/// Whether the ledger has a record of this machine.
pub async fn has_record(store: &dyn Store, id: &MachineId) -> Result<bool, LedgerError> {
    let Some((_, ledger)) = read(store).await? else { return Ok(false) };
    Ok(ledger.machines.contains_key(&id.0))
}

/// Returns the VMs in the ledger, if there are any.
pub async fn stranded(store: &dyn Store) -> Result<Option<Stranded>, LedgerError> {
    let ledger = read(store).await?.map(|(_, ledger)| ledger).filter(|ledger| !ledger.machines.is_empty());
    Ok(ledger.map(|ledger| Stranded { driver: ledger.driver, count: ledger.machines.len() }))
}

/// Checks that a new token is for the project that has this server's VMs. Otherwise each deletion would succeed with "not
/// found", and the VMs would stay. An `earlier` token that no longer works shows nothing.
///
/// # Errors
/// If only `earlier` lists the VMs, or the ledger cannot be read.
pub async fn check_token_change(store: &dyn Store, earlier: &dyn Cloud, new: &dyn Cloud) -> Result<(), LedgerError> {
    let Some((_, ledger)) = read(store).await?.filter(|(_, ledger)| !ledger.machines.is_empty()) else { return Ok(()) };
    let count_own = |vms: Vec<Vm>| vms.iter().filter(|vm| vm.server == ledger.server_id).count();
    let earlier_count = earlier.list().await.map_or(0, count_own);
    if earlier_count == 0 {
        return Ok(());
    }
    let problem = match new.list().await.map(count_own) {
        Ok(0) => "lists none of them, so it is for another project".to_owned(),
        Ok(_) => return Ok(()),
        Err(error) => format!("cannot list them ({error})"),
    };
    Err(LedgerError::Invalid(format!(
        "this server has {earlier_count} cloud VM(s), and the new token {problem}. Start without --cloud-token-file, and \
         stop their clusters first"
    )))
}

/// The VMs that a cloud lists.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Inventory {
    /// The ID of the server that has made the list, if one has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server_id: Option<String>,
    /// The VMs of all servers.
    pub vms: Vec<ListedVm>,
}

/// A VM, and what the server knows of it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListedVm {
    /// The cloud's description.
    #[serde(flatten)]
    pub vm: Vm,
    /// The name of its Node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Its type's price, and its start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bill: Option<Bill>,
}

/// Lists the VMs. With a server's `store`, also describes those that it has a record of.
pub async fn inventory(cloud: &dyn Cloud, store: Option<&dyn Store>) -> Result<Inventory, runtime::BoxError> {
    let vms = cloud.list().await?;
    let ledger = match store {
        Some(store) => read(store).await?.map(|(_, ledger)| ledger),
        None => None,
    };
    let describe = |vm: Vm| {
        let machine = ledger.as_ref().and_then(|ledger| ledger.machines.get(&vm.machine));
        ListedVm {
            node: machine.map(|machine| machine.node.clone()),
            bill: machine.map(|machine| machine.bill.clone()),
            vm,
        }
    };
    let vms = vms.into_iter().map(describe).collect();
    Ok(Inventory { server_id: ledger.map(|ledger| ledger.server_id), vms })
}

/// Reads and writes the ledger, and keeps its latest known version in memory.
pub(crate) struct LedgerStore {
    store: Arc<dyn Store>,
    cached: Mutex<(Revision, Arc<Ledger>)>,
    write_lock: tokio::sync::Mutex<()>,
}

impl LedgerStore {
    pub(crate) async fn open(store: Arc<dyn Store>) -> Result<Self, LedgerError> {
        let ledgers = Self { store, cached: Mutex::default(), write_lock: tokio::sync::Mutex::default() };
        ledgers.load().await?;
        Ok(ledgers)
    }

    /// It has this replica's writes, and can lack those of the others.
    pub(crate) fn cached(&self) -> Arc<Ledger> {
        self.cached.lock().1.clone()
    }

    pub(crate) async fn load(&self) -> Result<Arc<Ledger>, LedgerError> {
        Ok(self.load_with_revision().await?.1)
    }

    async fn load_with_revision(&self) -> Result<(Revision, Arc<Ledger>), LedgerError> {
        // An empty ledger would make the sweep delete all VMs.
        let missing = || LedgerError::Invalid(format!("the store key {KEY} is missing; restart the server"));
        let (revision, ledger) = read(&*self.store).await?.ok_or_else(missing)?;
        let ledger = Arc::new(ledger);
        self.remember(revision, ledger.clone());
        Ok((revision, ledger))
    }

    fn remember(&self, revision: Revision, ledger: Arc<Ledger>) {
        let mut cached = self.cached.lock();
        if revision > cached.0 {
            *cached = (revision, ledger);
        }
    }

    /// Applies `change` to the stored ledger, and repeats that after a conflict. The cost of each VM whose record it
    /// removes is added to the monthly costs in the same transaction.
    pub(crate) async fn update<T>(&self, mut change: impl FnMut(&mut Ledger) -> T + Send) -> Result<T, LedgerError> {
        let _lock = self.write_lock.lock().await;
        for _ in 0..MAX_ATTEMPTS {
            let (revision, before) = self.load_with_revision().await?;
            let mut after = Ledger::clone(&before);
            let result = change(&mut after);
            if after == *before {
                return Ok(result);
            }
            let mut txn = replacement(&after, Condition::ModifiedAt(revision));
            let mut removed = before.machines.iter().filter(|(id, _)| !after.machines.contains_key(*id));
            if let Some((_, machine)) = removed.next() {
                assert!(removed.next().is_none(), "a change removes at most one record");
                txn.ops.extend(costs::record(&*self.store, machine, now()).await?);
            }
            if let Commit::Done { revision } = self.store.commit(txn).await? {
                self.remember(revision, Arc::new(after));
                return Ok(result);
            }
        }
        Err(too_many_conflicts())
    }
}
