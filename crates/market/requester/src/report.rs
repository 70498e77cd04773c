//! Copies each node's [`Rental`] to the status of its Cluster and NodeClaim, and records its progress as Events.
//!
//! Each Event is recorded twice: for the Cluster object in its workspace, which only the operator can read with
//! kubectl, and for the Node inside the cluster.

use crate::node_contract::{NodeContract, RELEASED_AT};
use crate::rental::{self, COMPLETE, JOINED};
use api::market::Rental;
use api::{Cluster, NodeClaim};
use controller_runtime::{Client, ClientError, EventOptions, EventRecorder};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Node;
use market::{Contracts, catch_panic};
use runtime::{BackoffOptions, TaskPolicy, TaskSet};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Instant, timeout_at};

/// An auction takes several steps within milliseconds. They are reported together, so that the writes do not slow it.
const BATCH_INTERVAL: Duration = Duration::from_millis(200);
const MAX_CONFLICT_RETRIES: usize = 4;
/// A released contract is dropped after this time even if its public records remain. Deleting them needs the owner's
/// OAuth session, which may never be renewed.
const MAX_RELEASE_DURATION: SignedDuration = SignedDuration::from_hours(7 * 24);

/// Starts the task that reports every change of a contract.
pub(crate) fn spawn(contracts: Contracts, client: Client, tasks: &mut TaskSet) -> StatusWriter {
    let events = EventRecorder::start(&client, "market-requester", EventOptions::default(), tasks);
    let writer = StatusWriter { contracts: contracts.clone(), client, events };
    let (shutdown, task_writer) = (tasks.shutdown().clone(), writer.clone());
    tasks.spawn("rental status", TaskPolicy::Restart(BackoffOptions::default()), move || {
        let reporter = Reporter {
            contracts: contracts.clone(),
            writer: task_writer.clone(),
            last_seen: BTreeMap::new(),
            pending: BTreeSet::new(),
        };
        let shutdown = shutdown.clone();
        async move {
            shutdown.unless_triggered(reporter.run()).await;
            Ok(())
        }
    });
    writer
}

struct Reporter {
    contracts: Contracts,
    writer: StatusWriter,
    /// The last known state of each contract, which is still needed to report its deletion.
    last_seen: BTreeMap<String, NodeContract>,
    /// The contracts that have changed since they were last reported.
    pending: BTreeSet<String>,
}

impl Reporter {
    async fn run(mut self) {
        let mut changes = self.contracts.changes();
        self.enqueue_all();
        loop {
            if self.pending.is_empty() {
                self.handle_change(changes.recv().await);
            }
            let deadline = Instant::now() + BATCH_INTERVAL;
            while let Ok(change) = timeout_at(deadline, changes.recv()).await {
                self.handle_change(change);
            }
            for name in std::mem::take(&mut self.pending) {
                // After a panic, the contract is reported again at its next change.
                if let Some(Err(error)) = catch_panic(&name, self.report(&name)).await {
                    tracing::debug!(contract = name, %error, "cannot report a rental; retrying");
                    self.pending.insert(name);
                }
            }
        }
    }

    /// Queues the contract that has changed, or all of them if notifications were missed.
    fn handle_change(&mut self, change: Result<String, RecvError>) {
        let Ok(name) = change else { return self.enqueue_all() };
        if let Some(contract) = self.contracts.get(&name).and_then(NodeContract::new) {
            self.last_seen.insert(name.clone(), contract);
        }
        self.pending.insert(name);
    }

    fn enqueue_all(&mut self) {
        for contract in self.contracts.list().into_iter().filter_map(NodeContract::new) {
            self.last_seen.insert(contract.name().to_owned(), contract);
        }
        self.pending.extend(self.last_seen.keys().cloned());
    }

    async fn report(&mut self, name: &str) -> Result<(), runtime::BoxError> {
        let Some(contract) = self.last_seen.get(name) else { return Ok(()) };
        let is_deleted = self.contracts.get(name).is_none();
        if !self.contracts.holds(&contract.0) {
            // The contract has moved to another process, which reports it.
            self.last_seen.remove(name);
            return Ok(());
        }
        let now = Timestamp::now();
        let mut rental = rental::summarize(contract);
        if is_deleted {
            rental::finish(&mut rental, now);
        }
        self.writer.write(contract, rental).await?;
        if is_deleted {
            self.last_seen.remove(name);
        } else if contract.time(RELEASED_AT).is_some_and(|time| now.duration_since(time) > MAX_RELEASE_DURATION) {
            tracing::warn!(contract = name, "dropping a released contract whose records cannot be deleted");
            self.contracts.discard(name).await?;
        }
        Ok(())
    }
}

