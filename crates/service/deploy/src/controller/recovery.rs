//! The controller's own writes of a Deployment's spec: the return from a failed release, the deferred number of replicas,
//! and the releases of an edited Secret and of a changed URL.

use crate::objects::{self, Kind, find_container};
use crate::releases::{Draft, History, Origin, Record, Submission, pause};
use crate::secrets::{self, Secrets};
use crate::{Error, NAMESPACE, Outcome, command, text, urls};
use api::Cluster;
use controller_runtime::{Action, Client, ClientError};
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

const SERVER_AUTHOR: &str = "server";
/// The time after which the values of a failed edit of the shared Secret are tried again. It doubles with each failure.
const FIRST_RETRY_DELAY: SignedDuration = SignedDuration::from_mins(1);
const MAX_RETRY_DOUBLINGS: usize = 8;

/// Replaces the current release, which has failed, with the last one that worked. Pods of that one keep running.
pub(super) async fn return_to_fallback(client: &Client, deployment: &Value, history: &History) -> Result<(), Error> {
    let Some((trial, fallback)) = history.trial().zip(history.fallback()) else { return Ok(()) };
    let app = text(&deployment["metadata"]["name"]);
    let secrets = Secrets::read(client, app, Some(fallback)).await?;
    if trial.origin == Origin::SecretEdit {
        undo_secret_edit(client, app, &trial, &secrets).await?;
    }
    let has_started = !pause::is_paused(deployment);
    let mut deployment = deployment.clone();
    trial.undo_scaling(&mut deployment);
    // If neither the run nor the return could start a container, the volumes may be the cause, and have no new data.
    // A project's run may have replaced a volume, and its next one mounts those that it names.
    let is_exact = trial.origin == Origin::Return || trial.project.is_some() || !has_started;
    let template = if is_exact { fallback.template.clone() } else { adapt(fallback, history.current()) };
    let is_unchanged = template == fallback.template;
    objects::replace_template(&mut deployment, template);
    if is_unchanged {
        client.dynamic(Kind::Deployment.api_kind()).update(NAMESPACE, app, &deployment).await?;
        return Ok(());
    }
    let submission = Submission {
        origin: Origin::Return,
        author: Some(SERVER_AUTHOR.to_owned()),
        source: Some(fallback.number),
        ..Submission::default()
    };
    let values = secrets.release_values().cloned();
    Draft { deployment, values, submission }.submit(client, &secrets, Timestamp::now()).await
}

/// Sets the lower number of replicas that the current run has deferred.
pub(super) async fn apply_deferred_scaling(
    client: &Client,
    deployment: &Value,
    history: &History,
) -> Result<(), ClientError> {
    let Some(replicas) = history.trial().and_then(|trial| trial.deferred_replicas(deployment)) else { return Ok(()) };
    let mut scaled = deployment.clone();
    scaled["spec"]["replicas"] = replicas.into();
    let app = text(&deployment["metadata"]["name"]);
    client.dynamic(Kind::Deployment.api_kind()).update(NAMESPACE, app, &scaled).await?;
    Ok(())
}

/// Returns the template of `fallback` with the volumes of `failed`. If their tag has moved, it names the earlier digest.
fn adapt(fallback: &Record, failed: &Record) -> Value {
    let mut template = fallback.template.clone();
    objects::keep_volumes(&failed.template, &mut template);
    let image_of = |record: &Record| find_container(&record.template["spec"]["containers"])["image"].clone();
    let has_other_digest = failed.findings.digest.is_some() && failed.findings.digest != fallback.findings.digest;
    if has_other_digest && image_of(failed) == image_of(fallback) {
        objects::pin_image(&mut template, fallback.findings.digest.as_deref());
    }
    template
}

/// Gives the shared Secret its earlier values, apart from those that were edited again.
async fn undo_secret_edit(client: &Client, app: &str, trial: &Submission, secrets: &Secrets) -> Result<(), Error> {
    let failed = secrets::read_values(client, app, trial.secret.as_deref().unwrap_or_default()).await?;
    if let Some(failed) = failed
        && let Some(shared) = secrets.shared_values()
        && let Some(earlier) = secrets.release_values()
    {
        let mut keys = trial.changed_secrets.clone();
        keys.retain(|key| shared.get(key) == failed.get(key));
        secrets.update_shared(client, &keys, earlier).await?;
    }
    Ok(())
}

