//! The settings in which a copy can differ from its source from its first moment.

use super::staging::NewCluster;
use crate::storage::encoding::Stored;
use crate::storage::meta;
use api::access::{AccessMode, MODE_ANNOTATION};
use api::outbound::{self, Outbound, SUSPENDED_CRON_JOB_ANNOTATION};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;

const CRON_JOBS_PREFIX: &str = "batch/cronjobs/";

impl NewCluster {
    /// Creates the Cluster with this access mode.
    pub fn set_access_mode(&mut self, mode: AccessMode) {
        self.object["metadata"]["annotations"][MODE_ANNOTATION] = mode.as_str().into();
    }

    /// Creates the Cluster with its outbound connections blocked.
    pub fn block_outbound(&mut self) {
        self.object["metadata"]["annotations"][outbound::ANNOTATION] = Outbound::Block.as_str().into();
    }

    /// Makes [`Self::stage`] set `spec.suspend` of each CronJob, and mark those that were not suspended.
    pub fn suspend_cron_jobs(&mut self) {
        self.suspends_cron_jobs = Some(true);
    }

    /// Makes [`Self::stage`] resume the CronJobs that have this mark, because the source is a copy too.
    pub fn resume_cron_jobs(&mut self) {
        self.suspends_cron_jobs = Some(false);
    }

    pub(super) fn write_suspensions(&mut self) -> Result<(), ApiError> {
        let Some(suspends) = self.suspends_cron_jobs else { return Ok(()) };
        let resource = GroupResource { group: "batch".to_owned(), resource: "cronjobs".to_owned() };
        let Some(kind) = self.registry.definitions().resource(&resource) else { return Ok(()) };
        for (_, value) in self.content.objects.iter_mut().filter(|(path, _)| path.starts_with(CRON_JOBS_PREFIX)) {
            let Some(stored) = Stored::decode(value)?.object() else { continue };
            let mut cron_job = stored.parse()?;
            let is_marked = cron_job["metadata"]["annotations"][SUSPENDED_CRON_JOB_ANNOTATION] == "true";
            if suspends && cron_job["spec"]["suspend"] != true {
                cron_job["metadata"]["annotations"][SUSPENDED_CRON_JOB_ANNOTATION] = "true".into();
            } else if !suspends && is_marked {
                meta::object_mut(&mut cron_job["metadata"], "annotations").remove(SUSPENDED_CRON_JOB_ANNOTATION);
            } else {
                continue;
            }
            meta::object_mut(&mut cron_job, "spec").insert("suspend".into(), suspends.into());
            *value = kind.encode(&cron_job).bytes();
        }
        Ok(())
    }
}
