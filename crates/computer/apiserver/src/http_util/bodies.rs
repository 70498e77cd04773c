//! Converts YAML and protobuf request bodies to JSON.

use crate::request::media_type;
use apimachinery::parse::yaml;
use apimachinery::protobuf;
use apimachinery::status::ApiError;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, header};

/// Larger YAML bodies are parsed on a blocking thread.
const MAX_INLINE_YAML_BYTES: usize = 16 << 10;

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
        return from_yaml(body).await.map_err(undecodable);
    }
    protobuf::decode(&body).map(|object| object.to_string().into()).map_err(|error| match error {
        protobuf::Error::Malformed(_) => ApiError::bad_request(error.to_string()),
        protobuf::Error::UnknownType(_) => ApiError::unsupported_media_type(&["application/json", "application/yaml"]),
    })
}

/// Converts YAML to JSON.
pub(crate) async fn from_yaml(body: Bytes) -> Result<Bytes, String> {
    if body.len() <= MAX_INLINE_YAML_BYTES {
        return yaml::to_json(&body).map(Bytes::from);
    }
    let conversion = runtime::spawn_blocking(move || yaml::to_json(&body).map(Bytes::from));
    conversion.await.map_err(|error| error.to_string())?
}
