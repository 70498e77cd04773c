//! Submits a release that repeats an earlier one.

mod effects;

use crate::cluster_settings::is_preview;
use crate::objects::{self, Kind, deployed_at};
use crate::releases::{Draft, History, Origin, Record, Release, Submission, check_timeout};
use crate::removed_url::Restoration;
use crate::secrets::{self, Secrets, Values};
use crate::{Error, NAMESPACE, Outcome, check_name, urls};
use api::Cluster;
use controller_runtime::Client;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Selects the release of a rollback.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Rollback {
    /// The release to return to. The default is the last other one that has worked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// Refuses the rollback unless the current release has this [`Release::deployed_at`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_deployed_at: Option<String>,
    /// Also restores the secret values of that release.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub with_secrets: bool,
    /// Only returns the effects and the warnings.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// The time in which the release must work. The default is 600.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_seconds: Option<u32>,
    /// The [`Release::author`]. A gateway sets it from the caller.
    #[serde(skip)]
    pub author: Option<String>,
}

impl Rollback {
    /// Submits a release that repeats an earlier one of the app `name`, and does not wait for its rollout. The volumes stay
    /// mounted. Returns the earlier release, with the [`Release::deployed_at`] of the new one. If `cluster` is a preview, it
    /// warns of a release that comes from its source.
    pub async fn run(&self, client: &Client, cluster: &Cluster, name: &str) -> Result<Release, Error> {
        check_name(name)?;
        check_timeout(self.timeout_seconds)?;
        crate::retry_conflicts(|| self.attempt(client, cluster, name)).await
    }

    async fn attempt(&self, client: &Client, cluster: &Cluster, name: &str) -> Result<Release, Error> {
        let deployments = client.dynamic(Kind::Deployment.api_kind());
        let mut deployment = deployments.get(NAMESPACE, name).await?.ok_or_else(|| Error::NotFound(name.to_owned()))?;
        objects::check_editable(Kind::Deployment, name, &deployment)?;
        if self.if_deployed_at.as_ref().is_some_and(|expected| expected != deployed_at(&deployment)) {
            return Err(Error::Conflict(format!("another run has deployed {name} in the meantime")));
        }
        let history = History::read(client, &deployment).await?;
        if crate::command::runs_once(&history.current().template) {
            return Err(Error::Invalid(format!("{name} is a one-time service, so it has no Pods to roll back")));
        }
        let target = self.select(name, &history)?;
        let secrets = Secrets::read(client, name, history.last_working()).await?;
        let recorded = match &target.description.secret {
            Some(secret) => secrets::read_values(client, name, secret).await?,
            None => None,
        };
        let mut values = secrets.current_values(history.last_working());
        let current_values = values.clone().unwrap_or_default();
        let differing = differing_keys(name, target, &current_values, recorded.as_ref());
        let mut release = Release::of(target, false);
        let mut submission = Submission {
            origin: Origin::Rollback,
            author: self.author.clone(),
            timeout_seconds: self.timeout_seconds,
            source: Some(target.number),
            ..Submission::default()
        };
        // A Pod must not run without a value or a file that its release reads.
        let is_restored = |key: &String| {
            self.with_secrets || key.starts_with(secrets::CONFIG_KEY_PREFIX) || !current_values.contains_key(key)
        };
        let (restored, kept): (Vec<String>, Vec<String>) = differing.into_iter().partition(is_restored);
        let number = target.number;
        let warn = |key: &String| {
            let command = format!("app rollback {name} --to {number} --with-secrets");
            format!(
                "the secret {key} has another value than in release {number}, and keeps it (CLI: `{command}` restores it)"
            )
        };
        release.warnings = kept.iter().map(warn).collect();
        match &recorded {
            Some(recorded) if self.with_secrets || !restored.is_empty() => {
                values = Some(secrets::with_entries(current_values, &restored, recorded));
            }
            Some(_) => {}
            None => self.check_unrecorded(name, target, &restored)?,
        }
        submission.changed_secrets.clone_from(&restored);
        if let Some(cause) = &target.findings.cause {
            release.warnings.push(format!("release {} has failed before: {cause}", target.number));
        }
        if is_from_source(target, &history, cluster) {
            release.warnings.push(format!(
                "release {} comes from the cluster that this preview was forked from, and lacks the preview's changes",
                target.number
            ));
        }
        if let Some(trial) = history.trial() {
            trial.undo_scaling(&mut deployment);
        }
        let mut template = target.template.clone();
        objects::pin_image(&mut template, target.findings.digest.as_deref());
        secrets::refer_to_shared(&mut template, name);
        // With an outdated URL, the controller would replace this release at once.
        let urls = urls::read(client, cluster, &template).await?;
        urls::set_values(&mut template, &urls);
        objects::keep_volumes(&deployment["spec"]["template"], &mut template);
        let mut current = deployment["spec"]["template"].clone();
        objects::pin_image(&mut current, history.current().findings.digest.as_deref());
        release.effects = effects::describe(client, &current, &template, &restored, number).await?;
        let mut restoration = None;
        if objects::has_url(&template) {
            restoration = Restoration::read(client, cluster, &deployment).await?;
            release.effects.extend(restoration.as_ref().map(Restoration::describe));
        }
        if self.dry_run {
            return Ok(Release { template, ..release });
        }
        if let Some(restoration) = restoration {
            restoration.write(client).await?;
        }
        if let Some(values) = &values
            && history.last_working().is_none()
        {
            secrets.update_shared(client, &restored, values).await?;
        }
        objects::replace_template(&mut deployment, template);
        let now = Timestamp::now();
        Draft { deployment, values, submission }.submit(client, &secrets, now).await?;
        release.deployed_at = now.to_string();
        Ok(release)
    }