/// Submits a release if the shared Secret has other values than the current release reads. Returns `None` if it has not, or
/// else when the next pass is due.
pub(super) async fn release_secret_edit(
    client: &Client,
    deployment: &Value,
    history: &History,
) -> Result<Option<Action>, Error> {
    let app = text(&deployment["metadata"]["name"]);
    let current = history.current();
    let references = secrets::references(&current.template, app);
    // The values of a run differ from the shared ones until it has worked, unless no release has.
    let is_failed_first = current.outcome == Outcome::Failed && history.last_working().is_none();
    // Only a project's run starts these in the right order.
    let is_stopped = pause::is_paused(deployment) && history.trial().is_some_and(|trial| trial.project.is_some());
    if is_stopped || command::runs_once(&current.template) {
        return Ok(None);
    }
    if references.is_empty() || (history.trial().is_some() && !is_failed_first) {
        return Ok(None);
    }
    let secrets = Secrets::read(client, app, Some(current)).await?;
    let Some(shared) = secrets.shared_values() else { return Ok(None) };
    let mut changed_secrets = secrets::differing_keys(&shared, &secrets.release_values().cloned().unwrap_or_default());
    changed_secrets.retain(|changed| references.iter().any(|(_, key)| key == changed));
    if changed_secrets.is_empty() {
        return Ok(None);
    }
    // A program that owns the Secret writes its values again after each return.
    let newest = history.newest_run();
    if newest.outcome == Outcome::Failed
        && newest.description.origin == Origin::SecretEdit
        && let Some(name) = &newest.description.secret
        && secrets::read_values(client, app, name).await?.as_ref() == Some(&shared)
        && let Some(delay) = time_until_retry(history, Timestamp::now())
    {
        return Ok(Some(Action::After(delay.unsigned_abs())));
    }
    let deployment = deployment.clone();
    let submission = Submission { origin: Origin::SecretEdit, changed_secrets, ..Submission::default() };
    Draft { deployment, values: Some(shared), submission }.submit(client, &secrets, Timestamp::now()).await?;
    Ok(Some(Action::Done))
}

/// Submits a release if the current one, which has worked, has an outdated URL in a variable.
pub(super) async fn release_url_change(
    client: &Client,
    cluster: &Cluster,
    deployment: &Value,
    history: &History,
) -> Result<(), Error> {
    let current = history.current();
    let urls = urls::read(client, cluster, &current.template).await?;
    let with_urls = |record: &Record| {
        let mut template = record.template.clone();
        urls::set_values(&mut template, &urls);
        template
    };
    let template = with_urls(current);
    let newest = history.newest_run();
    let is_failed_change = newest.outcome == Outcome::Failed && newest.description.origin == Origin::UrlChange;
    if template == current.template
        || command::runs_once(&template)
        || (is_failed_change && with_urls(newest) == newest.template)
    {
        return Ok(());
    }
    let secrets = Secrets::read(client, text(&deployment["metadata"]["name"]), Some(current)).await?;
    let mut deployment = deployment.clone();
    objects::replace_template(&mut deployment, template);
    let submission =
        Submission { origin: Origin::UrlChange, author: Some(SERVER_AUTHOR.to_owned()), ..Submission::default() };
    let values = secrets.release_values().cloned();
    Draft { deployment, values, submission }.submit(client, &secrets, Timestamp::now()).await
}

fn time_until_retry(history: &History, now: Timestamp) -> Option<SignedDuration> {
    let is_failed_edit =
        |record: &&Record| record.outcome == Outcome::Failed && record.description.origin == Origin::SecretEdit;
    let earlier_failures = history.records.iter().take_while(is_failed_edit).count().saturating_sub(1);
    let delay = FIRST_RETRY_DELAY * (1_i32 << earlier_failures.min(MAX_RETRY_DOUBLINGS));
    let elapsed = now.duration_since(history.newest_run().deployed_at().parse().ok()?);
    Some(delay - elapsed).filter(|remaining| remaining.is_positive() && !elapsed.is_negative())
}
