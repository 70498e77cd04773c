//! What was seen of the world, each fact with what proves that it is not an old one.

use super::{Effect, Grant, Membership, Sealed, Stop, Time};
use idunn_runtime::{Digest, Name};

/// A fact, or nothing if it is not known: a failed observation is "unknown", never "gone".
pub type Fact<T> = Option<Seen<T>>;

/// Something that was seen while the durable state had a certain revision.
///
/// It is believed only while the state still has it. Whatever is done under one revision leads one way and may be
/// done twice, so a fact that is older than the last effect, but not than the last change of state, does no harm.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen<T> {
    /// The revision that the state had when the observation began.
    pub revision: u64,
    /// What was seen.
    pub fact: T,
}

/// What was seen of one target's world. Everything may be missing, late or repeated.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// Every process of this target that the workload driver knows, also those that nobody remembers.
    pub processes: Fact<Vec<Process>>,
    /// The write lease.
    pub lease: Fact<WriteLease>,
    /// What the proxy really leads to; nothing if it leads nowhere, or there is no proxy.
    pub route: Fact<Option<Membership>>,
    /// The release that a static target's link names; nothing if it names none of ours.
    pub link: Fact<Option<Digest>>,
    /// How the build of a transaction stands.
    pub build: Fact<Build>,
    /// The installed releases, in the order in which they are retained: those for a rollback, then the newest.
    pub releases: Fact<Vec<Digest>>,
    /// How the state stands that the candidate of a deployment will write.
    pub migration: Fact<Migration>,
    /// Whether the candidate of a deployment writes to state of its own, made from the incumbent's, which is as it was.
    pub apart: Fact<bool>,
    /// The transactions that have a source tree or staged files.
    pub workspaces: Fact<Vec<Name>>,
    /// What Odin is shown: what was published last, read back.
    pub projection: Fact<Vec<super::Projected>>,
    /// The process that finishes what it has begun, once it is known that no client is connected to it any more.
    pub left: Fact<Digest>,
    /// The last answers to challenges, one for each process and way. Those of processes that run stay when the state
    /// changes: that somebody did not answer is true whatever was decided since.
    pub answers: Vec<Seen<Answer>>,
    /// The last preflights of routes, one for each process.
    pub preflights: Vec<Seen<Preflight>>,
    /// The deployment stops that the binding names.
    pub stops: Fact<Vec<Stop>>,
    /// The lifecycle brake.
    pub lifecycle: Fact<Stop>,
    /// What a sealed release needs of other targets and does not have: nothing for one that needs nothing.
    pub missing: Fact<Vec<Missing>>,
    /// A managed Odin's verdict on the deployment's candidate. `None` if the deployment does not need one.
    pub odin: Option<Seen<Verdict>>,
    /// What was done since the state last changed.
    pub tried: Vec<Seen<Tried>>,
}

/// A managed Odin's view of a candidate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Odin gave no valid report.
    Unavailable(Missing),
    /// The candidate is not present or lacks a provider, for this reason.
    Disputed(String),
    /// The candidate is present and has its providers, but is not ready, for this reason.
    Present(String),
    /// The candidate is ready.
    Ready,
}

/// A process, by the name it has for ever.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    /// Its name.
    pub instance: Digest,
    /// Whether it runs. One that is being stopped still does.
    pub runs: bool,
}

/// The write lease: a record, and a lock that is held by whoever writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteLease {
    /// There is no record, and the lock was free **after** that was seen. So nobody can write.
    Free,
    /// There is no record, but somebody still holds the lock.
    Locked,
    /// The record names this lease.
    Granted(Grant),
}

/// How state stands that an older release wrote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Migration {
    /// It is as the candidate expects it.
    Done,
    /// It has to be brought forward first.
    Wanted,
    /// It cannot be brought forward, and why.
    Failed(String),
}

/// How the build of a transaction stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Build {
    /// The transaction.
    pub transaction: Name,
    /// How it stands.
    pub progress: Progress,
}

/// How a build stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// It is being made.
    Running,
    /// It cannot be made.
    Failed(String),
    /// It is made and sealed.
    Sealed(Sealed),
}

/// The answer to a challenge, whose signatures and nonce were verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The process that was meant.
    pub instance: Digest,
    /// The way the question took.
    pub via: Via,
    /// When it was asked.
    pub asked: Time,
    /// What that very process said, or why there was no valid answer.
    pub said: Result<Presence, String>,
    /// How often in a row, this time included, it did not answer at all or said that it has failed.
    pub in_vain: u32,
}

impl Answer {
    /// The answer, counted on from the one before.
    #[must_use]
    pub fn after(self, before: Option<&Self>) -> Self {
        let before =
            before.filter(|before| self.in_vain > 0 && before.instance == self.instance && before.via == self.via);
        Self { in_vain: self.in_vain.saturating_add(before.map_or(0, |before| before.in_vain)), ..self }
    }
}

/// The way to a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Via {
    /// Its private address.
    Private,
    /// The stable endpoint.
    Route,
}

/// What a process says of itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Presence {
    /// Its health.
    pub health: Health,
    /// The number of the write lease that it holds.
    pub epoch: Option<u64>,
}

/// The health of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// It is not yet ready to serve.
    Warming,
    /// It serves.
    Active,
    /// It serves, but not as it should.
    Degraded,
    /// It cannot serve.
    Failed,
}

/// Something that a release needs of other targets, and that is not so.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missing {
    /// The capability that it is about.
    pub capability: Name,
    /// Whether the process may not even start without it.
    pub before_start: bool,
    /// What is not as it has to be, in a sentence.
    pub why: String,
    /// The command that helps, if one does.
    pub help: Option<String>,
}

/// What a route driver says to a proposed route, without having changed anything.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Preflight {
    /// The proposed backend.
    pub member: Membership,
    /// Why it would be refused, if it would.
    pub refused: Option<String>,
}

/// An effect that was tried. If it is wanted again, it failed, or did not do what it should.
#[derive(Clone, Debug, PartialEq)]
pub struct Tried {
    /// What was tried.
    pub effect: Effect,
    /// How often.
    pub times: u32,
    /// When it last was.
    pub last: Time,
    /// Why it failed then, if it did.
    pub error: Option<String>,
}
