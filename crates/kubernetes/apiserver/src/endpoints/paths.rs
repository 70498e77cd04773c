//! Non-resource endpoints: version, discovery and OpenAPI.

use super::discovery::ApiDocuments;
use super::openid;
use crate::http_util::respond;
use crate::request::RequestInfo;
use apimachinery::openapi::OpenApi;
use apimachinery::status::ApiError;
use controller_runtime::Body;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use serde_json::json;
use std::sync::Arc;

/// Version of the Kubernetes API that is served.
pub(super) const MINOR_VERSION: &str = "36";
pub(super) const GIT_VERSION: &str = concat!("v1.36.0+socialweb-computer.", env!("CARGO_PKG_VERSION"));
/// The media type of OpenAPI v2 in protobuf. Clients also send the older spelling, whose `@` is not valid in a media
/// type.
const OPENAPI_PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
const OPENAPI_PROTOBUF_OLD: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";
/// The media type of aggregated discovery.
const DISCOVERY_V2: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// Whether a path needs no authorization.
pub(crate) fn is_public(path: &str) -> bool {
    path == "/version" || is_health(path)
}

/// Whether a path is a health endpoint.
pub(crate) fn is_health(path: &str) -> bool {
    matches!(path, "/healthz" | "/livez" | "/readyz") || health_check(path).is_some()
}

/// The name of the individual check in a path such as `/livez/ping`.
fn health_check(path: &str) -> Option<&str> {
    ["/healthz/", "/livez/", "/readyz/"].iter().find_map(|prefix| path.strip_prefix(prefix))
}

/// Serves `/version`, discovery and OpenAPI. `prefix` is the request's `/clusters/<name>`, or empty.
pub(crate) async fn serve(
    api_documents: &ApiDocuments,
    prefix: &str,
    info: &RequestInfo,
    headers: &HeaderMap,
) -> Result<Response<Body>, ApiError> {
    if info.verb != "get" && info.verb != "head" {
        return Err(ApiError::new(
            405,
            "MethodNotAllowed",
            "the server does not allow this method on the requested resource",
        ));
    }
    let path = info.path.as_str();
    match path {
        "/" => return Ok(respond::json(StatusCode::OK, &index(api_documents))),
        "/version" => return Ok(respond::json(StatusCode::OK, &version())),
        _ => {}
    }
    if path.starts_with("/openapi/") {
        return serve_openapi(Arc::clone(&api_documents.openapi), prefix.to_owned(), info, headers).await;
    }
    let documents = &api_documents.documents;
    let (document, media_type) = match documents.aggregated(path) {
        Some(document) if wants_aggregated(headers) => (document, DISCOVERY_V2),
        _ => (documents.get(path).ok_or_else(ApiError::no_such_path)?, "application/json"),
    };
    let mut response = with_etag(headers, &document.etag, media_type, document.json.clone());
    response.headers_mut().append(header::VARY, HeaderValue::from_static("Accept"));
    Ok(response)
}

async fn serve_openapi(
    openapi: Arc<OpenApi>,
    prefix: String,
    info: &RequestInfo,
    headers: &HeaderMap,
) -> Result<Response<Body>, ApiError> {
    let path = info.path.clone();
    let use_protobuf = path == "/openapi/v2" && wants_protobuf(headers);
    // Documents are generated on first use, which is CPU-heavy.
    let generated = runtime::spawn_blocking(move || match path.as_str() {
        "/openapi/v2" if use_protobuf => Some((openapi.v2_protobuf(), Some(openapi.v2().hash))),
        "/openapi/v2" => Some((openapi.v2().json, Some(openapi.v2().hash))),
        "/openapi/v3" => Some((openapi.v3_index(&prefix), None)),
        other => {
            let document = openapi.v3(other.strip_prefix("/openapi/v3/")?)?;
            Some((document.json, Some(document.hash)))
        }
    });
    let generated = generated.await.map_err(|_| ApiError::internal("failed to generate the document"))?;
    let (document, hash) = generated.ok_or_else(ApiError::no_such_path)?;
    if !use_protobuf && !accepts_json(headers) {
        return Err(ApiError::not_acceptable(&["application/json"]));
    }
    let media_type = if use_protobuf { OPENAPI_PROTOBUF } else { "application/json" };
    let bytes = bytes::Bytes::from_owner(document);
    let Some(hash) = hash else { return Ok(respond::with_content_type(StatusCode::OK, media_type, bytes)) };
    let mut response = with_etag(headers, &format!("\"{hash}\""), media_type, bytes);
    if info.query("hash") == Some(&*hash) {
        response
            .headers_mut()
            .insert(header::CACHE_CONTROL, HeaderValue::from_static("public, immutable, max-age=31536000"));
    }
    Ok(response)
}

