//! Reads request bodies, converts YAML and protobuf to JSON, and charges each step to the memory budget beforehand.

use super::respond;
use crate::concurrency::budget::request::RequestBudget;
use crate::concurrency::limiter::release_seat_during;
use crate::request::media_type;
use crate::storage::decoded::{self, COPIES_PER_WRITE, MAX_DECODED_BYTES};
use apimachinery::parse::yaml;
use apimachinery::protobuf;
use apimachinery::status::ApiError;
use bytes::Bytes;
use controller_runtime::Body;
use http::{HeaderMap, HeaderValue, Request, header};
use http_body::Body as _;
use http_body_util::BodyExt as _;

/// Larger YAML bodies are parsed on a blocking thread.
const MAX_INLINE_YAML_BYTES: usize = 16 << 10;

/// The memory that the YAML parser needs for each indicator character, such as `:` or `,`.
const YAML_INDICATOR_BYTES: u64 = 256;
/// Aliases can expand a YAML document to several times its size.
const YAML_COPIES: u64 = 6;
/// The decoded size of a protobuf field apart from its text, and the additional size of a message with fields.
const PROTOBUF_FIELD_BYTES: u64 = 128;
const PROTOBUF_MESSAGE_BYTES: u64 = 640;
/// The decoder refuses deeper messages.
const MAX_PROTOBUF_DEPTH: usize = 70;
/// Maximum memory for converting a body to JSON. The estimates for this step are less exact than those for JSON.
const MAX_CONVERSION_BYTES: u64 = 4 * MAX_DECODED_BYTES;

/// Reads a body of at most `max_bytes`.
pub(crate) async fn read(request: Request<Body>, max_bytes: usize) -> Result<Bytes, ApiError> {
    let content_length =
        request.headers().get(header::CONTENT_LENGTH).and_then(|v| v.to_str().ok()?.parse::<usize>().ok());
    if content_length.is_some_and(|content_length| content_length > max_bytes) {
        return Err(ApiError::too_large(max_bytes));
    }
    let (budget, is_converted) = (RequestBudget::current(), needs_conversion(request.headers()));
    if let Some(budget) = &budget {
        budget.reserve(request.body().size_hint().upper().unwrap_or(u64::MAX).min(max_bytes as u64)).await?;
    }
    let body = respond::limit_body(request.into_body(), max_bytes);
    let body = release_seat_during(body.collect()).await.map_err(respond::body_error)?.to_bytes();
    if let Some(budget) = budget.filter(|_| !is_converted) {
        reserve_decoded(&budget, &body).await?;
    }
    Ok(body)
}

/// Charges the decoded copies of a JSON body. Fails with 413 if it is too large to be decoded.
pub(crate) async fn reserve_decoded(budget: &RequestBudget, json: &[u8]) -> Result<(), ApiError> {
    match decoded::value_bytes(json) {
        bytes if bytes > MAX_DECODED_BYTES => Err(decoded::too_large(bytes, MAX_DECODED_BYTES)),
        bytes => budget.reserve(COPIES_PER_WRITE * bytes).await,
    }
}

/// Charges the memory for converting a body. Returns the budget, which keeps the charge.
async fn reserve_conversion(estimate: impl FnOnce() -> u64) -> Result<Option<RequestBudget>, ApiError> {
    let Some(budget) = RequestBudget::current() else { return Ok(None) };
    match estimate() {
        bytes if bytes > MAX_CONVERSION_BYTES => Err(decoded::too_large(bytes, MAX_CONVERSION_BYTES)),
        bytes => budget.reserve(bytes).await.map(|()| Some(budget)),
    }
}

/// Whether the body is YAML or protobuf. Patch types are excluded, because the patch handler parses them.
pub(crate) fn needs_conversion(headers: &HeaderMap) -> bool {
    let media_type = media_type(headers);
    media_type == protobuf::MEDIA_TYPE || is_yaml(&media_type)
}

fn is_yaml(media_type: &str) -> bool {
    matches!(media_type, "application/yaml" | "text/yaml" | "application/x-yaml")
}

