//! What the decision can answer: change the durable state, do one thing, or wait and say for what.

use super::{Grant, Kind, Membership, Missing, Phase, State, Stop, Via};
use idunn_runtime::{Digest, Name};
use std::fmt;
use std::time::Duration;

/// The next step.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Store this in the place of the state that was decided on, if that is still the stored one. A transaction that
    /// is no longer in it belongs into the history, which is written first.
    Write(Box<State>),
    /// Have a driver do this.
    Do(Effect),
    /// Nothing can be done now.
    Wait(Wait),
}

/// Something that a driver does. Each may be done twice, and is fully told by what was recorded before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Begin to build the release of a transaction, beside everything else, unless that is under way.
    Build(Name),
    /// Install a sealed release.
    Install(Digest),
    /// Remove an installed release.
    Prune(Digest),
    /// End the build of a transaction if it still runs, and remove its source tree and staged files.
    RemoveWorkspace(Name),
    /// Start a process of a release, listening at one of its private addresses. One that ended is not started again.
    Start {
        /// What it is and where it listens.
        member: Membership,
        /// What it runs.
        release: Digest,
    },
    /// Ask a process to end, and make it after its grace.
    Stop(Digest),
    /// Remove what is left of a process that ended.
    Remove(Digest),
    /// Ask a process for its presence.
    Challenge {
        /// The process.
        member: Membership,
        /// The way to it.
        via: Via,
    },
    /// Bring the state forward that the admitted release wrote, for this candidate. Nobody can write meanwhile.
    Migrate(Digest),
    /// Remove the record of the write lease.
    Revoke,
    /// Write the record of the write lease.
    Grant(Grant),
    /// Find out whether the proxy would take a backend, without changing anything.
    Preflight(Membership),
    /// Lead the stable endpoint to a process.
    Route(Membership),
    /// Lead the stable endpoint nowhere.
    Withdraw,
    /// Copy the operator's file beside a release, and have the static target's link name that release.
    Flip(Digest),
    /// Show Odin this and nothing else.
    Publish(Vec<Projected>),
}

/// What Odin is shown of one incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Projected {
    /// The plan and release it is of.
    pub release: Digest,
    /// Its process.
    pub instance: Digest,
    /// Whether the workload driver has seen that process; before, its activation is not shown.
    pub activated: bool,
    /// The write lease that it has.
    pub epoch: Option<u64>,
}

/// Nothing can be done now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wait {
    /// When to decide again though nothing happens; never, if there is nothing to wait for.
    pub wake: Option<Duration>,
    /// What is waited for. `idunn status` shows it.
    pub on: Vec<Note>,
}

impl Wait {
    pub(super) fn on(note: Note, wake: Duration) -> Step {
        Step::Wait(Self { wake: Some(wake), on: vec![note] })
    }

    pub(super) fn add(&mut self, other: Self) {
        self.wake = self.wake.into_iter().chain(other.wake).min();
        self.on.extend(other.on);
    }
}

/// What is waited for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// Something about the world is not known.
    Unknown(&'static str),
    /// An effect failed, or nothing is seen of it yet. It is tried again later.
    Tried(Effect, Option<String>),
    /// Odin is not yet shown the candidate.
    Projection,
    /// The release is being built.
    Building,
    /// A phase is not over yet.
    Phase(Kind, Phase),
    /// A phase is not over yet, because the process gave no valid answer.
    Unproven(Kind, Phase, String),
    /// A process has to end first.
    Ending,
    /// A stop holds a deployment.
    Stopped(Stop),
    /// The lifecycle brake holds a restart.
    Braked(Stop),
    /// The release needs something of other targets.
    Missing(Missing),
    /// A restart is just about to be admitted.
    Restart,
    /// The service ended, and is started again so long after that.
    Pause(Duration),
    /// The service runs, but does not answer or says that it has failed. It is asked a few times more.
    Silent,
    /// Every private address is taken.
    Addresses,
    /// Somebody holds the lock of the write lease though nobody has the lease.
    Locked,
    /// The replaced process finishes what it had begun.
    Draining,
    /// The candidate may have written, and does not get on: only an operator can decide to go back.
    Operator(Name),
}

