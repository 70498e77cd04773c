//! Selects the state from which a run takes the settings that it omits.

use crate::cluster_settings::is_preview;
use crate::objects::{self, Kind, MANAGED_BY_LABEL, MANAGER, Objects};
use crate::releases::{Draft, History, Origin, Outcome, Record, SUBMISSION_ANNOTATION, Submission};
use crate::secrets::{self, Secrets, Values};
use crate::{Error, Settings};
use api::Cluster;
use controller_runtime::Client;

#[derive(Default)]
pub(super) struct Base {
    /// The current objects, with the template and the secret values of the base release.
    pub(super) objects: Objects,
    pub(super) secrets: Secrets,
    /// `None` for a new app.
    pub(super) history: Option<History>,
    /// The run of the pending release, if that is the base.
    pub(super) pending: Option<Submission>,
    /// The secret values that the app has once its pending release has worked. `None` if no such release follows a
    /// working one.
    pub(super) pending_values: Option<Values>,
}

impl Base {
    pub(super) async fn read(client: &Client, settings: &Settings, current: &Objects) -> Result<Self, Error> {
        let app = settings.name.as_str();
        let mut objects = current.clone();
        let mut history = None;
        let mut pending = None;
        let mut unjudged = None;
        if let Some(deployment) = objects.get_mut(&(Kind::Deployment, app.to_owned())) {
            objects::check_editable(Kind::Deployment, app, deployment)?;
            let history = history.insert(History::read(client, deployment).await?);
            let mut template = history.base().template.clone();
            if history.base().number != history.current().number {
                let trial = history.trial().unwrap_or_default();
                trial.undo_scaling(deployment);
                if history.current().outcome != Outcome::Failed {
                    unjudged = Some(trial.clone());
                }
                if settings.is_from_form && unjudged.is_some() {
                    // The other services of that run would return to their earlier releases.
                    if trial.project.is_some() {
                        let message = format!("the project of {app} is being deployed; try again when that has ended");
                        return Err(Error::Conflict(message));
                    }
                    template = history.current().template.clone();
                    pending = Some(trial);
                } else if trial.project.is_none() {
                    objects::keep_volumes(&deployment["spec"]["template"], &mut template);
                }
            }
            secrets::refer_to_shared(&mut template, app);
            if let Some(annotations) = template.pointer_mut("/metadata/annotations") {
                objects::remove(annotations, SUBMISSION_ANNOTATION);
            }
            objects::replace_template(deployment, template);
        }
        let last_working = history.as_ref().and_then(History::last_working);
        let secrets = Secrets::read(client, app, last_working).await?;
        let mut values = secrets.current_values(last_working);
        let mut pending_values = None;
        if let Some(trial) = &unjudged
            && let Some(name) = &trial.secret
            && let Some(submitted) = secrets::read_values(client, app, name).await?
        {
            let working_values = values.clone().unwrap_or_default();
            pending_values = Some(secrets::with_entries(working_values, &trial.changed_secrets, &submitted));
            if pending.is_some() {
                values.clone_from(&pending_values);
            }
        }
        if let Some(values) = values {
            let name = secrets::shared_name(app);
            let missing = secrets::new_secret(app, &name, &values);
            let secret = objects.entry((Kind::Secret, name)).or_insert(missing);
            if secrets.shared.is_some() {
                secret["metadata"]["labels"][MANAGED_BY_LABEL] = MANAGER.into();
            }
            if objects::is_managed(secret) {
                secret["data"] = values.into();
            }
        }
        Ok(Self { objects, secrets, history, pending, pending_values })
    }

    pub(super) fn has_working_release(&self) -> bool {
        self.last_working().is_some()
    }

    fn last_working(&self) -> Option<&Record> {
        self.history.as_ref()?.last_working()
    }

    /// Names the changes that the run drops, or the failed release whose settings it keeps.
    pub(super) fn warning(&self) -> Option<String> {
        if self.pending.is_some() {
            return None;
        }
        let history = self.history.as_ref()?;
        let current = history.current();
        let number = current.number;
        if history.base().number == number {
            let message =
                format!("no release has worked yet, so omitted settings come from the failed release {number}");
            return (current.outcome == Outcome::Failed).then_some(message);
        }
        if current.description.changes.is_empty() || current.description.origin == Origin::Return {
            return None;
        }
        Some(format!(
            "release {number} has not worked, so omitted settings come from release {}, without its changes ({})",
            history.base().number,
            current.description.changes.join(", ")
        ))
    }

    /// Returns the release that has the Deployment and the Secret of `desired`.
    pub(super) fn draft(&self, cluster: &Cluster, settings: &Settings, desired: &Objects) -> Draft {
        let deployment_key = (Kind::Deployment, settings.name.clone());
        let secret_key = (Kind::Secret, secrets::shared_name(&settings.name));
        let values = desired.get(&secret_key).map(secrets::values_of);
        let mut old_values = self.objects.get(&secret_key).map(secrets::values_of).unwrap_or_default();
        // The shared Secret gets only the changed keys, and still lacks those of the pending release.
        if self.pending.is_some() {
            old_values = self.secrets.current_values(self.last_working()).unwrap_or_default();
        }
        let replicas_in = |objects: &Objects| objects.get(&deployment_key)?["spec"]["replicas"].as_u64();
        let replicas = replicas_in(&self.objects).zip(replicas_in(desired)).filter(|(before, after)| before != after);
        // The server's release for the URLs of a fork still has the source's image.
        let mut records = self.history.iter().flat_map(|history| &history.records);
        let last_run =
            records.find(|record| record.outcome == Outcome::Worked && record.description.origin != Origin::UrlChange);
        let mut submission = Submission {
            origin: Origin::Deploy,
            author: settings.author.clone(),
            timeout_seconds: settings.timeout_seconds,
            changed_secrets: values.iter().flat_map(|values| secrets::differing_keys(&old_values, values)).collect(),
            replicas: replicas.map(|(before, after)| [before, after]),
            replaces_source: is_preview(cluster) && last_run.is_some_and(|record| record.is_copied(cluster)),
            ..Submission::default()
        };
        let mut deployment = desired.get(&deployment_key).cloned().unwrap_or_default();
        if self.has_working_release() && !submission.replaces_source {
            submission.defer_scale_down(&mut deployment);
        }
        Draft { deployment, values, submission }
    }
}
