//! Keeps the nodes and the data of a deleted cluster while a backup saves its last writes.
//!
//! The condition [`SAVING_CONDITION`] is true meanwhile. It then has the result, so no cluster is saved twice.

use crate::conditions;
use crate::update::update_object;
use api::{Cluster, ClusterPhase, NOT_SAVED, SAVING_CONDITION};
use async_trait::async_trait;
use controller_runtime::{BoxError, Client, ObjectKey};
use jiff::{SignedDuration, Timestamp};
use std::time::Duration;

/// The nodes are kept for this long. Without them, the backup lacks the Pods, and may have to read each volume whole.
const NODE_TIMEOUT: Duration = Duration::from_secs(10);
/// A cluster that was not saved remains for this long, so that a client that waits for the deletion sees the condition.
const NOTICE_PERIOD: SignedDuration = SignedDuration::from_secs(3);

/// Saves the clusters that are being deleted.
#[async_trait]
pub trait ClusterSaver: Send + Sync {
    /// Starts to save a cluster, or returns the progress. It does not wait for the backup, and gives up within a bound.
    async fn poll(&self, workspace: &str, cluster: &Cluster) -> SaveProgress;
}

/// The result of [`ClusterSaver::poll`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SaveProgress {
    /// The cluster has no data.
    Unneeded,
    /// The backup has been awaited for this long.
    Waiting(Duration),
    /// The backup has all writes from before the deletion.
    Saved,
    /// The saver has given up. The message tells the owner which writes the backup lacks.
    NotSaved(String),
}

/// The parts of a deleted cluster that must remain for now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kept {
    NodesAndData,
    Data,
    Nothing,
}

/// Polls `saver` unless it has finished, and records the progress in the cluster's status.
pub(super) async fn save(
    saver: &dyn ClusterSaver,
    workspace: &Client,
    key: &ObjectKey,
    cluster: &Cluster,
) -> Result<Kept, BoxError> {
    let condition = cluster.status.conditions.iter().find(|condition| condition.type_ == SAVING_CONDITION);
    if let Some(result) = condition.filter(|condition| condition.status == "False") {
        let age = Timestamp::now().duration_since(result.last_transition_time.0).abs();
        let is_in_notice_period = result.reason == NOT_SAVED && age < NOTICE_PERIOD;
        return Ok(if is_in_notice_period { Kept::Data } else { Kept::Nothing });
    }
    let progress = saver.poll(&key.cluster, cluster).await;
    let (reason, message, kept) = match &progress {
        SaveProgress::Unneeded => return Ok(Kept::Nothing),
        SaveProgress::Waiting(elapsed) => {
            let kept = if *elapsed < NODE_TIMEOUT { Kept::NodesAndData } else { Kept::Data };
            ("WaitingForBackup", "the backup is saving the last writes", kept)
        }
        SaveProgress::Saved => ("Saved", "the backup has the last writes", Kept::Nothing),
        SaveProgress::NotSaved(message) => (NOT_SAVED, message.as_str(), Kept::Data),
    };
    let is_saving = matches!(progress, SaveProgress::Waiting(_));
    if condition.is_none() || !is_saving {
        update_object(workspace, &key.name, cluster.metadata.uid.as_deref(), |cluster: &mut Cluster| {
            cluster.status.phase = ClusterPhase::Draining;
            conditions::set(&mut cluster.status.conditions, SAVING_CONDITION, is_saving, reason, message);
        })
        .await?;
    }
    Ok(kept)
}

#[cfg(test)]
mod tests {
    use super::*;
    use controller_runtime::FakeApi;
    use std::sync::Arc;

    #[async_trait]
    impl ClusterSaver for SaveProgress {
        async fn poll(&self, _: &str, _: &Cluster) -> SaveProgress {
            self.clone()
        }
    }

    /// Reconciles a new cluster once for each of `steps`. Returns the results, and the reason of its condition.
    async fn reconcile(steps: &[SaveProgress]) -> (Vec<Kept>, String) {
        let workspace = Client::new(Arc::new(FakeApi::default()), "root");
        let mut cluster =
            Cluster { api_version: api::API_VERSION.to_owned(), kind: "Cluster".to_owned(), ..Cluster::default() };
        cluster.metadata.name = Some("dev".to_owned());
        let mut cluster = workspace.create(&cluster).await.unwrap();
        let mut results = Vec::new();
        for progress in steps {
            results.push(save(progress, &workspace, &ObjectKey::new("root", "", "dev"), &cluster).await.unwrap());
            cluster = workspace.get::<Cluster>("", "dev").await.unwrap().unwrap();
        }
        (results, cluster.status.conditions[0].reason.clone())
    }

    #[tokio::test]
    async fn the_data_outlasts_the_nodes_and_a_result_is_final() {
        let started = SaveProgress::Waiting(Duration::ZERO);
        let steps = [started.clone(), SaveProgress::Waiting(NODE_TIMEOUT), SaveProgress::Saved, started.clone()];
        let (results, reason) = reconcile(&steps).await;
        assert_eq!(results, [Kept::NodesAndData, Kept::Data, Kept::Nothing, Kept::Nothing]);
        assert_eq!(reason, "Saved");

        let (results, reason) = reconcile(&[SaveProgress::NotSaved("outage".to_owned()), started]).await;
        assert_eq!(results[0], Kept::Data);
        assert_eq!(reason, NOT_SAVED);
    }
}
