//! Publishes and withdraws the record of an AtprotoRecord.
//!
//! The record names its object in the field `managedBy`, so one write stores both the content and the ownership. An
//! object changes only a record that names it, and always by compare-and-swap. Its finalizer precedes the first write.

use super::object::Object;
use super::types::{DeletionPolicy, Publication, RecordSpec};
use super::{Key, Records, UNAVAILABLE, unavailable};
use crate::status::Problem;
use atproto::{Did, data};
use controller_runtime::{Action, BoxError};
use jiff::{SignedDuration, Timestamp};
use market::{ErrorKind, Repository};
use market_protocol::records::Vouch;
use market_protocol::{RecordType, RecordUri};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

pub(super) const MANAGER_FIELD: &str = "managedBy";
/// The time between two reads of a published record.
const VERIFY_INTERVAL: Duration = Duration::from_secs(300);
const RETRY_DELAY: Duration = Duration::from_secs(15);
/// How long a write whose response was lost may still take effect.
const LATE_WRITE_PERIOD: SignedDuration = SignedDuration::from_secs(30);
const REJECTED: &str = "Rejected";
const WITHDRAWN: &str = "Withdrawn";

pub(super) async fn reconcile(records: &Records, key: &Key) -> Result<Action, BoxError> {
    let Some(mut object) = Object::<RecordSpec>::get(&records.client, key).await? else { return Ok(Action::Done) };
    let problem = if object.metadata.deletion_timestamp.is_none() {
        publish(records, &mut object).await.err()
    } else if !object.has_finalizer() {
        return Ok(Action::Done);
    } else {
        let Err(problem) = withdraw(records, &object).await else {
            object.remove_finalizer().await?;
            return Ok(Action::Done);
        };
        Some(problem)
    };
    object.report(problem.as_ref()).await?;
    match problem {
        Some(Problem { reason: UNAVAILABLE, message }) => Err(message.into()),
        None | Some(Problem { reason: REJECTED | WITHDRAWN, .. }) => Ok(Action::After(VERIFY_INTERVAL)),
        Some(_) => Ok(Action::After(RETRY_DELAY)),
    }
}

async fn publish(records: &Records, object: &mut Object<RecordSpec>) -> Result<(), Problem> {
    let uri = record_uri(&records.active_owner(&object.key.account)?, &object.spec)?;
    let manager = manager(&records.server_id, &object.key.name);
    let created_at = object.metadata.creation_timestamp.as_ref().map_or(Timestamp::UNIX_EPOCH, |time| time.0);
    let value = content(&object.spec, &manager, created_at);
    let current = records.contracts.network().record(&uri).await.map_err(unavailable)?;
    if !current.as_ref().is_some_and(|record| record.value[MANAGER_FIELD] == manager) {
        object.status.observed.uri = None;
        // The CID of a vouch stays, because it shows that the object has published it.
        let is_vouch = object.spec.collection == Vouch::NSID && value["kind"] != "denounce";
        if !is_vouch {
            object.status.observed.cid = None;
        }
        if current.is_some() {
            let message = format!("another object or application has written {uri}; delete that record or this object");
            return Err(Problem::new("Conflict", message));
        }
        if object.status.observed.cid.is_some() {
            let message = "the vouch has been removed; to publish it again, delete this object and create it again";
            return Err(Problem::new(WITHDRAWN, message));
        }
    }
    let cid = match current {
        // The data model has several JSON forms for one value.
        Some(record) if data::from_json(&record.value) == data::from_json(&value) => {
            object.add_finalizer().await?;
            record.cid
        }
        _ => write(records, object, &uri, current.map(|record| record.cid), &value).await?,
    };
    object.status.observed = Publication { uri: Some(uri.to_string()), cid: Some(cid), write_started_at: None };
    Ok(())
}