impl Note {
    /// The command that helps, if one does.
    #[must_use]
    pub fn command(&self) -> Option<String> {
        match self {
            Self::Stopped(stop) | Self::Braked(stop) => Some(stop.clear.clone()),
            Self::Missing(missing) => missing.help.clone(),
            Self::Operator(id) => Some(format!("idunn expire {id} --accept-writes")),
            _ => None,
        }
    }
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown(what) => write!(f, "{what} cannot be observed"),
            Self::Tried(effect, Some(error)) => write!(f, "{effect} failed and is tried again: {error}"),
            Self::Tried(effect, None) => write!(f, "{effect} has not shown yet, and is tried again"),
            Self::Projection => f.write_str("the projection has to show the candidate first"),
            Self::Building => f.write_str("the release is being built"),
            Self::Phase(Kind::Restart, phase) => write!(f, "the service is restarted, {}", phase.waiting()),
            Self::Phase(_, phase) => f.write_str(phase.waiting()),
            Self::Unproven(kind, phase, why) => write!(f, "{}: {why}", Self::Phase(*kind, *phase)),
            Self::Ending => f.write_str("an old process has to end first"),
            Self::Stopped(stop) | Self::Braked(stop) => stop.fmt(f),
            Self::Missing(missing) => f.write_str(&missing.why),
            Self::Restart => f.write_str("a restart is about to be admitted"),
            Self::Pause(pause) => write!(f, "the service is started again {} s after it ended", pause.as_secs()),
            Self::Silent => f.write_str("the service does not answer, or says that it has failed; it is asked again"),
            Self::Addresses => f.write_str("every private address is taken; the binding's port range is too small"),
            Self::Locked => f.write_str("the write lease was revoked, but its lock is still held"),
            Self::Draining => f.write_str("the replaced process finishes what it had begun"),
            Self::Operator(_) => f.write_str(
                "the candidate has held the write lease and may have written, so going back is for an operator to decide",
            ),
        }
    }
}

impl Phase {
    /// What is waited for in it.
    fn waiting(self) -> &'static str {
        match self {
            Self::Sealing => "the release is being installed",
            Self::Starting => "the candidate is being started",
            Self::Warming => "the candidate has to prove what it is",
            Self::Fencing => "the old process has to give up writing",
            Self::Leasing => "the candidate is being given the write lease",
            Self::AwaitingReady => "the candidate has to become ready",
            Self::Routing => "the stable endpoint is being moved",
            Self::Committing => "the candidate has to prove itself once more",
            Self::Draining => "the service finishes what it has begun",
            Self::Ending => "the service has to give up writing and end",
            Self::Removing => "what is left of the target is being removed",
            Self::Aborting => "the candidate is being taken away",
            Self::Complete => "the transaction is over",
        }
    }
}

impl fmt::Display for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Build(_) => "building the release",
            Self::Install(_) => "installing the release",
            Self::Prune(_) => "removing an old release",
            Self::RemoveWorkspace(_) => "removing the source tree",
            Self::Start { .. } => "starting the process",
            Self::Stop(_) => "stopping a process",
            Self::Remove(_) => "removing what an ended process left",
            Self::Challenge { .. } => "asking the process for its presence",
            Self::Migrate(_) => "bringing the state forward",
            Self::Revoke => "revoking the write lease",
            Self::Grant(_) => "granting the write lease",
            Self::Preflight(_) => "validating the route",
            Self::Route(_) => "moving the stable endpoint",
            Self::Withdraw => "withdrawing the stable endpoint",
            Self::Flip(_) => "moving the link",
            Self::Publish(_) => "publishing the projection",
        })
    }
}
