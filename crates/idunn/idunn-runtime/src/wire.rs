//! Questions about a service's presence and their answers, as CultNet writes them: MessagePack maps, over HTTP or in
//! frames.

use crate::Name;
use crate::records::Presence;
use cultcache::Record;
use serde::{Deserialize, Serialize};
use std::io::{self, Read, Write};

/// Where HTTP services take questions, by `POST`.
pub const PATH: &str = "/cultnet/snapshot";
/// The content type of questions and answers.
pub const CONTENT_TYPE: &str = "application/msgpack";
/// The longest question that a service reads.
pub const MOST_REQUEST_BYTES: usize = 16 << 10;
/// The longest answer that is read.
pub const MOST_ANSWER_BYTES: usize = 1 << 20;

/// Of a question, so that it fits with the service's own words into the answer.
const MOST_ID_BYTES: usize = 128;
const REQUEST: &str = "cultnet.snapshot_request.v0";
const RESPONSE: &str = "cultnet.snapshot_response_raw.v0";
const ENCODING: &str = "messagepack";

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SnapshotRequest {
    schema_version: String,
    message_id: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    schema_ids: Option<Vec<String>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    record_keys: Option<Vec<String>>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SnapshotResponse {
    schema_version: String,
    message_id: String,
    documents: Vec<Document>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Document {
    schema_id: String,
    record_key: String,
    stored_at: String,
    payload_encoding: String,
    payload: serde_bytes::ByteBuf,
}

/// A question that a service does not answer.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// It is no question in the known form.
    #[error("this is no {REQUEST}")]
    Malformed(#[source] Option<rmp_serde::decode::Error>),
    /// It is longer than [`MOST_REQUEST_BYTES`].
    #[error("the request has more than {MOST_REQUEST_BYTES} bytes")]
    TooLong,
    /// Its id could not be repeated in an answer.
    #[error("the messageId must have 1 to {MOST_ID_BYTES} visible ASCII characters")]
    MessageId,
    /// The service runs without Idunn, and has nothing to prove.
    #[error("this service runs without Idunn")]
    Alone,
}

/// An answer that tells no presence.
#[derive(Debug, thiserror::Error)]
pub enum AnswerError {
    /// It is no answer in the known form.
    #[error("the answer is no {RESPONSE}")]
    Malformed(#[source] Option<rmp_serde::decode::Error>),
    /// It answers another question.
    #[error("the answer is to another question")]
    OtherQuestion,
    /// It has no presence of this target.
    #[error("the answer has no presence of {0}")]
    Missing(Name),
    /// The presence is damaged, or newer than this program.
    #[error("the presence cannot be read")]
    Unreadable(#[source] cultcache::DecodeError),
}

/// The question for the presence of `target`; the answer repeats `nonce`, see [`Challenge`](crate::Challenge).
#[must_use]
pub fn request(nonce: &str, target: &Name) -> Vec<u8> {
    let request = SnapshotRequest {
        schema_version: REQUEST.to_owned(),
        message_id: nonce.to_owned(),
        schema_ids: Some(vec![Presence::SCHEMA.to_owned()]),
        record_keys: Some(vec![target.to_string()]),
    };
    rmp_serde::to_vec_named(&request).expect("text can be written")
}

/// The presence of `target` in an answer. That the answer is to this question says nothing yet of who gave it.
///
/// # Errors
/// When there is none.
pub fn presence_of(target: &Name, nonce: &str, answer: &[u8]) -> Result<Presence, AnswerError> {
    let response: SnapshotResponse = rmp_serde::from_slice(answer).map_err(|why| AnswerError::Malformed(Some(why)))?;
    if response.schema_version != RESPONSE {
        return Err(AnswerError::Malformed(None));
    }
    if response.message_id != nonce {
        return Err(AnswerError::OtherQuestion);
    }
    let wanted = |document: &&Document| {
        document.schema_id == Presence::SCHEMA
            && document.record_key == target.as_str()
            && document.payload_encoding == ENCODING
    };
    let document = response.documents.iter().find(wanted).ok_or_else(|| AnswerError::Missing(target.clone()))?;
    cultcache::decode(&document.payload).map_err(AnswerError::Unreadable)
}

/// Answers a question by `presence`, which is asked only when the question is for it, with the question's id.
pub(crate) fn answer(
    question: &[u8],
    target: &Name,
    presence: impl FnOnce(&str) -> Presence,
) -> Result<Vec<u8>, RequestError> {
    if question.len() > MOST_REQUEST_BYTES {
        return Err(RequestError::TooLong);
    }
    let question: SnapshotRequest =
        rmp_serde::from_slice(question).map_err(|why| RequestError::Malformed(Some(why)))?;
    if question.schema_version != REQUEST {
        return Err(RequestError::Malformed(None));
    }
    let id = question.message_id;
    if !(1..=MOST_ID_BYTES).contains(&id.len()) || !id.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(RequestError::MessageId);
    }
    let asks =
        |wanted: &Option<Vec<String>>, own: &str| wanted.as_ref().is_none_or(|all| all.iter().any(|one| one == own));
    let mut documents = Vec::new();
    if asks(&question.schema_ids, Presence::SCHEMA) && asks(&question.record_keys, target.as_str()) {
        let presence = presence(&id);
        let at = i64::try_from(presence.observed_at).ok().and_then(|at| jiff::Timestamp::from_millisecond(at).ok());
        documents.push(Document {
            schema_id: Presence::SCHEMA.to_owned(),
            record_key: target.to_string(),
            stored_at: format!("{:.3}", at.unwrap_or_default()),
            payload_encoding: ENCODING.to_owned(),
            payload: serde_bytes::ByteBuf::from(presence.bytes()),
        });
    }
    let response = SnapshotResponse { schema_version: RESPONSE.to_owned(), message_id: id, documents };
    Ok(rmp_serde::to_vec_named(&response).expect("text and bytes can be written"))
}

/// Reads one frame of a TCP service: four bytes of length, the most significant first, and the message. `None` when
/// the other side closed instead.
///
/// # Errors
/// When the frame is cut off or has more than `most` bytes.
pub fn read_frame(from: &mut impl Read, most: usize) -> io::Result<Option<Vec<u8>>> {
    let mut length = [0; 4];
    // The first byte tells a closed connection from one that breaks off.
    if from.read(&mut length[..1])? == 0 {
        return Ok(None);
    }
    from.read_exact(&mut length[1..])?;
    let length = u32::from_be_bytes(length) as usize;
    if length > most {
        return Err(io::Error::new(io::ErrorKind::InvalidData, format!("a frame of {length} bytes, more than {most}")));
    }
    let mut frame = Vec::new();
    from.take(length as u64).read_to_end(&mut frame)?;
    if frame.len() < length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(Some(frame))
}

/// Writes one frame, see [`read_frame`].
///
/// # Errors
/// When the other side does not take it.
pub fn write_frame(to: &mut impl Write, message: &[u8]) -> io::Result<()> {
    let length = u32::try_from(message.len()).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
    to.write_all(&[&length.to_be_bytes(), message].concat())?;
    to.flush()
}