/// Returns the record's new CID.
async fn write(
    records: &Records,
    object: &mut Object<RecordSpec>,
    uri: &RecordUri,
    expected_cid: Option<String>,
    value: &Value,
) -> Result<String, Problem> {
    let repository = open_repository(records, uri).await?;
    object.add_finalizer().await?;
    let is_allowed = records.writes.try_take(uri.repo.clone(), 1, Instant::now());
    if !is_allowed {
        return Err(Problem::new("RateLimited", "the account has written too many records; the write is delayed"));
    }
    let earlier_write = object.status.observed.write_started_at.replace(Timestamp::now());
    object.save_status().await?;
    let result = repository.swap(uri, expected_cid.as_deref(), value).await;
    let is_result_known = !result.as_ref().is_err_and(market::Error::is_retryable);
    if is_result_known {
        object.status.observed.write_started_at = earlier_write;
    }
    result.map_err(write_problem)?.ok_or_else(|| concurrent_change(uri))
}

/// Succeeds once the object has no record to delete.
async fn withdraw(records: &Records, object: &Object<RecordSpec>) -> Result<(), Problem> {
    if object.spec.deletion_policy == DeletionPolicy::Retain {
        return Ok(());
    }
    let uri = record_uri(&records.owner(&object.key.account)?.did, &object.spec)?;
    let Some(record) = records.contracts.network().record(&uri).await.map_err(unavailable)? else {
        let write_started_at = object.status.observed.write_started_at;
        if write_started_at.is_some_and(|time| Timestamp::now().duration_since(time) < LATE_WRITE_PERIOD) {
            return Err(Problem::new("WritePending", "an interrupted write may still create the record; waiting"));
        }
        return Ok(());
    };
    if record.value[MANAGER_FIELD] != manager(&records.server_id, &object.key.name) {
        return Ok(());
    }
    let repository = open_repository(records, &uri).await?;
    let is_deleted = repository.delete_version(&record.reference()).await.map_err(write_problem)?;
    if is_deleted { Ok(()) } else { Err(concurrent_change(&uri)) }
}

/// Checks that the owner is signed in, and has granted the scope of the record's collection.
async fn open_repository(records: &Records, uri: &RecordUri) -> Result<Repository, Problem> {
    let repository = records.contracts.repository(&uri.repo).await.map_err(write_problem)?;
    repository.check_access("").await.map_err(write_problem)?;
    let collection = &uri.collection;
    match repository.check_access(&format!("repo:{collection}")).await {
        Ok(()) => Ok(repository),
        Err(error) if error.kind == ErrorKind::Forbidden => {
            let message = format!(
                "the account has not granted the scope repo:{collection}; sign in again and approve it. If the sign-in \
                 does not ask for it, the server's operator must pass --record-collection {collection}"
            );
            Err(Problem::new("ScopeNotGranted", message))
        }
        Err(error) => Err(unavailable(error)),
    }
}

fn record_uri(owner: &Did, spec: &RecordSpec) -> Result<RecordUri, Problem> {
    RecordUri::try_from(format!("at://{owner}/{}/{}", spec.collection, spec.rkey)).map_err(write_problem)
}

/// Identifies an object without revealing its name. It omits the UID, so that an object that is applied again, as
/// after a restore, finds its record.
fn manager(server_id: &str, name: &str) -> String {
    format!("{}/{}", api::GROUP, crate::hash(&format!("{server_id} {name}"), 32))
}

fn content(spec: &RecordSpec, manager: &str, created_at: Timestamp) -> Value {
    let mut fields = spec.record.0.clone();
    fields.insert("$type".into(), json!(spec.collection));
    fields.insert(MANAGER_FIELD.into(), json!(manager));
    fields.entry("createdAt").or_insert(json!(created_at));
    Value::Object(fields)
}

fn write_problem(error: market::Error) -> Problem {
    match error.kind {
        ErrorKind::Forbidden => Problem::new("SignInRequired", format!("sign in again to write the record ({error})")),
        ErrorKind::InvalidRequest => Problem::new(REJECTED, format!("the PDS has rejected the write: {error}")),
        _ => unavailable(error),
    }
}

fn concurrent_change(uri: &RecordUri) -> Problem {
    Problem::new(UNAVAILABLE, format!("another client changed {uri} at the same time; retrying"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With another format, the objects would lose their published records.
    #[test]
    fn the_manager_is_stable_and_differs_for_each_server_and_name() {
        assert_eq!(manager("server", "name"), "socialweb.computer/59238bc22440597d1bafff93502e8e44");
        assert_ne!(manager("server", "name"), manager("drill", "name"));
        assert_ne!(manager("server", "name"), manager("server", "copy"));
    }
}
