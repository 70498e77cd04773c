//! What is durable about one target: the records that decisions are made from and change.

use super::Time;
use cultcache::Record;
use idunn_runtime::{Digest, Name};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Everything that is durable about one target. It is replaced as a whole, by compare-and-swap on `revision`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct State {
    /// The target.
    pub target: Name,
    /// Rises by one with every change. What was observed under an earlier revision is no longer believed.
    pub revision: u64,
    /// What operators asked for and has not begun, oldest first.
    pub queue: Vec<Request>,
    /// The deployment or rollback that is under way.
    pub deployment: Option<Transaction>,
    /// The restart of the admitted generation that is under way.
    pub restart: Option<Transaction>,
    /// The generation of a service that is admitted to serve, and kept alive.
    pub admitted: Option<Generation>,
    /// Since when the target is down because an operator wanted that. Nobody starts the admitted generation then.
    pub down: Option<Time>,
    /// The release that a static target shows.
    pub site: Option<Site>,
    /// Who may write.
    pub lease: Lease,
    /// How restarts went.
    pub restarts: Restarts,
    /// Open incidents.
    pub incidents: Vec<Incident>,
}

impl Record for State {
    const TYPE: &'static str = "idunn.target_state";
    const SCHEMA: &'static str = "idunn.target_state.v1";
}

impl State {
    /// A target that nothing was ever deployed to.
    #[must_use]
    pub fn new(target: Name, now: Time) -> Self {
        Self {
            target,
            revision: 0,
            queue: Vec::new(),
            deployment: None,
            restart: None,
            admitted: None,
            down: None,
            site: None,
            lease: Lease { epoch: 0, holder: None, since: now },
            restarts: Restarts { streak: 0, charged: Vec::new() },
            incidents: Vec::new(),
        }
    }

    /// The transaction that has taken the target, if one has: at most one ever has.
    #[must_use]
    pub fn owner(&self) -> Option<&Transaction> {
        self.transactions().find(|tx| tx.taken.is_some() && tx.phase.is_forward())
    }

    /// The generation that shall run: the admitted one, unless the target is down.
    #[must_use]
    pub fn serving(&self) -> Option<Generation> {
        self.admitted.filter(|_| self.down.is_none())
    }

    /// The process that only finishes what it has begun.
    #[must_use]
    pub fn draining(&self) -> Option<Membership> {
        self.transactions().find_map(|tx| match tx.phase {
            Phase::Draining => self.admitted.map(|admitted| admitted.member),
            Phase::Complete => tx.replaced.filter(|_| tx.outcome == Some(Outcome::Admitted)),
            _ => None,
        })
    }

    /// Whether what is left of the target was removed, and nothing was asked for since.
    ///
    /// The record stays, because neither the name of a process nor the number of a lease may come a second time.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        let nothing = self.admitted.is_none() && self.site.is_none();
        self.down.is_some() && nothing && self.deployment.is_none() && self.queue.is_empty()
    }

    /// The transactions under way.
    pub fn transactions(&self) -> impl Iterator<Item = &Transaction> {
        self.deployment.iter().chain(&self.restart)
    }

    /// Where transactions of a kind are kept.
    pub(super) fn slot(&mut self, kind: Kind) -> &mut Option<Transaction> {
        if kind == Kind::Restart { &mut self.restart } else { &mut self.deployment }
    }

    /// Resets the restart backoff and closes the incidents about crashes, once the release that caused them is gone.
    pub(super) fn forget_crashes(&mut self) {
        self.restarts = Restarts { streak: 0, charged: Vec::new() };
        self.incidents.retain(|incident| matches!(incident.condition, Condition::OperatorRequired(_)));
    }

    /// Takes the write lease from whoever has it.
    pub(super) fn fence(&mut self, now: Time) {
        if self.lease.holder.is_some() {
            self.lease.holder = None;
            self.lease.since = now;
        }
    }

    /// Names the next holder of the write lease. Only for when nobody can write.
    pub(super) fn lease_to(&mut self, instance: Digest, now: Time) {
        self.lease = Lease { epoch: self.lease.epoch + 1, holder: Some(instance), since: now };
    }
}

/// What an operator asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The command's id, unique for ever.
    pub id: Name,
    /// What to do.
    pub kind: Kind,
    /// Who asked.
    pub by: String,
    /// When.
    pub at: Time,
}

/// What a transaction is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// Build a new release and put it in the place of the old one, unless it would be made from the same.
    Deploy,
    /// Build a new release whatever it is made from, and put it in the place of the old one.
    Redeploy,
    /// Return to the previous release. For a service, the build step supplies that release.
    Rollback,
    /// Start the admitted release again. A request of this kind becomes a `Redeploy` that skips the build.
    Restart,
    /// End the service, and leave it so until the next deployment.
    Down,
    /// Remove what is left of a target that is down.
    Remove,
}

