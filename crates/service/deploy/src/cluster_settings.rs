//! The settings of a run that concern its cluster: the source of a preview, the expiry, the sleep mode and the access.

use crate::apply::SLEEP_AFTER_SECONDS;
use crate::origin::{ORIGINS_ANNOTATION, Origin};
use crate::{Error, isolation, name_of};
use api::Cluster;
use api::access::AccessMode;
use api::expiry::EXPIRES_AT_ANNOTATION;
use api::outbound::Outbound;
use api::sleep::SleepMode;
use controller_runtime::{Client, Patch};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const MAX_LIFETIME_SECONDS: u32 = 366 * 86_400;
/// The annotation of a Cluster that `deploy` has forked, with the name of its source.
const FORK_OF_ANNOTATION: &str = "socialweb.computer/fork-of";
/// The annotations in which a Cluster records the sources of its runs.
pub const CLUSTER_ANNOTATIONS: [&str; 2] = [FORK_OF_ANNOTATION, crate::origin::ORIGINS_ANNOTATION];

/// The settings of a deployment's cluster. Those that are omitted keep their current value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterSettings {
    /// If the cluster is missing, it is created as a fork of this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fork_of: Option<String>,
    /// The cluster is deleted this long after the run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_after_seconds: Option<u32>,
    /// How the cluster sleeps.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sleep_mode: Option<SleepMode>,
    /// The directory of the run, if it deploys one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
    /// The visitors that the cluster admits. By default, a fork is private. No run makes an existing
    /// cluster public.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access: Option<AccessMode>,
    /// Whether a fork may open outside connections. By default, a new one may not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outbound: Option<Outbound>,
    /// Whether the CronJobs of a fork are suspended. By default, those of a new one are.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub suspend_cron_jobs: Option<bool>,
}

impl ClusterSettings {
    /// Checks the settings for the cluster `name`, which is `existing` unless this run creates it.
    pub fn validate(&self, name: &str, existing: Option<&Cluster>) -> Result<(), Error> {
        if let Some(origin) = &self.origin {
            let source = existing.and_then(|cluster| cluster.metadata.annotations.as_ref()?.get(FORK_OF_ANNOTATION));
            origin.check(existing, source.is_some() && source == self.fork_of.as_ref())?;
        }
        if self.fork_of.as_deref() == Some(name) {
            return Err(Error::Invalid(format!("cluster {name:?} cannot be a fork of itself; name another cluster")));
        }
        // A mistyped name must not deploy a preview into a permanent cluster.
        if self.fork_of.is_some() && existing.is_some_and(|cluster| !is_preview(cluster)) {
            return Err(Error::Conflict(format!(
                "cluster {name:?} exists, and is not a fork that `deploy` has created; name another cluster, or omit \
                 the source of the fork"
            )));
        }
        // The present release would be public until the new one works, and would stay so if that fails.
        if self.access == Some(AccessMode::Public) && existing.is_some_and(Cluster::is_private) {
            return Err(Error::Conflict(format!(
                "cluster {name:?} is private, and a deployment does not make it public; omit the access, and make it \
                 public when the release works"
            ))
            .with_cli_hint(format!(", with `cluster update {name} --access public`")));
        }
        if self.isolation() != isolation::Change::default() && self.fork_of.is_none() {
            let message = "the settings for outbound connections and CronJobs need a fork; name its source";
            return Err(Error::Invalid(message.to_owned()));
        }
        let Some(seconds) = self.expires_after_seconds else { return Ok(()) };
        if !(1..=MAX_LIFETIME_SECONDS).contains(&seconds) {
            return Err(Error::Invalid("the expiry must be from 1 second to 366 days".to_owned()));
        }
        // A mistyped name must not schedule the deletion of a permanent cluster.
        if existing.is_some_and(|cluster| cluster.expires_at().is_none()) {
            return Err(Error::Conflict(format!(
                "cluster {name:?} has no expiry, and only the run that creates a cluster can give it one; omit the \
                 expiry, or name another cluster"
            )));
        }
        Ok(())
    }

    /// The settings of a new fork. A later run applies only their [openings](isolation::Change::openings), so that a
    /// pipeline does not undo those of the owner.
    pub fn isolation(&self) -> isolation::Change {
        isolation::Change { outbound: self.outbound, suspend_cron_jobs: self.suspend_cron_jobs }
    }

    /// Whether the cluster would be deleted sooner than it is now.
    pub fn shortens_lifetime(&self, cluster: &Cluster) -> bool {
        self.expiry(Timestamp::now()).is_some_and(|new| cluster.expires_at().is_none_or(|current| new < current))
    }

    /// Returns the Cluster to create if it is missing, and is not a fork.
    pub fn new_cluster(&self, name: &str) -> Cluster {
        let mut cluster = crate::new_cluster(name);
        let annotation = |time| [(EXPIRES_AT_ANNOTATION.to_owned(), format!("{time:.0}"))].into();
        cluster.metadata.annotations = self.expiry(Timestamp::now()).map(annotation);
        if self.access == Some(AccessMode::Private) {
            cluster.set_access_mode(AccessMode::Private);
        }
        cluster
    }

