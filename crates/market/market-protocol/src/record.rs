//! Untyped records, their addresses, and conversion to and from the types in [`crate::records`].

use crate::error::{Error, Result, ensure, invalid};
use crate::records::Policy;
use atproto::{CidString, Did, Nsid, RecordKey, data, datetime};
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fmt;

/// The typed fields of a record, without `$type`, `createdAt` and `signatures`.
pub trait RecordType: Serialize + DeserializeOwned {
    /// The collection and `$type`.
    const NSID: &'static str;
    /// An older NSID that is also accepted when reading.
    const LEGACY_NSID: Option<&'static str> = None;
    /// The maximum size of the whole record as compact JSON.
    const MAX_BYTES: usize = 24 << 10;

    /// Checks the constraints that the field types do not express.
    fn validate(&self) -> Result<()> {
        Ok(())
    }
}

/// The address of a record. The repository must be a DID, because a handle can change owners.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct RecordUri {
    /// The repository, which identifies the author.
    pub repo: Did,
    /// The collection. It is a string because the older policy collection, `gha-lite`, is not a valid NSID.
    pub collection: String,
    /// The record key.
    pub rkey: RecordKey,
}

impl RecordUri {
    /// Returns the address of a record of type `T`.
    pub fn new<T: RecordType>(repo: &Did, rkey: RecordKey) -> Self {
        Self { repo: repo.clone(), collection: T::NSID.into(), rkey }
    }

    /// Returns whether the collection holds records of type `T`.
    pub fn is<T: RecordType>(&self) -> bool {
        [Some(T::NSID), T::LEGACY_NSID].contains(&Some(self.collection.as_str()))
    }
}

impl TryFrom<String> for RecordUri {
    type Error = Error;

    fn try_from(text: String) -> Result<Self> {
        let parts: Vec<_> = text.strip_prefix("at://").unwrap_or_default().splitn(3, '/').collect();
        let [repo, collection, rkey] = parts[..] else {
            return Err(invalid(format!("{text:?} must have the form at://DID/COLLECTION/KEY")));
        };
        if Some(collection) != Policy::LEGACY_NSID {
            collection.parse::<Nsid>().map_err(invalid)?;
        }
        Ok(Self {
            repo: repo.parse().map_err(invalid)?,
            collection: collection.into(),
            rkey: rkey.parse().map_err(invalid)?,
        })
    }
}

impl From<RecordUri> for String {
    fn from(uri: RecordUri) -> Self {
        uri.to_string()
    }
}

impl fmt::Display for RecordUri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at://{}/{}/{}", self.repo, self.collection, self.rkey)
    }
}

/// A reference to one version of a record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "$type", rename = "com.atproto.repo.strongRef")]
pub struct StrongRef {
    /// The address.
    pub uri: RecordUri,
    /// The content identifier.
    #[serde(deserialize_with = "deserialize_cid")]
    pub cid: String,
}

fn deserialize_cid<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    CidString::deserialize(deserializer).map(String::from)
}

/// A record in the form that `com.atproto.repo.getRecord` returns.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The address.
    pub uri: RecordUri,
    /// The CID that the PDS reports. It is not recomputed, because older servers hash `$bytes` values incorrectly.
    #[serde(deserialize_with = "deserialize_cid")]
    pub cid: String,
    /// The content, including unknown fields, which signatures also cover.
    pub value: Value,
}

impl Record {
    /// Creates an unsigned record.
    pub fn new<T: RecordType>(repo: &Did, rkey: RecordKey, fields: &T, now: Timestamp) -> Result<Self> {
        fields.validate()?;
        let mut value = serde_json::to_value(fields).map_err(invalid)?;
        remove_null_fields(&mut value);
        value["$type"] = json!(T::NSID);
        value["createdAt"] = json!(format!("{now:.3}"));
        let record = Self::from_value(RecordUri::new::<T>(repo, rkey), value)?;
        record.check_size(T::MAX_BYTES)?;
        Ok(record)
    }

    /// Wraps a JSON object and computes its CID.
    pub fn from_value(uri: RecordUri, value: Value) -> Result<Self> {
        Ok(Self { uri, cid: compute_cid(&value)?.to_string(), value })
    }

    /// Returns a reference to this version.
    pub fn reference(&self) -> StrongRef {
        StrongRef { uri: self.uri.clone(), cid: self.cid.clone() }
    }

    /// Checks the type and size and decodes the fields. Ignores unknown and null fields, and verifies no signature.
    pub fn parse<T: RecordType>(&self) -> Result<T> {
        let has_type = self.uri.is::<T>() && self.value["$type"] == self.uri.collection.as_str();
        ensure!(has_type, InvalidRequest, "{} is not a {} record", self.uri, T::NSID);
        self.check_size(T::MAX_BYTES)?;
        let mut value = self.value.clone();
        remove_null_fields(&mut value);
        let fields: T = serde_json::from_value(value).map_err(|error| invalid(format!("{}: {error}", self.uri)))?;
        fields.validate()?;
        Ok(fields)
    }

    /// Returns `createdAt`, or else the time encoded in the record key if that is a timestamp key.
    pub fn created_at(&self) -> Option<Timestamp> {
        let declared = self.value["createdAt"].as_str().and_then(|text| datetime::parse(text).ok());
        declared.or_else(|| crate::rkey::to_timestamp(&self.uri.rkey))
    }

    pub(crate) fn check_size(&self, limit: usize) -> Result<()> {
        let size = self.value.to_string().len();
        ensure!(size <= limit, InvalidRequest, "{} has {size} bytes; the limit is {limit}", self.uri);
        Ok(())
    }
}

fn remove_null_fields(value: &mut Value) {
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|_, field| !field.is_null());
    }
}

pub(crate) fn compute_cid(value: &Value) -> Result<data::Cid> {
    let block = data::from_json(value).and_then(|value| data::encode(&value)).map_err(invalid)?;
    Ok(data::block_cid(&block))
}
