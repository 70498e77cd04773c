//! Records: structs that are kept as arrays of MessagePack in exactly one form.

#[cfg(test)]
mod tests;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// A struct that can be kept in a file.
///
/// Its bytes are an array: the schema first, then the fields in their order, `None` as nil. So fields have no names in
/// a file, and a new, removed or moved field is a new schema. Do not leave fields out with serde's attributes, and use
/// no collection whose order changes.
///
/// A new schema names the one before it as the way up, and leaves a `From` the other way round for
/// [`Change::convert`](crate::Change::convert), with which an operator goes back:
///
/// ```text
/// fn upgrade(older: Stored<'_>) -> Result<Self, DecodeError> {
///     older.read::<LampV1>().map(Self::from)
/// }
/// ```
pub trait Record: Serialize + DeserializeOwned {
    /// What it is, whatever the version: `idunn.runtime_activation`.
    const TYPE: &'static str;
    /// What it looks like: `idunn.runtime_activation.v2`. A schema belongs to one type.
    const SCHEMA: &'static str;

    /// Makes this record of one with another schema of the same type.
    ///
    /// # Errors
    /// When the schema is unknown, as all are unless the type says otherwise, or the record is damaged.
    fn upgrade(older: Stored<'_>) -> Result<Self, DecodeError> {
        Err(DecodeError::Schema { found: older.schema.to_owned(), expected: Self::SCHEMA })
    }
}

/// A record as it is stored.
#[derive(Clone, Copy)]
pub struct Stored<'a> {
    pub(crate) schema: &'a str,
    pub(crate) payload: &'a [u8],
}

impl Stored<'_> {
    /// Reads it, by way of older schemas if it has to be.
    ///
    /// # Errors
    /// When it is damaged, or has a schema that the type does not know.
    pub fn read<R: Record>(self) -> Result<R, DecodeError> {
        if self.schema == R::SCHEMA { decode(self.payload) } else { R::upgrade(self) }
    }
}

/// Why bytes are not the record that was expected.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The schema is newer than this program, or another's.
    #[error("it has the schema {found:?}, but this program knows {expected}")]
    Schema {
        /// What the record says.
        found: String,
        /// What this program reads.
        expected: &'static str,
    },
    /// The bytes do not fit the schema.
    #[error("it does not fit its schema {schema}")]
    Malformed {
        /// The schema.
        schema: &'static str,
        /// What is wrong.
        source: rmp_serde::decode::Error,
    },
    /// The same record has other bytes, so its digest and its signature would mean nothing.
    #[error("it is not in the canonical form of {schema}")]
    Noncanonical {
        /// The schema.
        schema: &'static str,
    },
}

/// A value that cannot be kept, such as a path that is no text.
#[derive(Debug, thiserror::Error)]
#[error("the record cannot be written as {schema}")]
pub struct EncodeError {
    /// The schema.
    pub schema: &'static str,
    /// What is wrong.
    pub source: rmp_serde::encode::Error,
}

/// The one form that a record has in bytes.
///
/// # Errors
/// When a field refuses to be written. Types of numbers, text, and the like never do.
pub fn encode<R: Record>(record: &R) -> Result<Vec<u8>, EncodeError> {
    let failed = |source| EncodeError { schema: R::SCHEMA, source };
    let fields = rmp_serde::to_vec(record).map_err(failed)?;
    let mut rest = fields.as_slice();
    let Ok(count) = rmp::decode::read_array_len(&mut rest) else {
        return Err(failed(serde::ser::Error::custom("a record is a struct with named fields")));
    };
    let mut payload = Vec::with_capacity(fields.len() + R::SCHEMA.len() + 8);
    let header = rmp::encode::write_array_len(&mut payload, count + 1)
        .and_then(|_| rmp::encode::write_str(&mut payload, R::SCHEMA));
    header.expect("memory takes every write");
    payload.extend_from_slice(rest);
    Ok(payload)
}

/// Reads a record of exactly the schema of `R`.
///
/// # Errors
/// When the bytes are anything but what [`encode`] makes of the record.
pub fn decode<R: Record>(payload: &[u8]) -> Result<R, DecodeError> {
    let malformed = |source| DecodeError::Malformed { schema: R::SCHEMA, source };
    let (count, schema, rest) = split(payload).ok_or_else(|| {
        malformed(serde::de::Error::custom("expected an array that begins with the name of its schema"))
    })?;
    if schema != R::SCHEMA {
        return Err(DecodeError::Schema { found: schema.to_owned(), expected: R::SCHEMA });
    }
    let mut fields = Vec::with_capacity(rest.len() + 5);
    rmp::encode::write_array_len(&mut fields, count - 1).expect("memory takes every write");
    fields.extend_from_slice(rest);
    let record: R = rmp_serde::from_slice(&fields).map_err(malformed)?;
    match encode(&record) {
        Ok(canonical) if canonical == payload => Ok(record),
        _ => Err(DecodeError::Noncanonical { schema: R::SCHEMA }),
    }
}

/// How many slots the array has, its first, and the bytes of the others.
fn split(payload: &[u8]) -> Option<(u32, &str, &[u8])> {
    let mut rest = payload;
    let count = rmp::decode::read_array_len(&mut rest).ok().filter(|count| *count > 0)?;
    let (schema, rest) = rmp::decode::read_str_from_slice(rest).ok()?;
    Some((count, schema, rest))
}
