//! Stores the records of an app's releases, and deletes those beyond its history.

use crate::objects::{Kind, NAME_LABEL, managed_selector};
use crate::releases::{History, Origin, Record, Submission, revisions};
use crate::secrets::{self, Secrets};
use crate::{NAMESPACE, Outcome, ignore_not_found, text};
use controller_runtime::{Client, ClientError, DeleteOptions, ListOptions};
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeSet;

/// A release Secret that no record names may belong to a run that has yet to write the Deployment.
const UNUSED_SECRET_AGE: SignedDuration = SignedDuration::from_mins(5);

/// Ends the records that another release has replaced, and creates the missing ones.
pub(super) async fn store(client: &Client, deployment: &Value, history: &mut History) -> Result<(), ClientError> {
    let current = history.current().number;
    for record in &mut history.records {
        if record.outcome == Outcome::Pending && record.number != current {
            record.conclude(client, Outcome::Replaced, &record.findings).await?;
            record.outcome = Outcome::Replaced;
        }
    }
    let last_working = history.last_working().map(|record| record.number);
    let mut missing: Vec<&mut Record> =
        history.records.iter_mut().filter(|record| record.object_name.is_none()).collect();
    // Once one record exists, no others are derived from the ReplicaSets.
    missing.sort_by_key(|record| Some(record.number) != last_working);
    let has_new_records = !missing.is_empty();
    for record in missing {
        let is_needed = record.number == current || Some(record.number) == last_working;
        if is_needed && record.description.secret.is_none() {
            store_with_values(client, deployment, record).await?;
        } else {
            record.store(client, deployment).await?;
        }
    }
    Record::remove_from_deployment(client, deployment).await?;
    if has_new_records {
        prune(client, text(&deployment["metadata"]["name"]), history).await?;
    }
    Ok(())
}

/// Stores the record of a template that reads the shared Secret, with a copy of the values that it reads now.
async fn store_with_values(client: &Client, deployment: &Value, record: &mut Record) -> Result<(), ClientError> {
    let app = text(&deployment["metadata"]["name"]);
    let secrets = Secrets::read(client, app, Some(record)).await?;
    let Some(mut values) = secrets.shared_values() else { return record.store(client, deployment).await };
    let references = secrets::references(&record.template, app);
    let other_name = references.iter().map(|(name, _)| *name).find(|name| secrets::is_release_name(app, name));
    if let Some(other_name) = other_name
        && let Some(other) = secrets::read_values(client, app, other_name).await?
    {
        let keys = references.iter().filter(|(name, _)| *name == other_name).map(|(_, key)| (*key).to_owned());
        values = secrets::with_entries(values, &keys.collect::<Vec<_>>(), &other);
    }
    let name = secrets.store(client, &values).await?;
    record.description.secret = Some(name.clone());
    let stored = record.store(client, deployment).await;
    if let Err(error) = &stored {
        secrets.discard(client, &name, error).await;
        record.description.secret = None;
    }
    stored
}

/// Gives the shared Secret the values of the current run, because each later run starts from it.
pub(super) async fn update_shared_secret(
    client: &Client,
    deployment: &Value,
    history: &History,
) -> Result<(), ClientError> {
    let record = history.current();
    let changes_secrets = |trial: &Submission| trial.origin != Origin::SecretEdit && history.last_working().is_some();
    if let Some(trial) = history.trial().filter(changes_secrets) {
        let secrets = Secrets::read(client, text(&deployment["metadata"]["name"]), Some(record)).await?;
        if let Some(values) = secrets.release_values() {
            secrets.update_shared(client, &trial.changed_secrets, values).await?;
        }
    }
    Ok(())
}

/// Deletes the excess records, and the release Secrets that no other record needs.
async fn prune(client: &Client, app: &str, history: &History) -> Result<(), ClientError> {
    #[derive(Deserialize)]
    struct Head {
        metadata: Value,
    }
    let (kept, excess) = history.split_excess();
    for name in excess.iter().filter_map(|record| record.object_name.as_deref()) {
        ignore_not_found(revisions(client).delete(NAMESPACE, name, &DeleteOptions::default()).await)?;
    }
    let needed = secrets_of(&kept, app);
    let released = secrets_of(&excess, app);
    let api = client.dynamic(Kind::Secret.api_kind());
    let selector = ListOptions::labels(format!("{},{NAME_LABEL}={app}", managed_selector()));
    let mut unused = Vec::new();
    let now = Timestamp::now();
    let select = |Head { metadata }: Head| {
        let name = text(&metadata["name"]);
        let created_at = text(&metadata["creationTimestamp"]).parse::<Timestamp>();
        let is_old = created_at.is_ok_and(|time| now.duration_since(time) > UNUSED_SECRET_AGE);
        if secrets::is_release_name(app, name) && !needed.contains(name) && (is_old || released.contains(name)) {
            unused.push(name.to_owned());
        }
    };
    api.list_partial(NAMESPACE, &selector, select).await?;
    for name in unused {
        ignore_not_found(api.delete(NAMESPACE, &name, &DeleteOptions::default()).await)?;
    }
    Ok(())
}

fn secrets_of<'a>(records: &[&'a Record], app: &str) -> BTreeSet<&'a str> {
    let mut names = BTreeSet::new();
    for &record in records {
        names.extend(record.description.secret.as_deref());
        names.extend(secrets::references(&record.template, app).into_iter().map(|(name, _)| name));
    }
    names
}
