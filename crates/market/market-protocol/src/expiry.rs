//! The `expiresAt` field of a `compute.vm` and of a bid.
//!
//! In a `compute.vm`, it is the time until which the requester wants the VM. In a bid, it is the time until which the
//! bidder will run it, which is never later.

use crate::error::invalid;
use crate::{Record, RecordType, Result};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The fields of a record together with its `expiresAt`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Expiring<T> {
    #[serde(flatten)]
    fields: T,
    expires_at: Option<String>,
}

impl<T> Expiring<T> {
    pub(crate) fn new(fields: T, expires_at: Option<Timestamp>) -> Self {
        Self { fields, expires_at: expires_at.map(|time| format!("{time:.3}")) }
    }
}

impl<T: RecordType> RecordType for Expiring<T> {
    const NSID: &'static str = T::NSID;
    const MAX_BYTES: usize = T::MAX_BYTES;

    fn validate(&self) -> Result<()> {
        self.fields.validate()
    }
}

/// Returns the `expiresAt` of a record, if it has one.
pub(crate) fn read(record: &Record) -> Result<Option<Timestamp>> {
    let field = Some(&record.value["expiresAt"]).filter(|field| !field.is_null());
    let parse = |field: &Value| {
        let time = field.as_str().and_then(|text| atproto::datetime::parse(text).ok());
        time.ok_or_else(|| invalid(format!("expiresAt of {} is not a time such as 2026-01-31T12:00:00Z", record.uri)))
    };
    field.map(parse).transpose()
}

/// Drops the digits that a record does not keep, so that both parties store the same time.
pub(crate) fn truncate(time: Timestamp) -> Timestamp {
    Timestamp::from_millisecond(time.as_millisecond()).unwrap_or(time)
}
