//! Copies the records that an AtprotoRecordWatch selects into its status. Only a complete read replaces them.

use super::object::Object;
use super::types::{Content, FieldMatch, Mirror, MirroredRecord, WatchSpec};
use super::{Key, Records, UNAVAILABLE, unavailable};
use crate::status::Problem;
use atproto::{Did, data};
use controller_runtime::{Action, BoxError, ObjectKey};
use market_protocol::Record;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(60);
const READ_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_PAGE_BYTES: usize = 512 << 10;
const MAX_READ_RECORDS: usize = 1000;
const MAX_READ_BYTES: usize = 2 << 20;
const MAX_MIRRORED_BYTES: usize = 128 << 10;
const TOO_MANY_RECORDS: &str = "TooManyRecords";

pub(super) async fn reconcile(records: &Records, key: &Key) -> Result<Action, BoxError> {
    let Some(mut object) = Object::<WatchSpec>::get(&records.client, key).await? else { return Ok(Action::Done) };
    if object.status.observed_generation != object.metadata.generation {
        object.status.observed = Mirror::default();
    }
    let problem = match read(records, &key.account, &object.spec).await {
        Ok(list) => {
            object.status.observed = Mirror { count: list.len().try_into().ok(), records: Some(list) };
            missing_source(records, key, &object.spec)
        }
        Err(problem) => Some(problem),
    };
    object.report(problem.as_ref()).await?;
    match problem {
        Some(Problem { reason: UNAVAILABLE, message }) => Err(message.into()),
        _ => Ok(Action::After(POLL_INTERVAL)),
    }
}

fn missing_source(records: &Records, key: &Key, spec: &WatchSpec) -> Option<Problem> {
    let sources = records.caches.sources.store();
    let name =
        spec.source_names().find(|name| sources.get(&ObjectKey::new(key.account.clone(), "", *name)).is_none())?;
    let message = format!("the EventSource {name} does not exist; create it, or remove it from spec.source");
    Some(Problem::new("SourceNotFound", message))
}

async fn read(records: &Records, account: &str, spec: &WatchSpec) -> Result<Vec<MirroredRecord>, Problem> {
    let owner = records.active_owner(account)?;
    let repo = spec.repo.as_ref().unwrap_or(&owner);
    let mut selection = Selection::default();
    let mut result = Ok(());
    let scan = records.contracts.network().scan_within(repo, &spec.collection, MAX_PAGE_BYTES, |record| {
        result = selection.add(repo, spec, record);
        if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    let timed_out = |_| Problem::new(UNAVAILABLE, format!("reading the records took longer than {READ_TIMEOUT:?}"));
    tokio::time::timeout(READ_TIMEOUT, scan).await.map_err(timed_out)?.map_err(unavailable)?;
    result?;
    Ok(selection.by_uri.into_values().collect())
}

/// The matching records among those that have been read.
#[derive(Default)]
struct Selection {
    by_uri: BTreeMap<String, MirroredRecord>,
    mirrored_bytes: usize,
    read_records: usize,
    read_bytes: usize,
}

impl Selection {
    fn add(&mut self, repo: &Did, spec: &WatchSpec, record: Record) -> Result<(), Problem> {
        let bytes = json!(record).to_string().len();
        self.read_records += 1;
        self.read_bytes += bytes;
        if self.read_records > MAX_READ_RECORDS || self.read_bytes > MAX_READ_BYTES {
            let limit = format!("{MAX_READ_RECORDS} records or {} MiB", MAX_READ_BYTES >> 20);
            return Err(Problem::new(TOO_MANY_RECORDS, format!("the collection exceeds {limit}; watch a smaller one")));
        }
        let Record { uri, cid, value } = record;
        if uri.repo != *repo || uri.collection != spec.collection {
            return Err(Problem::new(UNAVAILABLE, format!("the PDS returned the unrelated record {uri}")));
        }
        if !spec.matches.iter().all(|condition| is_satisfied(condition, &value)) {
            return Ok(());
        }
        self.mirrored_bytes += bytes;
        if self.mirrored_bytes > MAX_MIRRORED_BYTES {
            let message = format!("the records exceed {} KiB; select fewer with spec.match", MAX_MIRRORED_BYTES >> 10);
            return Err(Problem::new(TOO_MANY_RECORDS, message));
        }
        // This also limits the nesting, so that the object stays readable.
        if let Err(error) = data::from_json(&value) {
            return Err(Problem::new("InvalidRecord", format!("{uri} has {error}; exclude it with spec.match")));
        }
        if let Value::Object(fields) = value {
            self.by_uri.insert(uri.to_string(), MirroredRecord { uri: uri.to_string(), cid, value: Content(fields) });
        }
        Ok(())
    }
}

fn is_satisfied(condition: &FieldMatch, record: &Value) -> bool {
    let text = match condition.field_path.split('.').fold(record, |value, name| &value[name]) {
        Value::String(text) => text.clone(),
        scalar @ (Value::Number(_) | Value::Bool(_)) => scalar.to_string(),
        _ => return false,
    };
    text == condition.value
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPO: &str = "did:web:a.test";

    /// Returns the number of selected records, or the reason of the problem.
    fn select(author: &str, count: usize, value: &Value) -> Result<usize, &'static str> {
        let spec = json!({"collection": "com.example.note", "match": [{"fieldPath": "a.b", "value": "1"}]});
        let spec = serde_json::from_value(spec).unwrap();
        let mut selection = Selection::default();
        for index in 0..count {
            let uri = format!("at://{author}/com.example.note/{index}").try_into().unwrap();
            let record = Record { uri, cid: String::new(), value: value.clone() };
            selection.add(&REPO.parse().unwrap(), &spec, record).map_err(|problem| problem.reason)?;
        }
        Ok(selection.by_uri.len())
    }

    #[test]
    fn a_selection_is_complete_or_fails() {
        let text = "x".repeat(10_000);
        for (count, value, expected) in [
            (2, json!({"a": {"b": 1}}), Ok(2)),
            (2, json!({"a": {"b": "1"}}), Ok(2)),
            (1000, json!({"a": [1]}), Ok(0)),
            (1001, json!({}), Err(TOO_MANY_RECORDS)),
            (20, json!({"text": text}), Ok(0)),
            (300, json!({"text": text}), Err(TOO_MANY_RECORDS)),
            (20, json!({"a": {"b": 1}, "text": text}), Err(TOO_MANY_RECORDS)),
            (1, json!({"a": {"b": 1}, "ratio": 0.5}), Err("InvalidRecord")),
        ] {
            assert_eq!(select(REPO, count, &value), expected, "{count} records");
        }
        assert_eq!(select("did:web:b.test", 1, &json!({})), Err(UNAVAILABLE));
    }
}
