//! Request bodies that are not JSON, and the JSON that they stand for.

use crate::request::media_type;
use apimachinery::parse::yaml;
use apimachinery::protobuf;
use apimachinery::status::ApiError;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, header};

/// Bytes of YAML that are read at once; more is read beside the requests, which it would hold up.
const SMALL: usize = 16 << 10;

/// Whether a body is to be made JSON before anybody reads it. Patches are not: what applies them reads them.
pub(crate) fn is_foreign(headers: &HeaderMap) -> bool {
    let media_type = media_type(headers);
    media_type == protobuf::MEDIA_TYPE || is_yaml(&media_type)
}

fn is_yaml(media_type: &str) -> bool {
    matches!(media_type, "application/yaml" | "text/yaml" | "application/x-yaml")
}

/// The JSON that a body of another type stands for; the headers say so from then on.
pub(crate) async fn to_json(headers: &mut HeaderMap, body: Bytes) -> Result<Bytes, ApiError> {
    let yaml = is_yaml(&media_type(headers));
    headers.remove(header::CONTENT_LENGTH);
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    if body.is_empty() {
        return Ok(body);
    }
    if yaml {
        let undecodable = |why| ApiError::bad_request(format!("error converting YAML to JSON: yaml: {why}"));
        return from_yaml(body).await.map_err(undecodable);
    }
    protobuf::decode(&body).map(|object| object.to_string().into()).map_err(|error| match error {
        protobuf::Error::Malformed(_) => ApiError::bad_request(error.to_string()),
        protobuf::Error::UnknownType(_) => ApiError::unsupported_media_type(&["application/json", "application/yaml"]),
    })
}

/// The JSON that YAML stands for, or what is wrong with it.
pub(crate) async fn from_yaml(body: Bytes) -> Result<Bytes, String> {
    if body.len() <= SMALL {
        return yaml::to_json(&body).map(Bytes::from);
    }
    let read = runtime::spawn_blocking(move || yaml::to_json(&body).map(Bytes::from));
    read.await.map_err(|error| error.to_string())?
}