/// Converts a body to JSON and updates the headers to match.
pub(crate) async fn to_json(headers: &mut HeaderMap, body: Bytes) -> Result<Bytes, ApiError> {
    let is_yaml_body = is_yaml(&media_type(headers));
    headers.remove(header::CONTENT_LENGTH);
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    if body.is_empty() {
        return Ok(body);
    }
    if is_yaml_body {
        let undecodable = |message| ApiError::bad_request(format!("error converting YAML to JSON: yaml: {message}"));
        return from_yaml(body, undecodable).await;
    }
    let message = body.get(b"k8s\0".len()..).unwrap_or_default();
    reserve_conversion(|| 2 * body.len() as u64 + protobuf_bytes(message, 0).0).await?;
    protobuf::decode(&body).map(|object| object.to_string().into()).map_err(|error| match error {
        protobuf::Error::Malformed(_) => ApiError::bad_request(error.to_string()),
        protobuf::Error::UnknownType(_) => ApiError::unsupported_media_type(&["application/json", "application/yaml"]),
    })
}

/// Converts YAML to JSON. `undecodable` builds the error for the parser's message.
pub(crate) async fn from_yaml(body: Bytes, undecodable: fn(String) -> ApiError) -> Result<Bytes, ApiError> {
    parse_yaml(body, yaml::to_json).await?.map(Bytes::from).map_err(undecodable)
}

/// Runs a function of the YAML parser, after charging the memory that it needs.
pub(crate) async fn parse_yaml<T: Send + 'static>(body: Bytes, parse: fn(&[u8]) -> T) -> Result<T, ApiError> {
    let budget = reserve_conversion(|| yaml_bytes(&body)).await?;
    if body.len() <= MAX_INLINE_YAML_BYTES {
        return Ok(parse(&body));
    }
    let parsed = runtime::spawn_blocking(move || {
        // The thread continues if the request is cancelled.
        let _budget = budget;
        parse(&body)
    });
    parsed.await.map_err(ApiError::internal)
}

/// An upper bound of the memory for parsing YAML. Each node follows an indicator.
pub(crate) fn yaml_bytes(yaml: &[u8]) -> u64 {
    let indicators = yaml.iter().filter(|byte| matches!(byte, b',' | b':' | b'-' | b'?' | b'[' | b'{')).count();
    indicators as u64 * YAML_INDICATOR_BYTES + yaml.len() as u64 * YAML_COPIES
}

/// An upper bound of the decoded size of a protobuf message apart from its text, and whether it is well-formed.
///
/// Without the message's type, any field that starts like a message counts as one.
fn protobuf_bytes(mut message: &[u8], depth: usize) -> (u64, bool) {
    let mut bytes = if message.is_empty() { 0 } else { PROTOBUF_MESSAGE_BYTES };
    while !message.is_empty() {
        let Some(tag) = take_varint(&mut message) else { return (bytes, false) };
        let length = match tag & 7 {
            0 => take_varint(&mut message).map(|_| 0),
            1 => Some(8),
            2 => take_varint(&mut message),
            5 => Some(4),
            _ => None,
        };
        let field = length.and_then(|length| message.split_at_checked(usize::try_from(length).ok()?));
        let Some((payload, rest)) = field else { return (bytes, false) };
        bytes += PROTOBUF_FIELD_BYTES;
        if tag & 7 == 2 && depth < MAX_PROTOBUF_DEPTH {
            bytes += match protobuf_bytes(payload, depth + 1) {
                (nested, true) => nested,
                // Some fields contain JSON.
                (nested, false) if matches!(payload.trim_ascii_start().first(), Some(b'{' | b'[')) => {
                    nested + decoded::value_bytes(payload)
                }
                (nested, false) => nested - PROTOBUF_MESSAGE_BYTES,
            };
        }
        message = rest;
    }
    (bytes, true)
}

fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let length = bytes.iter().take(10).position(|byte| byte & 0x80 == 0)? + 1;
    let (digits, rest) = bytes.split_at(length);
    *bytes = rest;
    Some(digits.iter().rev().fold(0, |number, digit| number << 7 | u64::from(digit & 0x7f)))
}
