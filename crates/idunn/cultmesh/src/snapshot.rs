//! CultNet's snapshot request and raw snapshot response, which carry health reports and fleet documents.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

/// The `schemaVersion` of a [`Request`].
pub const REQUEST_SCHEMA: &str = "cultnet.snapshot_request.v0";
/// The `schemaVersion` of a [`Response`].
pub const RESPONSE_SCHEMA: &str = "cultnet.snapshot_response_raw.v0";
/// The `payloadEncoding` of a [`Document`].
pub const ENCODING: &str = "messagepack";

/// A request for the documents that match its filters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Request {
    // Keep the fields in alphabetical order. CultLib services reject a request that they would encode differently.
    /// The ID that the server repeats in its response.
    pub message_id: String,
    /// The record keys to select. `None` selects all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record_keys: Option<Vec<String>>,
    /// The schemas to select. `None` selects all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema_ids: Option<Vec<String>>,
    /// [`REQUEST_SCHEMA`], in a valid request.
    pub schema_version: String,
}

impl Request {
    /// Creates a request for all documents.
    #[must_use]
    pub fn new(message_id: String) -> Self {
        Self { schema_version: REQUEST_SCHEMA.to_owned(), message_id, schema_ids: None, record_keys: None }
    }

    /// Whether the filters select the document with this schema and key.
    #[must_use]
    pub fn selects(&self, schema_id: &str, record_key: &str) -> bool {
        let allows = |filter: &Option<Vec<String>>, value: &str| {
            filter.as_ref().is_none_or(|allowed| allowed.iter().any(|entry| entry == value))
        };
        allows(&self.schema_ids, schema_id) && allows(&self.record_keys, record_key)
    }
}

/// The response to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Response {
    /// [`RESPONSE_SCHEMA`], in a valid response.
    pub schema_version: String,
    /// The ID of the request.
    pub message_id: String,
    /// The selected documents.
    pub documents: Vec<Document>,
}

impl Response {
    /// Creates the response to the request with `message_id`.
    #[must_use]
    pub fn new(message_id: String, documents: Vec<Document>) -> Self {
        Self { schema_version: RESPONSE_SCHEMA.to_owned(), message_id, documents }
    }
}

/// An encoded record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Document {
    /// The record's schema.
    pub schema_id: String,
    /// The record's key.
    pub record_key: String,
    /// The time of the last write, in RFC 3339 format.
    pub stored_at: String,
    /// [`ENCODING`], in a valid document.
    pub payload_encoding: String,
    /// The encoded record.
    pub payload: ByteBuf,
    /// The runtime that claims to have written the record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_runtime_id: Option<String>,
    /// The agent that claims to have written the record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_agent_id: Option<String>,
    /// The role that the writer claims.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_role: Option<String>,
    /// The writer's labels.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tags: Option<Vec<String>>,
}

impl Document {
    /// Creates a document whose payload is MessagePack.
    #[must_use]
    pub fn new(schema_id: String, record_key: String, stored_at: jiff::Timestamp, payload: Vec<u8>) -> Self {
        Self {
            schema_id,
            record_key,
            stored_at: format!("{stored_at:.3}"),
            payload_encoding: ENCODING.to_owned(),
            payload: payload.into(),
            source_runtime_id: None,
            source_agent_id: None,
            source_role: None,
            tags: None,
        }
    }
}
