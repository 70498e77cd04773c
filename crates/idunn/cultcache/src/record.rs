//! Records: structs with a canonical encoding as MessagePack arrays.

#[cfg(test)]
mod tests;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// A struct that can be stored in a file.
///
/// It is encoded as an array: the schema name, then the fields in order, with `None` as nil. Field names are not
/// stored, so adding, removing or reordering fields requires a new schema. Do not skip fields with serde attributes,
/// and do not use unordered collections.
///
/// A new schema should provide a `From` conversion to the previous one, for downgrades with
/// [`Change::convert`](crate::Change::convert), and implement `upgrade` to read the previous one:
///
/// ```text
/// fn upgrade(older: Stored<'_>) -> Result<Self, DecodeError> {
///     older.read::<LampV1>().map(Self::from)
/// }
/// ```
pub trait Record: Serialize + DeserializeOwned {
    /// The unversioned type name, such as `idunn.runtime_activation`.
    const TYPE: &'static str;
    /// The versioned schema name, such as `idunn.runtime_activation.v2`. A schema belongs to one type.
    const SCHEMA: &'static str;

    /// Decodes a record of the same type that is stored in another schema.
    ///
    /// # Errors
    /// If the record is corrupt or its schema is unknown. The default implementation rejects every schema.
    fn upgrade(older: Stored<'_>) -> Result<Self, DecodeError> {
        Err(DecodeError::Schema { found: older.schema.to_owned(), expected: Self::SCHEMA })
    }

    /// Returns a second encoding of this record that [`decode`] accepts, because another implementation uses it. A
    /// record that is signed or referred to by its digest must not have one.
    fn alternative_encoding(&self) -> Option<Vec<u8>> {
        None
    }
}

/// A record as it is stored.
#[derive(Clone, Copy)]
pub struct Stored<'a> {
    pub(crate) schema: &'a str,
    pub(crate) payload: &'a [u8],
}

impl Stored<'_> {
    /// Decodes the record, upgrading from an older schema if necessary.
    ///
    /// # Errors
    /// When it is damaged, or has a schema that the type does not know.
    pub fn read<R: Record>(self) -> Result<R, DecodeError> {
        if self.schema == R::SCHEMA { decode(self.payload) } else { R::upgrade(self) }
    }
}

/// An error decoding a record.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The schema is unknown to this program.
    #[error("it has the schema {found:?}, but this program knows {expected}")]
    Schema {
        /// The record's schema.
        found: String,
        /// The schema that this program supports.
        expected: &'static str,
    },
    /// The bytes do not fit the schema.
    #[error("it does not fit its schema {schema}")]
    Malformed {
        /// The schema.
        schema: &'static str,
        /// The underlying error.
        source: rmp_serde::decode::Error,
    },
    /// The encoding is not canonical. Digests and signatures require exactly one encoding per record.
    #[error("it is not in the canonical form of {schema}")]
    Noncanonical {
        /// The schema.
        schema: &'static str,
    },
}

/// A value that cannot be encoded, such as a path that is not UTF-8.
#[derive(Debug, thiserror::Error)]
#[error("the record cannot be written as {schema}")]
pub struct EncodeError {
    /// The schema.
    pub schema: &'static str,
    /// The underlying error.
    pub source: rmp_serde::encode::Error,
}

/// Returns the canonical encoding of a record.
///
/// # Errors
/// If a field fails to serialize. Numbers, strings and bytes never do.
pub fn encode<R: Record>(record: &R) -> Result<Vec<u8>, EncodeError> {
    let encode_error = |source| EncodeError { schema: R::SCHEMA, source };
    let fields = rmp_serde::to_vec(record).map_err(encode_error)?;
    let mut rest = fields.as_slice();
    let Ok(array_len) = rmp::decode::read_array_len(&mut rest) else {
        return Err(encode_error(serde::ser::Error::custom("a record is a struct with named fields")));
    };
    let mut payload = Vec::with_capacity(fields.len() + R::SCHEMA.len() + 8);
    let header = rmp::encode::write_array_len(&mut payload, array_len + 1)
        .and_then(|_| rmp::encode::write_str(&mut payload, R::SCHEMA));
    header.expect("writing to a Vec cannot fail");
    payload.extend_from_slice(rest);
    Ok(payload)
}

/// Reads a record of exactly the schema of `R`.
///
/// # Errors
/// If `payload` is not the canonical encoding of such a record.
pub fn decode<R: Record>(payload: &[u8]) -> Result<R, DecodeError> {
    let malformed = |source| DecodeError::Malformed { schema: R::SCHEMA, source };
    let (array_len, schema, rest) = split_payload(payload).ok_or_else(|| {
        malformed(serde::de::Error::custom("expected an array that begins with the name of its schema"))
    })?;
    if schema != R::SCHEMA {
        return Err(DecodeError::Schema { found: schema.to_owned(), expected: R::SCHEMA });
    }
    let mut fields = Vec::with_capacity(rest.len() + 5);
    rmp::encode::write_array_len(&mut fields, array_len - 1).expect("writing to a Vec cannot fail");
    fields.extend_from_slice(rest);
    let record: R = rmp_serde::from_slice(&fields).map_err(malformed)?;
    match encode(&record) {
        Ok(canonical) if canonical == payload => Ok(record),
        _ if record.alternative_encoding().as_deref() == Some(payload) => Ok(record),
        _ => Err(DecodeError::Noncanonical { schema: R::SCHEMA }),
    }
}

/// Splits a payload into its array length, its schema name and the encoded fields.
fn split_payload(payload: &[u8]) -> Option<(u32, &str, &[u8])> {
    let mut rest = payload;
    let array_len = rmp::decode::read_array_len(&mut rest).ok().filter(|array_len| *array_len > 0)?;
    let (schema, rest) = rmp::decode::read_str_from_slice(rest).ok()?;
    Some((array_len, schema, rest))
}
