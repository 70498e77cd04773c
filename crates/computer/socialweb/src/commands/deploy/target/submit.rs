//! Submits an app or a project. The gateway first creates or forks its cluster.

use super::{Run, Target};
use crate::arguments::access::CopyFlags;
use crate::commands::cluster::isolation;
use anyhow::Result;
use deploy::project::{DeployedProject, Project};
use deploy::{ClusterSettings, Deployed};
use serde::Serialize;

impl Target {
    /// Creates the cluster if it is missing, and writes the objects.
    pub(in crate::commands::deploy) async fn deploy(&self, run: Run<'_>) -> Result<Deployed> {
        let call = self.procedure_call("deployImage", &run.settings.name, &run)?;
        if run.cluster_settings.fork_of.is_some() {
            return self.backend.call_with_fork(&call).await;
        }
        self.backend.session.call(&call).await
    }

    /// Like [`Self::deploy`], for a project.
    pub(crate) async fn deploy_project(
        &self,
        project: &Project,
        cluster_settings: &ClusterSettings,
        dry_run: bool,
    ) -> Result<DeployedProject> {
        #[derive(Serialize)]
        #[serde(rename_all = "camelCase")]
        struct Input<'a> {
            #[serde(flatten)]
            project: &'a Project,
            #[serde(flatten)]
            cluster_settings: &'a ClusterSettings,
            dry_run: bool,
        }
        let call =
            self.procedure_call("deployProject", &project.name, &Input { project, cluster_settings, dry_run })?;
        self.backend.call_with_fork(&call).await
    }

    /// Names the protections of a fork that the run has created.
    pub(in crate::commands::deploy) fn report_new_fork(&self, settings: &ClusterSettings, is_new: bool) {
        if is_new && settings.fork_of.is_some() {
            let flags = CopyFlags { access: settings.access, isolation: settings.isolation().into() };
            isolation::print_copy_note(&self.cluster, flags);
        }
    }

    /// Returns the outcome of a wait for a release, after it has named the connections that the cluster has blocked.
    pub(in crate::commands::deploy) async fn report_blocked(&self, outcome: Result<()>) -> Result<()> {
        isolation::print_blocked_connections(&self.backend, &self.cluster, outcome.is_err()).await;
        outcome
    }
}
