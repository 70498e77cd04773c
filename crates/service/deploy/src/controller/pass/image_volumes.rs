//! Adds the volumes that a node has found in the image of a release, and without which it does not start the container.

use super::{Pass, is_refusal};
use crate::objects::{self, Kind, deployed_at, template_deployed_at};
use crate::releases::{Findings, SUBMISSION_ANNOTATION, Submission, pause};
use crate::rollout::is_active;
use crate::{Error, NAMESPACE, Outcome, Step, claims, command, container_data};
use node_api::image_volumes::Report;
use serde_json::{Value, json};

impl Pass<'_> {
    /// Returns whether it has changed the release or its outcome.
    pub(super) async fn add_image_volumes(&self) -> Result<bool, Error> {
        let template = &self.deployment["spec"]["template"];
        let waits_for_command = pause::is_paused(self.deployment) && command::has_command(template);
        let job = waits_for_command.then(|| command::release_job_name(self.name, template));
        let command_pods = match &job {
            Some(job) => command::list_pods(self.client, job).await?,
            None => Vec::new(),
        };
        let is_current = |pod: &&Value| is_active(pod) && template_deployed_at(pod) == deployed_at(self.deployment);
        let mut pods = self.pods.iter().chain(&command_pods).filter(is_current);
        let Some(report) = pods.find_map(|pod| objects::reported_volumes(pod, template)) else { return Ok(false) };
        // The Job is created again, with the volumes.
        if let Some(job) = &job {
            command::delete_job_and_pods(self.client, job).await?;
        }
        let Some(cause) = self.try_to_mount(&report).await? else { return Ok(true) };
        if self.history.current().outcome != Outcome::Pending {
            return Ok(false);
        }
        self.fail(Findings { cause: Some(cause), step: Some(Step::Image), ..Findings::default() }).await?;
        Ok(true)
    }

    /// Returns the cause if the volumes are refused.
    async fn try_to_mount(&self, report: &Report) -> Result<Option<String>, Error> {
        let template = &self.deployment["spec"]["template"];
        if let Some(working) = self.history.last_working()
            && let Err(error) = objects::check_moved_volumes(self.name, &working.template, template, report)
        {
            return Ok(Some(error.to_string()));
        }
        if let Err(error) = container_data::check(self.cluster, self.deployment, self.pods, &report.missing) {
            return Ok(Some(error.to_string()));
        }
        let cause = match self.mount(&report.missing).await {
            Ok(()) => return Ok(None),
            Err(Error::Client(error)) if !is_refusal(&error) => return Err(error.into()),
            Err(Error::VolumeRefused { cause, .. }) => cause,
            Err(Error::WithCliHint { error, .. }) => error.to_string(),
            Err(error) => error.to_string(),
        };
        Ok(Some(format!(
            "cannot create the volumes of the image at {:.256}: {cause:.512}. To run without one, remove its path \
             (CLI: pass --unset PATH)",
            report.missing.join(", ")
        )))
    }

    async fn mount(&self, paths: &[String]) -> Result<(), Error> {
        let mut deployment = self.deployment.clone();
        for claim in objects::mount_volumes(&mut deployment, paths)? {
            claims::ensure(self.client, &claim).await?;
        }
        // The run keeps its time, so its client goes on waiting for it.
        if let Some(trial) = self.history.trial() {
            let submission = json!(Submission { has_image_volumes: true, ..trial }).to_string();
            objects::set_annotation(&mut deployment["spec"]["template"], SUBMISSION_ANNOTATION, &submission);
        }
        self.client.dynamic(Kind::Deployment.api_kind()).update(NAMESPACE, self.name, &deployment).await?;
        Ok(())
    }
}
