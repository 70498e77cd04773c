//! The file format: a MessagePack array of a magic string, a sorted catalogue of schemas and the sorted records.
//!
//! CultCache is a small store of typed structs, called *records*. A *schema* is one version of a record type. Each
//! stored record names only its schema, and the catalogue maps that schema to the type.

#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

const MAGIC: &str = "cultcache.store.v1";

/// Identifies a record within a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id {
    /// The type of the record, such as `idunn.runtime_activation`.
    pub kind: String,
    /// The record's key, which is unique within its type.
    pub key: String,
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.kind, self.key)
    }
}

/// An error parsing a CultCache file.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    /// The file has no bytes.
    #[error("the file is empty")]
    Empty,
    /// The file is truncated or has the wrong structure.
    #[error("it is damaged or was never a CultCache file")]
    Malformed(#[from] rmp_serde::decode::Error),
    /// The magic string is wrong.
    #[error("it begins with {0:?} instead of `{MAGIC}`")]
    Magic(String),
    /// The file has trailing bytes.
    #[error("{0} trailing bytes")]
    Trailing(usize),
    /// The catalogue names one schema twice.
    #[error("the schema {0:?} appears twice in its catalogue")]
    SchemaTwice(String),
    /// A record has a schema that the catalogue does not name, so that its type is unknown.
    #[error("the schema {schema:?} of the record {key:?} is missing from its catalogue")]
    SchemaMissing {
        /// The schema.
        schema: String,
        /// The key of the record.
        key: String,
    },
    /// Two records have the same type and key.
    #[error("it has the record {0} twice")]
    RecordTwice(Id),
}

/// An undecoded record.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct RawRecord {
    pub(crate) schema: String,
    /// An RFC 3339 timestamp, for information only.
    pub(crate) stored_at: String,
    pub(crate) payload: Vec<u8>,
}

/// Omits the payload, which may contain secrets.
impl fmt::Debug for RawRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} ({} bytes)", self.schema, self.stored_at, self.payload.len())
    }
}

/// The parsed contents of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Contents {
    /// Keyed by schema. Entries written by other programs are preserved.
    catalogue: BTreeMap<String, CatalogueEntry>,
    pub(crate) records: BTreeMap<Id, RawRecord>,
}

/// The description of one schema, stored as an array in field order. This crate reads only the first two fields; the
/// others are for other implementations of the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct CatalogueEntry {
    schema: String,
    record_type: String,
    layout_name: String,
    content_hash: String,
    json_description: String,
    compatible_schemas: Vec<String>,
    members: Vec<String>,
}

impl CatalogueEntry {
    fn new(schema: &str, kind: &str) -> Self {
        Self {
            schema: schema.to_owned(),
            record_type: kind.to_owned(),
            layout_name: format!("{schema}.v1"),
            content_hash: schema.to_owned(),
            json_description: format!(r#"{{"schema":"{schema}","type":"{kind}"}}"#),
            compatible_schemas: vec![schema.to_owned()],
            members: Vec::new(),
        }
    }
}

/// Returns the bytes of a file with these records, for a program that sends the file instead of storing it. Each record
/// consists of its ID, its schema and the result of [`encode`](crate::encode).
pub fn encode_file<'a>(records: impl IntoIterator<Item = (Id, &'a str, &'a [u8])>) -> Vec<u8> {
    let stored_at = format!("{:.3}", jiff::Timestamp::now());
    let mut contents = Contents::default();
    for (id, schema, payload) in records {
        contents.insert(
            id,
            RawRecord { schema: schema.to_owned(), stored_at: stored_at.clone(), payload: payload.to_vec() },
        );
    }
    contents.to_bytes()
}

/// The magic string, the catalogue, and each record's key, schema, timestamp and payload.
type OwnedFileLayout = (String, Vec<CatalogueEntry>, Vec<(String, String, String, serde_bytes::ByteBuf)>);
type BorrowedFileLayout<'a> =
    (&'a str, Vec<&'a CatalogueEntry>, Vec<(&'a str, &'a str, &'a str, &'a serde_bytes::Bytes)>);

impl Contents {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, FormatError> {
        if bytes.is_empty() {
            return Err(FormatError::Empty);
        }
        let mut input = rmp_serde::Deserializer::new(bytes);
        let (magic, entries, records) = OwnedFileLayout::deserialize(&mut input)?;
        let trailing_bytes = input.get_ref().len();
        if trailing_bytes > 0 {
            return Err(FormatError::Trailing(trailing_bytes));
        }
        if magic != MAGIC {
            return Err(FormatError::Magic(magic.chars().take(MAGIC.len()).collect()));
        }
        let mut contents = Self::default();
        for entry in entries {
            if let Some(duplicate) = contents.catalogue.insert(entry.schema.clone(), entry) {
                return Err(FormatError::SchemaTwice(duplicate.schema));
            }
        }
        for (key, schema, stored_at, payload) in records {
            let Some(entry) = contents.catalogue.get(&schema) else {
                return Err(FormatError::SchemaMissing { schema, key });
            };
            let id = Id { kind: entry.record_type.clone(), key };
            let raw = RawRecord { schema, stored_at, payload: payload.into_vec() };
            if contents.records.insert(id.clone(), raw).is_some() {
                return Err(FormatError::RecordTwice(id));
            }
        }
        Ok(contents)
    }

    /// Returns the record type of `schema` in this file.
    pub(crate) fn type_of(&self, schema: &str) -> Option<&str> {
        self.catalogue.get(schema).map(|entry| entry.record_type.as_str())
    }

    /// Inserts or replaces a record, adding its schema to the catalogue if needed.
    pub(crate) fn insert(&mut self, id: Id, raw: RawRecord) {
        self.catalogue.entry(raw.schema.clone()).or_insert_with(|| CatalogueEntry::new(&raw.schema, &id.kind));
        self.records.insert(id, raw);
    }

    /// Serializes the file, omitting unused schemas.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let used_schemas: std::collections::BTreeSet<_> = self.records.values().map(|raw| &raw.schema).collect();
        let catalogue = used_schemas.into_iter().map(|schema| &self.catalogue[schema]).collect();
        let records = self.records.iter().map(|(id, raw)| {
            (id.key.as_str(), raw.schema.as_str(), raw.stored_at.as_str(), serde_bytes::Bytes::new(&raw.payload))
        });
        let file: BorrowedFileLayout<'_> = (MAGIC, catalogue, records.collect());
        rmp_serde::to_vec(&file).expect("text and bytes can be written to memory")
    }
}