/// Writes rentals to the API.
#[derive(Clone)]
pub(crate) struct StatusWriter {
    contracts: Contracts,
    client: Client,
    events: EventRecorder,
}

impl StatusWriter {
    pub(crate) async fn write(&self, contract: &NodeContract, rental: Rental) -> Result<(), ClientError> {
        for _ in 0..MAX_CONFLICT_RETRIES {
            match self.try_write(contract, &rental).await {
                Err(error) if error.is_conflict() => {}
                // The account may have been deleted.
                Err(error) if error.is_not_found() => return Ok(()),
                result => return result,
            }
        }
        self.try_write(contract, &rental).await
    }

    async fn try_write(&self, contract: &NodeContract, rental: &Rental) -> Result<(), ClientError> {
        let workspace = self.client.cluster(contract.workspace());
        self.update_cluster(&workspace, contract, rental).await?;
        update_claim(&workspace, contract, rental).await
    }

    /// Adds or replaces the entry in `status.rentals`, unless another Cluster has taken the name.
    async fn update_cluster(
        &self,
        workspace: &Client,
        contract: &NodeContract,
        rental: &Rental,
    ) -> Result<(), ClientError> {
        let Some(mut cluster) = workspace.get::<Cluster>("", contract.cluster_name()).await? else { return Ok(()) };
        if cluster.status.logical_cluster.as_deref() != Some(contract.logical_cluster()) {
            return Ok(());
        }
        let old_rentals = cluster.status.rentals.clone();
        let previous = old_rentals.iter().find(|other| other.contract == rental.contract);
        // After a restart, the status may list a deleted contract as unfinished. Finish such entries whenever a new
        // rental is added.
        if previous.is_none() {
            let stale = cluster.status.rentals.iter_mut().filter(|other| self.contracts.get(&other.contract).is_none());
            stale.for_each(|other| rental::finish(other, Timestamp::now()));
        }
        rental::insert(&mut cluster.status.rentals, rental.clone());
        if cluster.status.rentals != old_rentals {
            workspace.update_status(&cluster).await?;
            self.record_events(contract, &cluster, &previous.cloned().unwrap_or_default(), rental);
        }
        Ok(())
    }

    /// Records an Event for each milestone that `rental` has reached since `previous`.
    fn record_events(&self, contract: &NodeContract, cluster: &Cluster, previous: &Rental, rental: &Rental) {
        let workspace = contract.workspace().into();
        let logical_cluster = contract.logical_cluster().into();
        let name = &rental.node;
        let mut node = Node::default();
        node.metadata.name = Some(name.clone());
        // As in the kubelet's Events, the Node's name serves as its UID.
        node.metadata.uid = Some(name.clone());
        let record = |reason: &str, message: String| {
            self.events.normal(&workspace, cluster, reason, &message);
            self.events.normal(&logical_cluster, &node, reason, message);
        };

        if let Some(winner) = &rental.winner
            && rental.winner != previous.winner
        {
            let bids: Vec<_> = rental.bids.iter().map(|bid| format!("{} ({})", bid.bidder, bid.result)).collect();
            record("BidAccepted", format!("renting node {name} from {winner}; bidders: {}", bids.join(", ")));
        }
        if rental::time_of(rental, JOINED) != rental::time_of(previous, JOINED) {
            let steps = rental.steps.iter().map(|step| format!("{} +{:.2}s", step.name, rental.seconds_until(step)));
            record("RentedNodeJoined", format!("node {name} joined: {}", steps.collect::<Vec<_>>().join(", ")));
        }
        if let Some(outcome) = rental.outcome.as_deref()
            && previous.outcome.is_none()
        {
            if outcome == COMPLETE {
                record("RentalEnded", format!("released node {name}"));
            } else {
                let message = rental.message.as_deref().unwrap_or_default();
                self.events.warning(&workspace, cluster, outcome, message);
                self.events.warning(&logical_cluster, &node, outcome, message);
            }
        }
    }
}

/// Sets the rental and the expiry in the contract's NodeClaim, unless that claim has been replaced or is being deleted.
async fn update_claim(workspace: &Client, contract: &NodeContract, rental: &Rental) -> Result<(), ClientError> {
    // Zero means that the machine does not expire.
    let expiry = Some(contract.expires_at().unwrap_or(0));
    if let Some(mut claim) = workspace.get::<NodeClaim>("", &rental.node).await?
        && claim.metadata.uid.as_deref() == Some(contract.name())
        && claim.metadata.deletion_timestamp.is_none()
        && (claim.status.rental.as_ref() != Some(rental) || claim.status.node_expiry != expiry)
    {
        claim.status.node_expiry = expiry;
        claim.status.rental = Some(rental.clone());
        workspace.update_status(&claim).await?;
    }
    Ok(())
}