    /// Refuses a rollback that needs secret values which `target` has not recorded.
    fn check_unrecorded(&self, app: &str, target: &Record, missing: &[String]) -> Result<(), Error> {
        let problem = format!("the secret values of release {} are not recorded", target.number);
        if !missing.is_empty() {
            let keys = missing.join(", ");
            return Err(Error::Invalid(format!("{problem}, and it needs {keys:.512}; add those secrets first")));
        }
        if self.with_secrets && !secrets::references(&target.template, app).is_empty() {
            let error = Error::Invalid(format!("{problem}; roll back without them"));
            return Err(error.with_cli_hint(", by omitting --with-secrets"));
        }
        Ok(())
    }

    fn select<'a>(&self, name: &str, history: &'a History) -> Result<&'a Record, Error> {
        let Some(number) = self.revision else {
            // A caller without a timeout does not watch the judgement, so it cannot know that a failed run is undone already.
            let newest = history.newest_run();
            let is_undone = newest.outcome == Outcome::Failed && !objects::has_claims(&newest.template["spec"]);
            if let Some(serving) = history.last_working().filter(|_| is_undone && self.timeout_seconds.is_none()) {
                return Ok(serving);
            }
            let missing = || Error::Invalid(format!("{name} has no earlier release that has worked"));
            return history.previous().ok_or_else(missing);
        };
        let missing = || {
            Error::Invalid(format!("{name} has no release {number}")).with_cli_hint("; `app get` lists its releases")
        };
        history.records.iter().find(|record| record.number == number).ok_or_else(missing)
    }
}

/// Whether `cluster` is a preview, and `target` is a release of its source or repeats one.
fn is_from_source(target: &Record, history: &History, cluster: &Cluster) -> bool {
    let original = history.records.iter().find(|record| record.number == target.original_number());
    is_preview(cluster) && original.unwrap_or(target).is_copied(cluster)
}

/// Returns the keys that `target` reads, and that have another value now. Of unrecorded values, only the absence is known.
fn differing_keys(app: &str, target: &Record, current: &Values, recorded: Option<&Values>) -> Vec<String> {
    let keys: BTreeSet<&str> = secrets::references(&target.template, app).into_iter().map(|(_, key)| key).collect();
    let differs = |key: &&str| match recorded {
        Some(recorded) => recorded.get(*key) != current.get(*key),
        None => !current.contains_key(*key),
    };
    keys.into_iter().filter(differs).map(str::to_owned).collect()
}
