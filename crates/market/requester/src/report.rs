//! Copies the progress of market contracts (VM rentals) to the status of their Cluster and NodeClaim, and to Events.
//!
//! Each Event is recorded twice: for the Cluster object, which only the server's operator can read with kubectl, and
//! for the Node inside the cluster.
//!
//! A NodeClaim is the request for one node's VM. It is stored with the Cluster in the owner's partition of the API
//! server (`workspace`). The cluster's own objects are in another partition (`logical_cluster`).

use crate::machine::{CLUSTER, LOGICAL_CLUSTER, Machine, RELEASED_AT};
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
            machines: BTreeMap::new(),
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
    machines: BTreeMap<String, Machine>,
    /// The contracts that have changed since they were last reported.
    pending: BTreeSet<String>,
}

impl Reporter {
    async fn run(mut self) {
        let mut changes = self.contracts.changes();
        self.enqueue(None);
        loop {
            if self.pending.is_empty() {
                self.enqueue(changes.recv().await.ok());
            }
            let deadline = Instant::now() + BATCH_INTERVAL;
            while let Ok(change) = timeout_at(deadline, changes.recv()).await {
                self.enqueue(change.ok());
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

    /// Queues one contract, or all of them if notifications were missed.
    fn enqueue(&mut self, name: Option<String>) {
        let Some(name) = name else {
            self.machines.extend(
                self.contracts
                    .list()
                    .into_iter()
                    .filter_map(|object| Some((object.name.clone(), Machine::new(object)?))),
            );
            return self.pending.extend(self.machines.keys().cloned());
        };
        self.machines.extend(self.contracts.get(&name).and_then(Machine::new).map(|machine| (name.clone(), machine)));
        self.pending.insert(name);
    }

    async fn report(&mut self, name: &str) -> Result<(), runtime::BoxError> {
        let Some(machine) = self.machines.get(name) else { return Ok(()) };
        let (is_deleted, now) = (self.contracts.get(name).is_none(), Timestamp::now());
        let mut rental = rental::summarize(machine);
        if is_deleted {
            rental::finish(&mut rental, now);
        }
        self.writer.write(machine, rental).await?;
        if is_deleted {
            self.machines.remove(name);
        } else if machine.time(RELEASED_AT).is_some_and(|time| now.duration_since(time) > MAX_RELEASE_DURATION) {
            tracing::warn!(contract = name, "dropping a released contract whose records cannot be deleted");
            self.contracts.discard(name).await?;
        }
        Ok(())
    }
}

#[derive(Clone)]
pub(crate) struct StatusWriter {
    contracts: Contracts,
    client: Client,
    events: EventRecorder,
}

impl StatusWriter {
    pub(crate) async fn write(&self, machine: &Machine, rental: Rental) -> Result<(), ClientError> {
        for _ in 0..MAX_CONFLICT_RETRIES {
            match self.try_write(machine, rental.clone()).await {
                Err(error) if error.is_conflict() => {}
                // The account may have been deleted.
                Err(error) if error.is_not_found() => return Ok(()),
                result => return result,
            }
        }
        self.try_write(machine, rental).await
    }

    async fn try_write(&self, machine: &Machine, rental: Rental) -> Result<(), ClientError> {
        let (workspace, logical_cluster) =
            (self.client.cluster(machine.workspace()), machine.annotation(LOGICAL_CLUSTER));
        if let Some(mut cluster) = workspace.get::<Cluster>("", machine.annotation(CLUSTER)).await?
            && cluster.status.logical_cluster.as_deref() == Some(logical_cluster)
        {
            let before = cluster.status.rentals.clone();
            // After a restart, the status may list a deleted contract as unfinished. Finish such entries whenever a new
            // rental is added.
            if before.iter().all(|other| other.contract != rental.contract) {
                let stale =
                    cluster.status.rentals.iter_mut().filter(|other| self.contracts.get(&other.contract).is_none());
                stale.for_each(|other| rental::finish(other, Timestamp::now()));
            }
            rental::insert(&mut cluster.status.rentals, rental.clone());
            if cluster.status.rentals != before {
                workspace.update_status(&cluster).await?;
                let previous = before.into_iter().find(|other| other.contract == rental.contract).unwrap_or_default();
                self.record_events(machine, &cluster, &previous, &rental);
            }
        }
        if let Some(mut claim) = workspace.get::<NodeClaim>("", &rental.node).await?
            && claim.metadata.uid.as_deref() == Some(machine.id())
            && claim.metadata.deletion_timestamp.is_none()
            && claim.status.rental.as_ref() != Some(&rental)
        {
            claim.status.rental = Some(rental);
            workspace.update_status(&claim).await?;
        }
        Ok(())
    }

    fn record_events(&self, machine: &Machine, cluster: &Cluster, previous: &Rental, rental: &Rental) {
        let (workspace, logical_cluster) = (machine.workspace().into(), machine.annotation(LOGICAL_CLUSTER).into());
        // As in the kubelet's Events, the Node's name serves as its UID.
        let mut node = Node::default();
        (node.metadata.name, node.metadata.uid) = (Some(rental.node.clone()), Some(rental.node.clone()));
        let record = |reason: &str, message: String| {
            self.events.normal(&workspace, cluster, reason, &message);
            self.events.normal(&logical_cluster, &node, reason, message);
        };
        let name = &rental.node;
        if let Some(winner) = rental.winner.as_ref().filter(|_| rental.winner != previous.winner) {
            let bids: Vec<_> = rental.bids.iter().map(|bid| format!("{} ({})", bid.bidder, bid.result)).collect();
            record("BidAccepted", format!("renting node {name} from {winner}; bidders: {}", bids.join(", ")));
        }
        if rental::time_of(rental, JOINED) != rental::time_of(previous, JOINED) {
            let steps = rental.steps.iter().map(|step| format!("{} +{:.2}s", step.name, rental.seconds_until(step)));
            record("RentedNodeJoined", format!("node {name} joined: {}", steps.collect::<Vec<_>>().join(", ")));
        }
        match rental.outcome.as_deref().filter(|_| previous.outcome.is_none()) {
            None => {}
            Some(COMPLETE) => record("RentalEnded", format!("released node {name}")),
            Some(outcome) => {
                let message = rental.message.as_deref().unwrap_or_default();
                self.events.warning(&workspace, cluster, outcome, message);
                self.events.warning(&logical_cluster, &node, outcome, message);
            }
        }
    }
}
