//! The `com.atproto.repo` methods that write records.
//!
//! The `swap` fields are compare-and-swap preconditions on the CID of the record or of the latest commit.

use super::auth::Caller;
use super::rate_limits::Subject;
use super::repository::{Precondition, Write};
use super::{Pds, PdsState, blobs};
use crate::error::{Error, Result};
use crate::repo::{Commit, MAX_COMMIT_OPS, MAX_PATH_BYTES};
use crate::web::{Input, JsonResult};
use atproto::oauth::scope::Permission;
use atproto::rate_limit::{CREATE_POINTS, DELETE_POINTS, UPDATE_POINTS};
use atproto::{AtIdentifier, CidString, Did, Nsid, RecordKey, Tid, data};
use axum::Json;
use bytes::Bytes;
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

/// The input fields that all write methods share.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct WriteInput<T> {
    repo: AtIdentifier,
    swap_commit: Option<CidString>,
    validate: Option<bool>,
    #[serde(flatten)]
    rest: T,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RecordInput {
    /// The action of an `applyWrites` item.
    #[serde(rename = "$type", default)]
    kind: String,
    collection: Nsid,
    rkey: Option<RecordKey>,
    #[serde(alias = "value", default)]
    record: Value,
    /// An explicit `null` requires that the record is absent.
    #[serde(default, deserialize_with = "nullable")]
    swap_record: Option<Option<CidString>>,
}

fn nullable<'de, D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Option<Option<CidString>>, D::Error> {
    Option::deserialize(deserializer).map(Some)
}

#[derive(Deserialize)]
pub(super) struct BatchInput {
    writes: Vec<RecordInput>,
}

#[derive(Clone, Copy, PartialEq)]
enum Action {
    Create,
    Update,
    Put,
    Delete,
}

impl Action {
    fn points(self) -> u32 {
        match self {
            Self::Create => CREATE_POINTS,
            Self::Update | Self::Put => UPDATE_POINTS,
            Self::Delete => DELETE_POINTS,
        }
    }
}

impl<T> WriteInput<T> {
    fn check(&self, caller: &Caller) -> Result<()> {
        if self.validate == Some(true) {
            return Err(Error::invalid("this server does not validate records against lexicons; omit validate"));
        }
        caller.require_owner(&self.repo)
    }
}

pub(super) async fn create_record(
    pds: PdsState,
    caller: Caller,
    Input(input): Input<WriteInput<RecordInput>>,
) -> JsonResult {
    write_one(&pds, &caller, Action::Create, input).await
}

pub(super) async fn put_record(
    pds: PdsState,
    caller: Caller,
    Input(input): Input<WriteInput<RecordInput>>,
) -> JsonResult {
    write_one(&pds, &caller, Action::Put, input).await
}

pub(super) async fn delete_record(
    pds: PdsState,
    caller: Caller,
    Input(input): Input<WriteInput<RecordInput>>,
) -> JsonResult {
    write_one(&pds, &caller, Action::Delete, input).await
}

pub(super) async fn apply_writes(
    pds: PdsState,
    caller: Caller,
    Input(input): Input<WriteInput<BatchInput>>,
) -> JsonResult {
    input.check(&caller)?;
    if input.rest.writes.len() > MAX_COMMIT_OPS {
        return Err(Error::invalid(format!("applyWrites accepts at most {MAX_COMMIT_OPS} writes")));
    }
    let (mut writes, mut results, mut points) = (Vec::new(), Vec::new(), 0);
    for item in input.rest.writes {
        let action = match item.kind.strip_prefix("com.atproto.repo.applyWrites#") {
            Some("create") => Action::Create,
            Some("update") => Action::Update,
            Some("delete") => Action::Delete,
            _ => return Err(Error::invalid("$type must be com.atproto.repo.applyWrites#create, #update or #delete")),
        };
        let result_type = format!("{}Result", item.kind);
        let write = prepare(&pds, &caller, action, item).await?;
        let mut result = write_result(&caller.did, &write);
        result["$type"] = result_type.into();
        results.push(result);
        writes.push(write);
        points += action.points();
    }
    pds.rate_limits.consume(Subject::Writes(caller.did.clone()), points)?;
    let commit = pds.write(&caller.did, &writes, input.swap_commit.as_ref()).await?;
    Ok(with_commit(json!({"results": results}), commit))
}

async fn write_one(pds: &Pds, caller: &Caller, action: Action, input: WriteInput<RecordInput>) -> JsonResult {
    input.check(caller)?;
    pds.rate_limits.consume(Subject::Writes(caller.did.clone()), action.points())?;
    let write = prepare(pds, caller, action, input.rest).await?;
    let result = write_result(&caller.did, &write);
    Ok(with_commit(result, pds.write(&caller.did, &[write], input.swap_commit.as_ref()).await?))
}

/// Authorizes and validates one write.
async fn prepare(pds: &Pds, caller: &Caller, action: Action, input: RecordInput) -> Result<Write> {
    let swap = input.swap_record.map_or(Precondition::Any, |cid| Precondition::Swap(cid.map(String::from)));
    let (required_actions, precondition): (&[&str], _) = match action {
        Action::Create => (&["create"], Precondition::Absent),
        Action::Update => (&["update"], Precondition::Present),
        // The reference PDS requires both, whether or not the record exists.
        Action::Put => (&["create", "update"], swap),
        Action::Delete => (&["delete"], swap),
    };
    let collection = input.collection.as_str();
    required_actions.iter().try_for_each(|action| caller.require(Permission::Repo { collection, action }))?;
    let path = match input.rkey {
        Some(rkey) => format!("{collection}/{rkey}"),
        None if action == Action::Create => format!("{collection}/{}", Tid::now()),
        None => return Err(Error::invalid("rkey is required")),
    };
    if path.len() > MAX_PATH_BYTES {
        return Err(Error::invalid(format!("collection/rkey must be at most {MAX_PATH_BYTES} bytes on this server")));
    }
    let record = match action {
        Action::Delete => None,
        _ => Some(encode_record(pds, &caller.did, collection, input.record).await?),
    };
    Ok(Write { path, record, precondition })
}

async fn encode_record(pds: &Pds, did: &Did, collection: &str, mut record: Value) -> Result<Bytes> {
    let fields = record.as_object_mut().ok_or_else(|| Error::invalid("the record must be an object"))?;
    if *fields.entry("$type").or_insert_with(|| collection.into()) != collection {
        return Err(Error::invalid(format!("the record's $type must be {collection}")));
    }
    let record = data::from_json(&record)?;
    blobs::check_references(&pds.db, did, &record).await?;
    Ok(data::encode(&record)?.into())
}

fn write_result(did: &Did, write: &Write) -> Value {
    let Some(cid) = write.cid() else { return json!({}) };
    json!({"uri": format!("at://{did}/{}", write.path), "cid": cid.to_string(), "validationStatus": "unknown"})
}

fn with_commit(mut output: Value, commit: Option<Commit>) -> Json<Value> {
    if let Some(commit) = commit {
        output["commit"] = json!({"cid": commit.cid().to_string(), "rev": commit.rev});
    }
    Json(output)
}