/// Where a transaction is. One that brings something moves from each to the next up to `Committing`, and from any before
/// that to `Aborting`. One that ends something has phases of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    /// The release is built, sealed and installed.
    Sealing,
    /// The candidate is started privately; of a static target, the link is moved.
    Starting,
    /// The candidate proves that it is what was started.
    Warming,
    /// Nobody may write: the incumbent's lease is taken away.
    Fencing,
    /// The candidate gets the write lease.
    Leasing,
    /// The candidate proves that it serves.
    AwaitingReady,
    /// The stable endpoint is moved to the candidate.
    Routing,
    /// The candidate proves itself once more, and is admitted.
    Committing,
    /// A service that is taken down finishes what it has begun, and gets nothing new.
    Draining,
    /// It ends, and nobody can write any more.
    Ending,
    /// What is left of a target is removed.
    Removing,
    /// What the transaction started is taken away again.
    Aborting,
    /// It is over; the old process may still finish what it had begun.
    Complete,
}

impl Phase {
    /// Whether the transaction still wants to reach its goal.
    #[must_use]
    pub fn is_forward(self) -> bool {
        self < Self::Aborting
    }
}

/// A deployment, rollback or restart.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Transaction {
    /// The command's id.
    pub id: Name,
    /// What it is for.
    pub kind: Kind,
    /// Who asked for it.
    pub by: String,
    /// Where it is.
    pub phase: Phase,
    /// Since when.
    pub since: Time,
    /// What it brings, once that is known.
    pub sealed: Option<Sealed>,
    /// Which start of a candidate this is, from 1.
    pub attempt: u32,
    /// The candidate: the name of its process, for ever.
    pub instance: Digest,
    /// Which of the private addresses the candidate has.
    pub slot: Option<u8>,
    /// How long after `since` the candidate may be started.
    pub pause: Duration,
    /// When it took the target from the admitted generation.
    pub taken: Option<Time>,
    /// Whether a candidate of it was ever named as holder of the write lease, and so may have written.
    pub leased: bool,
    /// The process that it replaced, which may finish what it has begun.
    pub replaced: Option<Membership>,
    /// How it ended, or why it is being given up.
    pub outcome: Option<Outcome>,
}

impl Transaction {
    /// A name for the process of the attempt that is recorded next. The revision never comes again, nor does the name.
    pub(super) fn next_instance(state: &State, id: &Name) -> Digest {
        Digest::of(format!("idunn.instance.v1\0{}\0{id}\0{}", state.target, state.revision))
    }

    /// What the stable endpoint has to name for the candidate to be reached.
    #[must_use]
    pub fn membership(&self) -> Option<Membership> {
        self.slot.map(|slot| Membership { instance: self.instance, slot })
    }

    /// Whether this deployment is being retried because its candidate exited after it was granted the write lease.
    #[must_use]
    pub fn crashed_with_lease(&self) -> bool {
        // A retry after a reboot has no pause.
        self.kind != Kind::Restart && self.leased && self.phase.is_forward() && !self.pause.is_zero()
    }

    /// Whether the incumbent still stands as if there were no transaction, should this one be given up.
    #[must_use]
    pub fn is_reversible(&self) -> bool {
        self.kind != Kind::Restart && !self.leased
    }
}

/// A release, the plan it was made from, and the plan's terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sealed {
    /// The release.
    pub release: Digest,
    /// The plan.
    pub plan: Digest,
    /// What decisions need to know of the plan.
    pub terms: Terms,
}

/// What decisions need to know of a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// What is deployed.
    pub product: Product,
    /// Whether a stable endpoint leads to it.
    pub routed: bool,
    /// Whether it writes, for which it needs the lease.
    pub leased: bool,
    /// When the old process has to be gone.
    pub rollout: Rollout,
    /// How many private addresses there are for its processes.
    pub slots: u8,
    /// How many releases are kept beside those in use.
    pub retain: u8,
    /// How long each phase may take.
    pub deadlines: Deadlines,
    /// How long a replaced process may finish what it has begun.
    pub drain: Duration,
}

/// What is deployed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Product {
    /// Processes.
    Service,
    /// A tree of files that a link names.
    Site,
}

/// When the old process has to be gone. One that holds the write lease only has to give that up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rollout {
    /// Before the new one is started.
    StopFirst,
    /// At the fence, if it holds no lease that could be taken from it.
    Fenced,
    /// When the new one is admitted: they may run side by side.
    Overlap,
}

/// How long phases may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deadlines {
    /// From a sealed release to an installed one.
    pub installing: Duration,
    /// Starting the candidate, or moving the link.
    pub starting: Duration,
    /// Until the candidate has proved what it is.
    pub warming: Duration,
    /// Until a process has given up a lease that was taken from it; then it is stopped.
    pub letting_go: Duration,
    /// Until nobody can write.
    pub fencing: Duration,
    /// Until the candidate serves.
    pub ready: Duration,
    /// Until the stable endpoint leads to it.
    pub routing: Duration,
    /// Until what was started is gone again.
    pub aborting: Duration,
}

