//! Builds resource responses in the negotiated representation and encoding.

use super::accept::Accept;
use super::call::ResourceCall;
use crate::codec::{Encoding, Representation, to_partial_metadata};
use crate::http_util::respond::{self, with_warnings};
use crate::registry::WriteResult;
use crate::request::RequestInfo;
use crate::request::query::include_object;
use crate::storage::Kind;
use apimachinery::status::ApiError;
use controller_runtime::Body;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, Response, StatusCode};
use serde_json::{Value, json};

/// Responds with JSON that is already encoded.
pub(super) fn json_bytes(code: StatusCode, bytes: Vec<u8>) -> Response<Body> {
    encoded(code, Encoding::Json, bytes)
}

/// Responds with a body that is already encoded.
pub(super) fn encoded(code: StatusCode, encoding: Encoding, bytes: Vec<u8>) -> Response<Body> {
    let mut response = Response::new(respond::full_body(bytes));
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(encoding.media_type()));
    response
}

/// Encodes `value` without converting it to a Table or to metadata.
pub(super) fn unconverted(code: StatusCode, encoding: Encoding, value: &Value) -> Result<Response<Body>, ApiError> {
    Ok(encoded(code, encoding, encoding.encode(value)?))
}

/// Responds with one object in the representation that the `Accept` header selects.
pub(super) fn object(
    code: StatusCode,
    kind: &Kind,
    info: &RequestInfo,
    headers: &HeaderMap,
    object: &Value,
    warnings: &[String],
) -> Result<Response<Body>, ApiError> {
    let accept = Accept::negotiate(headers, kind)?;
    let rendered = match accept.representation {
        Representation::Object => None,
        Representation::PartialMetadata(version) => Some(to_partial_metadata(object, version)),
        Representation::Table(version) => {
            let mut table = apimachinery::table::render(kind, [object], jiff::Timestamp::now(), include_object(info)?);
            table["metadata"]["resourceVersion"] = object["metadata"]["resourceVersion"].clone();
            version.convert_table(&mut table);
            Some(table)
        }
    };
    Ok(with_warnings(unconverted(code, accept.encoding, rendered.as_ref().unwrap_or(object))?, warnings))
}

/// A `Status` with `status: Success`.
pub(super) fn success_status(details: Option<Value>) -> Value {
    let mut status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success"});
    if let Some(details) = details {
        status["details"] = details;
    }
    status
}

/// Responds with the result of a create, update or patch.
pub(super) fn write_result(call: &ResourceCall<'_>, result: WriteResult) -> Result<Response<Body>, ApiError> {
    let code = if result.created { StatusCode::CREATED } else { StatusCode::OK };
    if let Some((stored, revision)) = result.stored
        && Accept::negotiate(call.headers, call.kind).is_ok_and(Accept::is_plain_json)
    {
        let mut json = Vec::new();
        stored.write(&mut json, revision, None);
        return Ok(with_warnings(json_bytes(code, json), &result.warnings));
    }
    object(code, call.kind, call.info, call.headers, &result.object, &result.warnings)
}
