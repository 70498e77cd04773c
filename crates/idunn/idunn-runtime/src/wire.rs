//! Encodes the health probes that Idunn, the deployment daemon, sends to a service (a *target*), and the responses,
//! which carry the service's signed health report.
//!
//! The messages follow CultNet, a generic protocol for fetching documents: a *snapshot request* selects documents by
//! schema and key, and here the only document is the health report ("presence" in error messages). Messages are
//! MessagePack maps, sent over HTTP or in length-prefixed frames.

use crate::Name;
use crate::records::HealthReport;
use cultcache::Record;
use cultmesh::snapshot::{Document, ENCODING, REQUEST_SCHEMA, RESPONSE_SCHEMA, Request, Response};
use std::io::{self, Read, Write};

/// The HTTP path to which health probes are posted.
pub const PROBE_PATH: &str = "/cultnet/snapshot";
/// The content type of requests and responses.
pub const CONTENT_TYPE: &str = "application/msgpack";
/// Maximum size of a request.
pub const MAX_REQUEST_BYTES: usize = 16 << 10;
/// Maximum size of a response.
pub const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// Maximum length of a message ID. It leaves space for the status message in a health report's `detail`.
const MAX_ID_BYTES: usize = 128;
/// The reason that a service rejects a request.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The request is malformed.
    #[error("the request is not a valid {REQUEST_SCHEMA}")]
    Malformed(#[source] Option<rmp_serde::decode::Error>),
    /// It is longer than [`MAX_REQUEST_BYTES`].
    #[error("the request has more than {MAX_REQUEST_BYTES} bytes")]
    TooLong,
    /// The message ID is empty, too long or not visible ASCII.
    #[error("the messageId must have 1 to {MAX_ID_BYTES} visible ASCII characters")]
    MessageId,
    /// The service runs without Idunn and has no health report.
    #[error("this service runs without Idunn")]
    Standalone,
}

/// The reason that a response is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ResponseError {
    /// The response is malformed.
    #[error("the response is not a valid {RESPONSE_SCHEMA}")]
    Malformed(#[source] Option<rmp_serde::decode::Error>),
    /// The message ID does not match the request's.
    #[error("the response does not match the request's messageId")]
    OtherQuestion,
    /// The response contains no health report for this target.
    #[error("the response contains no presence for {0}")]
    Missing(Name),
    /// The health report is damaged, or newer than this program.
    #[error("the presence cannot be read")]
    Unreadable(#[source] cultcache::DecodeError),
}

/// Encodes a request for the health report of `target`. See [`Challenge`](crate::Challenge) for `nonce`.
#[must_use]
pub fn request(nonce: &str, target: &Name) -> Vec<u8> {
    let mut request = Request::new(nonce.to_owned());
    request.schema_ids = Some(vec![HealthReport::SCHEMA.to_owned()]);
    request.record_keys = Some(vec![target.to_string()]);
    rmp_serde::to_vec_named(&request).expect("text can be written")
}

/// Extracts the health report of `target` from a response, without verifying its signatures.
///
/// # Errors
/// If the response is invalid or does not contain that health report.
pub fn parse_response(target: &Name, nonce: &str, response_bytes: &[u8]) -> Result<HealthReport, ResponseError> {
    let response: Response =
        rmp_serde::from_slice(response_bytes).map_err(|error| ResponseError::Malformed(Some(error)))?;
    if response.schema_version != RESPONSE_SCHEMA {
        return Err(ResponseError::Malformed(None));
    }
    if response.message_id != nonce {
        return Err(ResponseError::OtherQuestion);
    }
    let is_target_report = |document: &&Document| {
        document.schema_id == HealthReport::SCHEMA
            && document.record_key == target.as_str()
            && document.payload_encoding == ENCODING
    };
    let document =
        response.documents.iter().find(is_target_report).ok_or_else(|| ResponseError::Missing(target.clone()))?;
    cultcache::decode(&document.payload).map_err(ResponseError::Unreadable)
}

/// Builds the response to a request. Calls `report` with the message ID if the request's filters select it.
pub(crate) fn build_response(
    request: &[u8],
    target: &Name,
    report: impl FnOnce(&str) -> HealthReport,
) -> Result<Vec<u8>, RequestError> {
    if request.len() > MAX_REQUEST_BYTES {
        return Err(RequestError::TooLong);
    }
    let request: Request = rmp_serde::from_slice(request).map_err(|error| RequestError::Malformed(Some(error)))?;
    if request.schema_version != REQUEST_SCHEMA {
        return Err(RequestError::Malformed(None));
    }
    let id = &request.message_id;
    if !(1..=MAX_ID_BYTES).contains(&id.len()) || !id.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(RequestError::MessageId);
    }
    let mut documents = Vec::new();
    if request.selects(HealthReport::SCHEMA, target.as_str()) {
        let report = report(id);
        let timestamp = i64::try_from(report.observed_at)
            .ok()
            .and_then(|timestamp| jiff::Timestamp::from_millisecond(timestamp).ok());
        let (schema_id, payload) = (HealthReport::SCHEMA.to_owned(), report.bytes());
        documents.push(Document::new(schema_id, target.to_string(), timestamp.unwrap_or_default(), payload));
    }
    let response = Response::new(request.message_id, documents);
    Ok(rmp_serde::to_vec_named(&response).expect("text and bytes can be written"))
}

/// Reads one frame: a 4-byte big-endian length, then the message. Returns `None` at the end of the stream.
///
/// # Errors
/// If the frame is truncated or longer than `max_bytes`.
pub fn read_frame(reader: &mut impl Read, max_bytes: usize) -> io::Result<Option<Vec<u8>>> {
    let mut length = [0; 4];
    // Read one byte first, to distinguish a clean close from a truncated frame.
    if reader.read(&mut length[..1])? == 0 {
        return Ok(None);
    }
    reader.read_exact(&mut length[1..])?;
    let length = u32::from_be_bytes(length) as usize;
    if length > max_bytes {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("a frame of {length} bytes, more than {max_bytes}"),
        ));
    }
    let mut frame = Vec::new();
    reader.take(length as u64).read_to_end(&mut frame)?;
    if frame.len() < length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(Some(frame))
}

/// Writes one frame, see [`read_frame`].
///
/// # Errors
/// On an I/O error.
pub fn write_frame(writer: &mut impl Write, message: &[u8]) -> io::Result<()> {
    let length = u32::try_from(message.len()).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
    writer.write_all(&[&length.to_be_bytes(), message].concat())?;
    writer.flush()
}
