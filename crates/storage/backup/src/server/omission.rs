//! Stores each file that a backup lacks in a `Manifest` record.

use super::Omission;
use crate::archive::Record;
use crate::{Error, Result};

pub(crate) fn to_record(omission: &Omission) -> Result<Record> {
    Ok(Record::Manifest(serde_json::to_vec(omission).map_err(std::io::Error::other)?.into()))
}

pub(crate) fn parse(manifest: &[u8]) -> Result<Omission> {
    serde_json::from_slice(manifest).map_err(|_| Error::Damaged("it has a record of an export"))
}
