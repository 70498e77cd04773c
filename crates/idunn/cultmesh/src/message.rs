//! The document messages: MessagePack maps whose `schemaVersion` names their type.

use crate::Error;
use crate::snapshot::{Document, ENCODING, REQUEST_SCHEMA, RESPONSE_SCHEMA, Request, Response};
use serde::{Deserialize, Serialize};

const HELLO_SCHEMA: &str = "cultnet.hello.v0";
const PUT_SCHEMA: &str = "cultnet.document_put_raw.v0";
const SUBSCRIBE_SCHEMA: &str = "cultnet.database_subscribe.v0";
const UNSUBSCRIBE_SCHEMA: &str = "cultnet.database_unsubscribe.v0";
const CHANGE_SCHEMA: &str = "cultnet.database_change_raw.v0";
const ERROR_SCHEMA: &str = "cultnet.error.v0";

const MAX_DEPTH: usize = 16;

/// A change to one document.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    /// The document is new.
    Added(Document),
    /// The document replaces the one with the same schema and key.
    Updated(Document),
    /// The document no longer exists.
    Removed {
        /// The document's schema.
        schema_id: String,
        /// The document's key.
        record_key: String,
    },
}

impl Change {
    pub(crate) fn is_selected_by(&self, request: &Request) -> bool {
        match self {
            Self::Added(document) | Self::Updated(document) => {
                request.selects(&document.schema_id, &document.record_key)
            }
            Self::Removed { schema_id, record_key } => request.selects(schema_id, record_key),
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Message {
    Request(Request),
    Response(Response),
    Put {
        message_id: String,
        document: Document,
    },
    Subscribe {
        subscription_id: String,
        request: Request,
        include_snapshot: bool,
    },
    Unsubscribe {
        subscription_id: String,
    },
    Change {
        message_id: String,
        subscription_id: String,
        change: Change,
    },
    Error(String),
    /// A message of another type, with its `schemaVersion`.
    Other(String),
}

/// The fields of all messages. Unlike a tagged enum, a struct lets serde skip unknown fields without buffering them.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Fields {
    schema_version: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    message_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    subscription_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    schema_ids: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    record_keys: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    include_snapshot: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    change_kind: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    document: Option<Document>,
    #[serde(skip_serializing_if = "Option::is_none")]
    documents: Option<Vec<Document>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    schema_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    record_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl Fields {
    fn new(schema_version: &str, message_id: Option<String>) -> Self {
        Self { schema_version: schema_version.to_owned(), message_id, ..Self::default() }
    }

    fn with_request(schema_version: &str, request: Request) -> Self {
        Self {
            schema_ids: request.schema_ids,
            record_keys: request.record_keys,
            ..Self::new(schema_version, Some(request.message_id))
        }
    }

    fn with_change(message_id: String, change: Change) -> Self {
        let fields = Self::new(CHANGE_SCHEMA, Some(message_id));
        let (kind, fields) = match change {
            Change::Added(document) => ("added", Self { document: Some(document), ..fields }),
            Change::Updated(document) => ("updated", Self { document: Some(document), ..fields }),
            Change::Removed { schema_id, record_key } => {
                ("removed", Self { schema_id: Some(schema_id), record_key: Some(record_key), ..fields })
            }
        };
        Self { change_kind: Some(kind.to_owned()), ..fields }
    }

    fn into_request(self) -> Result<Request, Error> {
        let request = Request::new(required(self.message_id, "messageId")?);
        Ok(Request { schema_ids: self.schema_ids, record_keys: self.record_keys, ..request })
    }

    fn into_change(self) -> Result<Change, Error> {
        match self.change_kind.as_deref() {
            Some("added") => Ok(Change::Added(required(self.document, "document")?)),
            Some("updated") => Ok(Change::Updated(required(self.document, "document")?)),
            Some("removed") => Ok(Change::Removed {
                schema_id: required(self.schema_id, "schemaId")?,
                record_key: required(self.record_key, "recordKey")?,
            }),
            _ => Err(Error::Invalid("changeKind must be added, updated or removed".to_owned())),
        }
    }
}

fn required<T>(field: Option<T>, name: &str) -> Result<T, Error> {
    field.ok_or_else(|| Error::Invalid(format!("{name} is missing")))
}

impl Message {
    /// Whether this is a peer's description of itself, which needs no reply.
    pub(crate) fn is_hello(&self) -> bool {
        matches!(self, Self::Other(schema_version) if schema_version == HELLO_SCHEMA)
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        let fields = match self {
            Self::Request(request) => Fields::with_request(REQUEST_SCHEMA, request),
            Self::Response(response) => Fields {
                documents: Some(response.documents),
                ..Fields::new(RESPONSE_SCHEMA, Some(response.message_id))
            },
            Self::Put { message_id, document } => {
                Fields { document: Some(document), ..Fields::new(PUT_SCHEMA, Some(message_id)) }
            }
            Self::Subscribe { subscription_id, request, include_snapshot } => Fields {
                subscription_id: Some(subscription_id),
                include_snapshot: Some(include_snapshot),
                ..Fields::with_request(SUBSCRIBE_SCHEMA, request)
            },
            Self::Unsubscribe { subscription_id } => {
                let message_id = format!("unsubscribe:{subscription_id}");
                Fields { subscription_id: Some(subscription_id), ..Fields::new(UNSUBSCRIBE_SCHEMA, Some(message_id)) }
            }
            Self::Change { message_id, subscription_id, change } => {
                Fields { subscription_id: Some(subscription_id), ..Fields::with_change(message_id, change) }
            }
            Self::Error(error) => Fields { error: Some(error), ..Fields::new(ERROR_SCHEMA, None) },
            Self::Other(schema_version) => Fields::new(&schema_version, None),
        };
        rmp_serde::to_vec_named(&fields).expect("text and bytes can be written")
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Error> {
        let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes);
        deserializer.set_max_depth(MAX_DEPTH);
        let mut fields = Fields::deserialize(&mut deserializer).map_err(|error| Error::Invalid(error.to_string()))?;
        let mut documents = fields.documents.iter().flatten().chain(&fields.document);
        if documents.any(|document| document.payload_encoding != ENCODING) {
            return Err(Error::Invalid(format!("payloadEncoding must be {ENCODING}")));
        }
        Ok(match fields.schema_version.as_str() {
            REQUEST_SCHEMA => Self::Request(fields.into_request()?),
            RESPONSE_SCHEMA => Self::Response(Response::new(
                required(fields.message_id, "messageId")?,
                required(fields.documents, "documents")?,
            )),
            PUT_SCHEMA => Self::Put {
                message_id: required(fields.message_id, "messageId")?,
                document: required(fields.document, "document")?,
            },
            SUBSCRIBE_SCHEMA => Self::Subscribe {
                subscription_id: required(fields.subscription_id.take(), "subscriptionId")?,
                include_snapshot: fields.include_snapshot.unwrap_or(true),
                request: fields.into_request()?,
            },
            UNSUBSCRIBE_SCHEMA => {
                Self::Unsubscribe { subscription_id: required(fields.subscription_id, "subscriptionId")? }
            }
            CHANGE_SCHEMA => Self::Change {
                message_id: required(fields.message_id.take(), "messageId")?,
                subscription_id: required(fields.subscription_id.take(), "subscriptionId")?,
                change: fields.into_change()?,
            },
            ERROR_SCHEMA => Self::Error(required(fields.error, "error")?),
            _ => Self::Other(fields.schema_version),
        })
    }
}
