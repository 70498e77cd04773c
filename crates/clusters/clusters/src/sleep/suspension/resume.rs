//! The step `Resuming`.

use super::{Outcome, State, Suspension, Target, delete_claim, remove_condition};
use crate::sleep::decide::Resumption;
use crate::sleep::suspender::ClaimedNode;
use api::Cluster;
use api::suspension::Step;
use controller_runtime::BoxError;
use std::time::{Duration, Instant};

/// The pause after a resume that a limit or the host has prevented.
const RETRY_DELAY: Duration = Duration::from_secs(3);
const NODE_LIMIT_REACHED: &str =
    "the account's node limit is reached; let another cluster sleep, or ask the operator to raise it";

impl Suspension {
    /// Continues a resume or a cold start, and returns its progress for the sleep decision.
    pub(in crate::sleep) async fn continue_wake(
        &self,
        target: &Target<'_>,
        cluster: &mut Cluster,
    ) -> Result<Resumption, BoxError> {
        match cluster.suspension_step() {
            _ if crate::sleep::is_stopped(cluster) => Ok(Resumption::None),
            None => Ok(Resumption::None),
            Some(Step::Resuming) => self.resume(target, cluster).await,
            Some(Step::Discarding) => Ok(self.continue_cold_start(target, cluster)),
            Some(_) => Ok(Resumption::Pending),
        }
    }

    async fn resume(&self, target: &Target<'_>, cluster: &mut Cluster) -> Result<Resumption, BoxError> {
        match self.operations.state(target.key) {
            State::Running { last_obstacle: None } => Ok(Resumption::Pending),
            State::Running { last_obstacle: Some(reason) } => {
                Ok(Resumption::Blocked { reason, retry_after: RETRY_DELAY })
            }
            State::Finished(Outcome::Resumed(discarded))
                if discarded.is_empty() && !self.joined_claims(target).is_empty() =>
            {
                remove_condition(cluster);
                Ok(Resumption::Finished)
            }
            State::Finished(Outcome::Resumed(discarded)) => {
                self.begin_cold_start(target, cluster, &discarded).await?;
                Ok(Resumption::Pending)
            }
            State::Finished(Outcome::Blocked { reason, at }) => {
                // Another cluster may use the limit meanwhile.
                self.mark_saved_claims(target).await?;
                match RETRY_DELAY.checked_sub(at.elapsed()) {
                    Some(retry_after) => Ok(Resumption::Blocked { reason, retry_after }),
                    None => self
                        .start_resume(target)
                        .await
                        .map(|()| Resumption::Blocked { reason, retry_after: RETRY_DELAY }),
                }
            }
            State::NotStarted | State::Finished(Outcome::Saved(_)) => {
                self.start_resume(target).await.map(|()| Resumption::Pending)
            }
        }
    }

    async fn start_resume(&self, target: &Target<'_>) -> Result<(), BoxError> {
        let (claims, without_node): (Vec<_>, Vec<_>) =
            self.joined_claims(target).into_iter().partition(|claim| self.node(target, claim).is_some());
        // The Pods of a deleted Node are being replaced, and must not run again.
        for claim in without_node {
            delete_claim(target, &claim).await?;
        }
        let mut nodes = Vec::new();
        for claim in claims {
            // The API server applies the account's node limit to this write.
            if claim.is_suspended() {
                match self.set_claim_condition(target, &claim, false).await {
                    Err(error) if error.is_forbidden() => {
                        let reason = NODE_LIMIT_REACHED.to_owned();
                        self.operations
                            .start(target.key, std::future::ready(Outcome::Blocked { reason, at: Instant::now() }));
                        return Ok(());
                    }
                    result => result?,
                }
            }
            nodes.push(ClaimedNode::of(&claim));
        }
        let (suspender, logical_cluster) = (self.suspender()?, target.logical_cluster().clone());
        self.operations.start(target.key, async move {
            match suspender.resume(&logical_cluster, &nodes).await {
                Ok(discarded) => Outcome::Resumed(discarded),
                Err(reason) => Outcome::Blocked { reason, at: Instant::now() },
            }
        });
        Ok(())
    }
}
