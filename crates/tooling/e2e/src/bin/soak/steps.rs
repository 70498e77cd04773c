//! The kinds of steps, and how often each is chosen.

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    Create,
    Write,
    /// Writes while a Pod on another node asks for the same volume.
    SecondNode,
    /// Sleeps, and then wakes through a request.
    Sleep,
    /// Sleeps, and then wakes through the gateway's method.
    SleepAndWake,
    /// Sleeps, and then wakes through a deletion that needs an operator.
    SleepAndWork,
    /// Sleeps only after the removal of a quota that would refuse the application's Pod.
    SleepAfterQuota,
    /// Sleeps while a Job waits for a Secret, and then wakes through that Secret.
    SleepWithWaitingJob,
    /// Sleeps for longer than the progress deadline of the application's Deployment.
    SleepPastDeadline,
    /// Sleeps while the tag of an image moves.
    SleepWhileTagMoves,
    /// Deletes a Pod during downloads from it.
    CutDownload,
    /// Writes while a Pod on the same node floods its log.
    NoisyPod,
    Fork,
    /// Deploys an app with a short name to a fork that expires, and then a release that fails. Deletes the fork.
    Preview,
    /// Deploys an app with a private URL to a public fork, and visits it as a stranger and with a secret. Deletes the fork.
    PrivateHost,
    /// Deploys an image with a `VOLUME` to a fork, and reads a file in the next release. Deletes the fork.
    ImageVolume,
    /// Deploys a project to a fork, and then an update that may fail. Deletes the fork.
    Project,
    /// Visits a private fork as a stranger and with a header secret, and makes it public. Deletes the fork.
    PrivateFork,
    /// Gives a token and a member access, and ends it.
    Share,
    /// Publishes, mirrors and withdraws a record.
    Record,
    /// Rents a plain VM with a ComputeContract, changes its secret, and suspends a component.
    RentVm,
    /// Rents a plain VM with an Infra, and deletes that.
    Infra,
    /// Rents a plain VM with a record that an InfraCollection imports, until its deadline.
    EphemeralInfra,
    Snapshot,
    BackUp,
    /// Restores the last moment of the continuous backup, as a copy.
    RestoreMoment,
    /// Restores a fork in place from a new backup. Deletes the fork.
    RestoreInPlace,
    /// Deletes a fork, and restores it from the files that the server keeps. Deletes the result.
    RestoreDeleted,
    /// Runs `doctor`, and restores the whole server as a drill.
    CheckBackups,
    TakeOffline,
    /// Reaches the monthly limit on node-hours, which the operator then lifts.
    ReachLimit,
    Delete,
}

pub(crate) const STEP_WEIGHTS: [(Step, u32); 32] = [
    (Step::Create, 2),
    (Step::Write, 2),
    (Step::Record, 2),
    (Step::SecondNode, 2),
    (Step::Sleep, 4),
    (Step::SleepAndWork, 2),
    (Step::SleepAndWake, 2),
    (Step::SleepAfterQuota, 1),
    (Step::SleepWithWaitingJob, 1),
    (Step::SleepPastDeadline, 1),
    (Step::SleepWhileTagMoves, 1),
    (Step::CutDownload, 1),
    (Step::NoisyPod, 1),
    (Step::Fork, 2),
    (Step::Preview, 1),
    (Step::PrivateHost, 1),
    (Step::ImageVolume, 1),
    (Step::Project, 1),
    (Step::PrivateFork, 1),
    (Step::Share, 2),
    (Step::RentVm, 3),
    (Step::Infra, 1),
    (Step::EphemeralInfra, 1),
    (Step::Snapshot, 2),
    (Step::BackUp, 1),
    (Step::RestoreMoment, 1),
    (Step::RestoreInPlace, 1),
    (Step::RestoreDeleted, 1),
    (Step::CheckBackups, 1),
    (Step::TakeOffline, 1),
    (Step::ReachLimit, 1),
    (Step::Delete, 1),
];

impl Step {
    pub(crate) fn adds_cluster(self) -> bool {
        matches!(
            self,
            Self::Create
                | Self::Fork
                | Self::Preview
                | Self::PrivateHost
                | Self::ImageVolume
                | Self::Project
                | Self::PrivateFork
                | Self::BackUp
                | Self::RestoreMoment
                | Self::RestoreInPlace
                | Self::RestoreDeleted
        )
    }

    /// Whether the program of `--gateway-program` can be expected to have the feature.
    pub(crate) fn works_in_earlier_releases(self) -> bool {
        matches!(
            self,
            Self::Create
                | Self::Write
                | Self::SecondNode
                | Self::Sleep
                | Self::SleepAndWake
                | Self::Fork
                | Self::Snapshot
                | Self::BackUp
                | Self::Delete
        )
    }
}