    /// Whether the run makes this public cluster private.
    pub fn restricts_access(&self, cluster: &Cluster) -> bool {
        self.access == Some(AccessMode::Private) && !cluster.is_private()
    }

    /// Makes an existing cluster private if the run asks for that, and returns it. Call this after a dry run, and before
    /// the run deploys anything.
    pub async fn restrict_access(&self, workspace: &Client, cluster: Cluster) -> Result<Cluster, Error> {
        if !self.restricts_access(&cluster) {
            return Ok(cluster);
        }
        crate::access::set_mode(workspace, cluster, AccessMode::Private).await
    }

    /// The expiry that a run at `now` sets.
    pub fn expiry(&self, now: Timestamp) -> Option<Timestamp> {
        Some(now + SignedDuration::from_secs(self.expires_after_seconds?.into()))
    }

    /// Writes the settings, and returns the updated cluster. `workspace` must be connected to the Cluster's workspace.
    pub async fn apply(&self, workspace: &Client, mut cluster: Cluster, is_new: bool) -> Result<Cluster, Error> {
        if let Some(patch) = self.patch(&cluster, is_new, Timestamp::now()) {
            cluster = workspace.patch("", name_of(&cluster), &Patch::Merge(patch)).await?;
        }
        Ok(cluster)
    }

    fn patch(&self, cluster: &Cluster, is_new: bool, now: Timestamp) -> Option<Value> {
        let mut patch = Value::Null;
        if let Some(expires_at) = self.expiry(now) {
            patch["metadata"]["annotations"][EXPIRES_AT_ANNOTATION] = format!("{expires_at:.0}").into();
        }
        if is_new && let Some(source) = &self.fork_of {
            patch["metadata"]["annotations"][FORK_OF_ANNOTATION] = source.as_str().into();
        }
        if let Some(origins) = self.origin.as_ref().and_then(|origin| origin.annotation(cluster)) {
            patch["metadata"]["annotations"][ORIGINS_ANNOTATION] = origins.into();
        }
        if let Some(mode) = self.sleep_mode {
            patch["spec"]["sleep"]["mode"] = json!(mode);
        }
        // A fork has the settings of its source, which may never sleep.
        if is_new && cluster.spec.sleep.after_seconds.is_none() {
            patch["spec"]["sleep"]["afterSeconds"] = SLEEP_AFTER_SECONDS.into();
        }
        if patch.is_null() {
            return None;
        }
        // Another cluster may have taken the name since it was checked.
        patch["metadata"]["uid"] = json!(cluster.metadata.uid);
        Some(patch)
    }
}

/// A permanent cluster can be a copy too, if it was imported or restored.
pub(crate) fn is_preview(cluster: &Cluster) -> bool {
    let has_source =
        cluster.metadata.annotations.iter().any(|annotations| annotations.contains_key(FORK_OF_ANNOTATION));
    cluster.is_copy() && (has_source || cluster.expires_at().is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_cluster_or_one_with_an_expiry_gets_an_expiry() {
        let settings = ClusterSettings { expires_after_seconds: Some(60), ..ClusterSettings::default() };
        let mut cluster = Cluster::default();
        settings.validate("pr-1", None).unwrap();
        assert!(settings.validate("prod", Some(&cluster)).unwrap_err().to_string().contains("has no expiry"));
        let fork = ClusterSettings { fork_of: Some("staging".to_owned()), ..ClusterSettings::default() };
        assert!(fork.validate("prod", Some(&cluster)).unwrap_err().to_string().contains("is not a fork"));

        let patch = settings.patch(&cluster, true, Timestamp::UNIX_EPOCH).unwrap();
        assert_eq!(patch["spec"]["sleep"]["afterSeconds"], SLEEP_AFTER_SECONDS);
        cluster.metadata.annotations = serde_json::from_value(patch["metadata"]["annotations"].clone()).unwrap();
        assert_eq!(cluster.expires_at(), Timestamp::from_second(60).ok());
        settings.validate("pr-1", Some(&cluster)).unwrap();
        assert_eq!(ClusterSettings::default().patch(&cluster, false, Timestamp::UNIX_EPOCH), None);
    }

    #[test]
    fn no_run_makes_a_private_cluster_public() {
        let with_access = |access| ClusterSettings { access, ..ClusterSettings::default() };
        let cluster = with_access(Some(AccessMode::Private)).new_cluster("pr-1");
        assert!(cluster.is_private());
        let patch = |access| with_access(access).patch(&cluster, false, Timestamp::UNIX_EPOCH);
        assert_eq!([None, Some(AccessMode::Private), Some(AccessMode::Public)].map(patch), [None, None, None]);
        let public = with_access(Some(AccessMode::Public));
        let error = public.validate("pr-1", Some(&cluster)).unwrap_err();
        assert!(error.to_string().contains("`cluster update pr-1 --access public`"), "{error}");
        public.validate("pr-1", Some(&Cluster::default())).unwrap();
        public.validate("pr-1", None).unwrap();
    }
}