impl Default for Deadlines {
    fn default() -> Self {
        let seconds = Duration::from_secs;
        Self {
            installing: seconds(300),
            starting: seconds(120),
            warming: seconds(300),
            letting_go: seconds(10),
            fencing: seconds(120),
            ready: seconds(300),
            routing: seconds(120),
            aborting: seconds(300),
        }
    }
}

/// A generation of a service that was admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation {
    /// Its process and where that listens.
    pub member: Membership,
    /// Its release.
    pub sealed: Sealed,
    /// When this process was admitted.
    pub since: Time,
}

/// The release that a static target shows, and the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Site {
    /// What the link has to name.
    pub shown: Sealed,
    /// What it named before.
    pub before: Option<Sealed>,
    /// When the link was seen to name it.
    pub since: Time,
}

/// A process as the stable endpoint may name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The process.
    pub instance: Digest,
    /// Which of the private addresses it has.
    pub slot: u8,
}

/// Who may write. The holder is named here before the lease is granted, and struck out before it is revoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// The number of the last lease, from 1.
    pub epoch: u64,
    /// The process that may write.
    pub holder: Option<Digest>,
    /// Since when that is so.
    pub since: Time,
}

impl Lease {
    /// The lease that may exist in the world.
    #[must_use]
    pub fn grant(&self) -> Option<Grant> {
        self.holder.map(|instance| Grant { instance, epoch: self.epoch })
    }
}

/// A lease in the world.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The process that may write.
    pub instance: Digest,
    /// The number of the lease.
    pub epoch: u64,
}

/// How restarts of a target went.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restarts {
    /// How many came close upon each other.
    pub streak: u32,
    /// When the last of them were begun, oldest first, at most [`super::continuity::MANY`].
    pub charged: Vec<Time>,
}

/// Something an operator has to know of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incident {
    /// What is wrong.
    pub condition: Condition,
    /// Since when.
    pub opened: Time,
}

/// What is wrong.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// The service was restarted again and again within an hour. It still is.
    ContinuityExhausted,
    /// This transaction does not get on by itself in the time it has.
    OperatorRequired(Name),
    /// The process ran, but did not answer or said that it had failed, and was restarted.
    Unresponsive,
}

/// How a transaction ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// What it brought is admitted, or what it was to end has ended.
    Admitted,
    /// What it would bring is so already: admitted, made from the same, or down.
    Unchanged,
    /// It was given up before it took anything from the admitted generation.
    FailedBeforeFencing(Failure),
    /// It was given up later, and the admitted generation restored.
    FailedAfterFencing(Failure),
}

/// Why a transaction did not reach its goal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Failure {
    /// An operator called it off.
    #[error("it was called off by {0}")]
    Cancelled(String),
    /// The release could not be made.
    #[error("the release could not be made: {0}")]
    Build(String),
    /// The candidate ended.
    #[error("the candidate ended while {}", .0.doing())]
    Exited(Phase),
    /// The candidate says that it has failed.
    #[error("the candidate reports that it has failed")]
    Unhealthy,
    /// It took too long.
    #[error("time ran out while {}", .0.doing())]
    Deadline(Phase),
    /// It took too long, and gave no valid answer when it was asked last.
    #[error("time ran out while {doing}: {why}", doing = .0.doing(), why = .1)]
    Unproven(Phase, String),
    /// The route driver would not take the candidate.
    #[error("the route would be refused: {0}")]
    Route(String),
    /// There is nothing to roll back to, or it is not as it was.
    #[error("there is nothing to roll back to: {0}")]
    Rollback(String),
    /// The state of the release before could not be made what the candidate expects.
    #[error("the state could not be brought forward: {0}")]
    Migration(String),
    /// A restart gave way to a deployment.
    #[error("it gave way to a deployment")]
    Yielded,
    /// A target was to be removed that is not down.
    #[error("the service is not down")]
    Up,
    /// A target was to be taken down that has no service.
    #[error("no service is admitted, so there is nothing to take down or restart")]
    NothingRuns,
}

impl Phase {
    /// What happens in it, to follow "while".
    #[must_use]
    pub fn doing(self) -> &'static str {
        match self {
            Self::Sealing => "the release was made",
            Self::Starting => "it was started",
            Self::Warming => "it had to prove what it is",
            Self::Fencing => "the old process gave up writing",
            Self::Leasing => "it was given the write lease",
            Self::AwaitingReady => "it had to become ready",
            Self::Routing => "the stable endpoint was moved",
            Self::Committing => "it was admitted",
            Self::Draining => "it finished what it had begun",
            Self::Ending => "it ended",
            Self::Removing => "what was left was removed",
            Self::Aborting => "it was taken away",
            Self::Complete => "it was over",
        }
    }
}
