//! The specs and the statuses of AtprotoRecord, AtprotoRecordWatch and EventSource.
//!
//! The doc comments of the fields become the descriptions in the API's schema.

use atproto::Did;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::fmt::Debug;

/// The spec of one of the kinds.
pub(super) trait Spec:
    Clone + Debug + Serialize + DeserializeOwned + JsonSchema + Send + Sync + 'static
{
    const KIND: &'static str;
    const PLURAL: &'static str;
    const MAX_PER_ACCOUNT: usize;
    /// The fields of the status that only this kind has.
    type Observed: Clone + Default + PartialEq + Serialize + DeserializeOwned + JsonSchema + Send + Sync;
}

/// The observed state.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "Status")]
pub(super) struct Status<T> {
    /// The generation of the spec that this status describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) observed_generation: Option<i64>,
    /// The reason that the object is not ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) message: Option<String>,
    /// Ready.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) conditions: Vec<Condition>,
    #[serde(flatten)]
    pub(super) observed: T,
}

/// A public record in the repository of the account's owner.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct RecordSpec {
    /// The type of the record, such as sh.tangled.graph.vouch. It cannot change.
    pub(super) collection: String,
    /// The key of the record. That of a vouch is the DID of the trusted account. It cannot change.
    pub(super) rkey: String,
    /// The content. The server adds $type and managedBy, and createdAt if it is missing.
    pub(super) record: Content,
    /// With Delete, deleting the object deletes the record. With Retain, the record stays.
    #[serde(default)]
    pub(super) deletion_policy: DeletionPolicy,
}

/// The fields of a record.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(super) struct Content(pub(super) Map<String, Value>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(super) enum DeletionPolicy {
    #[default]
    Delete,
    Retain,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Publication {
    /// The AT URI of the published record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) uri: Option<String>,
    /// The CID of the published record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) cid: Option<String>,
    /// The start of a write whose result is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub(super) write_started_at: Option<Timestamp>,
}

impl Spec for RecordSpec {
    const KIND: &'static str = "AtprotoRecord";
    const PLURAL: &'static str = "atprotorecords";
    const MAX_PER_ACCOUNT: usize = 100;
    type Observed = Publication;
}

/// The records of one collection in one repository, which the status mirrors.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(super) struct WatchSpec {
    /// The DID of the repository. The default is that of the account's owner.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub(super) repo: Option<Did>,
    /// The type of the records.
    pub(super) collection: String,
    /// The conditions that a record must all satisfy.
    #[serde(default, rename = "match", skip_serializing_if = "Vec::is_empty")]
    pub(super) matches: Vec<FieldMatch>,
    /// The streams that announce changes. The records are also read once a minute.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) source: Option<WatchSource>,
}

/// A condition on one field of a record.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct FieldMatch {
    /// The field's path, with dots between the names, such as subject.uri.
    pub(super) field_path: String,
    /// The string, number or boolean that the field must have, as text.
    pub(super) value: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct WatchSource {
    /// EventSources in the same workspace.
    pub(super) event_source_refs: Vec<SourceRef>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(super) struct SourceRef {
    /// The name of the EventSource.
    pub(super) name: String,
}

impl WatchSpec {
    pub(super) fn source_names(&self) -> impl Iterator<Item = &str> {
        self.source.iter().flat_map(|source| &source.event_source_refs).map(|source| source.name.as_str())
    }
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(super) struct Mirror {
    /// The matching records as of the last complete read, ordered by URI. It is absent before the first one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) records: Option<Vec<MirroredRecord>>,
    /// The length of records.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) count: Option<i64>,
}

/// A record, as its author's PDS returned it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(super) struct MirroredRecord {
    /// The AT URI.
    pub(super) uri: String,
    /// The CID.
    pub(super) cid: String,
    /// The content.
    pub(super) value: Content,
}

impl Spec for WatchSpec {
    const KIND: &'static str = "AtprotoRecordWatch";
    const PLURAL: &'static str = "atprotorecordwatches";
    const MAX_PER_ACCOUNT: usize = 16;
    type Observed = Mirror;
}

/// An event stream that announces changes to the AtprotoRecordWatches that name it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(super) struct SourceSpec {
    /// Firehose for a PDS or an AT Protocol relay, or Jetstream.
    #[serde(rename = "type")]
    pub(super) protocol: Protocol,
    /// The URL of the server.
    pub(super) url: String,
    /// Closes the connection. The stream later continues at status.cursor.
    #[serde(default)]
    pub(super) suspend: bool,
    /// The position at which to start. Changing it moves the stream there. The default is the present.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) cursor: Option<i64>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub(super) enum Protocol {
    Firehose,
    Jetstream,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Position {
    /// The stream to which the cursor belongs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) address: Option<String>,
    /// The value of spec.cursor at which the stream started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) start_cursor: Option<i64>,
    /// The position of the last event: a firehose's sequence number, or a Jetstream's time in microseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) cursor: Option<i64>,
    /// The time at which the last event arrived.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub(super) last_event_at: Option<Timestamp>,
    /// The age of the last event when it arrived.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) lag_seconds: Option<i64>,
}

impl Spec for SourceSpec {
    const KIND: &'static str = "EventSource";
    const PLURAL: &'static str = "eventsources";
    const MAX_PER_ACCOUNT: usize = 2;
    type Observed = Position;
}
