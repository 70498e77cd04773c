//! Adds the volumes that a node has found in the image of a release, and without which it does not start the container.

use super::{Pass, is_refusal};
use crate::objects::{self, Kind, deployed_at, template_deployed_at};
use crate::releases::{Findings, SUBMISSION_ANNOTATION, Submission, pause};
use crate::rollout::is_active;
use crate::{Error, NAMESPACE, Outcome, Step, claims, command};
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
        let pods = self.pods.iter().chain(&command_pods).filter(is_current);
        let Some(paths) = pods.map(|pod| objects::reported_volumes(pod, template)).find(|paths| !paths.is_empty())
        else {
            return Ok(false);
        };
        // The Job is created again, with the volumes.
        if let Some(job) = &job {
            command::delete_job_and_pods(self.client, job).await?;
        }
        let cause = match self.mount(&paths).await {
            Ok(()) => return Ok(true),
            Err(Error::Client(error)) if !is_refusal(&error) => return Err(error.into()),
            Err(Error::VolumeRefused { cause, .. }) => cause,
            Err(error) => error.to_string(),
        };
        if self.history.current().outcome != Outcome::Pending {
            return Ok(false);
        }
        let cause = format!(
            "cannot create the volumes of the image at {:.256}: {cause:.512}. To run without one, pass --unset PATH",
            paths.join(", ")
        );
        self.fail(Findings { cause: Some(cause), step: Some(Step::Image), ..Findings::default() }).await?;
        Ok(true)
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