/// Responds with a document and its `ETag`, or with 304 if `If-None-Match` matches.
pub(crate) fn with_etag(
    headers: &HeaderMap,
    etag: &str,
    media_type: &'static str,
    body: bytes::Bytes,
) -> Response<Body> {
    let etag_matches = headers.get_all(header::IF_NONE_MATCH).iter().any(|value| {
        value.to_str().is_ok_and(|text| text.split(',').any(|tag| tag.trim() == etag || tag.trim() == "*"))
    });
    let mut response = if etag_matches {
        respond::with_content_type(StatusCode::NOT_MODIFIED, media_type, bytes::Bytes::new())
    } else {
        respond::with_content_type(StatusCode::OK, media_type, body)
    };
    if let Ok(etag) = HeaderValue::from_str(etag) {
        response.headers_mut().insert(header::ETAG, etag);
    }
    response
}

/// Whether the client prefers aggregated discovery.
fn wants_aggregated(headers: &HeaderMap) -> bool {
    for range in accepted_media_ranges(headers) {
        let mut parts = range.split(';').map(str::trim);
        if !matches!(parts.next(), Some("application/json" | "application/*" | "*/*")) {
            continue;
        }
        let parameters: Vec<&str> = parts.collect();
        let aggregated = parameters.contains(&"as=APIGroupDiscoveryList");
        if !aggregated {
            return false;
        }
        if parameters.contains(&"g=apidiscovery.k8s.io") && parameters.contains(&"v=v2") {
            return true;
        }
    }
    false
}

/// Whether the client prefers OpenAPI v2 in protobuf.
fn wants_protobuf(headers: &HeaderMap) -> bool {
    let media = |range: &str| range.split(';').next().unwrap_or_default().trim().to_owned();
    let is_supported = |media: &String| {
        media == OPENAPI_PROTOBUF
            || media == OPENAPI_PROTOBUF_OLD
            || matches!(media.as_str(), "application/json" | "application/*" | "*/*")
    };
    accepted_media_ranges(headers).map(media).find(is_supported).is_some_and(|media| media.contains("protobuf"))
}

fn accepts_json(headers: &HeaderMap) -> bool {
    let mut ranges = accepted_media_ranges(headers).peekable();
    ranges.peek().is_none()
        || ranges.any(|range| {
            let media = range.split(';').next().unwrap_or_default().trim();
            matches!(media, "application/json" | "application/*" | "*/*")
                || media.starts_with("application/com.github.proto-openapi") && media.ends_with("+json")
        })
}

fn accepted_media_ranges(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    headers
        .get_all(header::ACCEPT)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|text| text.split(','))
        .map(str::trim)
}

fn version() -> serde_json::Value {
    json!({
        "major": "1", "minor": MINOR_VERSION,
        "emulationMajor": "1", "emulationMinor": MINOR_VERSION,
        "minCompatibilityMajor": "1", "minCompatibilityMinor": MINOR_VERSION,
        "gitVersion": GIT_VERSION, "gitCommit": "", "gitTreeState": "clean", "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": "", "compiler": "rustc", "platform": format!("{}/{}", std::env::consts::OS, architecture()),
    })
}

/// The CPU architecture as a `GOARCH` value.
fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

fn index(api_documents: &ApiDocuments) -> serde_json::Value {
    let mut paths: Vec<String> = api_documents.documents.paths().map(str::to_owned).collect();
    paths.extend(["/healthz", "/livez", "/openapi/v2", "/openapi/v3", "/readyz", "/version"].map(str::to_owned));
    paths.extend([openid::CONFIGURATION_PATH, openid::JWKS_PATH].map(str::to_owned));
    paths.sort();
    json!({ "paths": paths })
}

/// The `/clusters/<name>` prefix of a path, or an empty string.
pub(crate) fn cluster_prefix(uri: &http::Uri) -> String {
    let mut segments = uri.path().split('/').skip(1);
    match (segments.next(), segments.next()) {
        (Some("clusters"), Some(name)) => format!("/clusters/{name}"),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn only_health_and_version_are_public() {
        for public_path in ["/healthz", "/livez/ping", "/readyz", "/version"] {
            assert!(is_public(public_path), "{public_path}");
        }
        for private_path in ["/", "/api", "/apis/apps/v1", "/openapi/v3", "/api/v1/pods", "/metrics", "/versions"] {
            assert!(!is_public(private_path), "{private_path}");
        }
    }

    #[test]
    fn negotiates_aggregated_discovery() {
        let wants = |accept: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::ACCEPT, accept.parse().unwrap());
            wants_aggregated(&headers)
        };
        assert!(wants(DISCOVERY_V2));
        assert!(wants(&format!(
            "{DISCOVERY_V2},application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json"
        )));
        assert!(wants(&format!(
            "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,{DISCOVERY_V2},application/json"
        )));
        assert!(!wants("application/json"));
        assert!(!wants("application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json"));
        assert!(!wants("*/*"));
    }
}
