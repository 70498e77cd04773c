//! The requests that read manifests, blobs and lists.

use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{HeaderMap, Method, StatusCode, Uri, header};
use oci::Digest;
use oci::registry::{Transport, Url};
use serde_json::{Value, json};

use super::push::upload_response;
use super::route::{Endpoint, Query, Route};
use super::{Body, DIGEST_HEADER, Response};
use super::{empty_response, error_response, header_text, json_response, set_header, unsupported};
use crate::{ErrorKind, Registry, Result};

const READ_BUFFER_BYTES: u64 = 256 << 10;

/// Lets the registry client read an account's images within the process. The host of the URL is ignored.
#[async_trait]
impl Transport for Registry {
    async fn send(&self, method: Method, url: &Url, headers: HeaderMap) -> Result<Response, oci::Error> {
        Ok(serve(self, &method, url.uri(), &headers).await.unwrap_or_else(|error| error_response(&error)))
    }
}

/// Serves GET and HEAD. The HTTP server omits the body for HEAD, and a blob is read only when the body is polled.
pub(super) async fn serve(registry: &Registry, method: &Method, uri: &Uri, headers: &HeaderMap) -> Result<Response> {
    if !matches!(*method, Method::GET | Method::HEAD) {
        return Err(unsupported(method));
    }
    let (route, query) = (Route::parse(uri.path())?, Query::parse(uri)?);
    let path = uri.path().to_owned();
    let range = header_text(headers, header::RANGE).map(str::to_owned);
    registry
        .with_index(move |registry| match route {
            Route::Version => Ok(json_response(StatusCode::OK, &json!({}))),
            Route::Catalog => {
                let repositories = registry.read_index()?.repositories();
                Ok(page_response(&path, &query, repositories, |page| json!({"repositories": page})))
            }
            Route::Repository(repository, Endpoint::Tags) => {
                let tags = registry.read_index()?.tags(&repository)?;
                Ok(page_response(&path, &query, tags, |page| json!({"name": repository, "tags": page})))
            }
            Route::Repository(repository, Endpoint::Manifest(selector)) => {
                let (digest, media_type) = registry.read_index()?.find(&repository, &selector)?;
                blob_response(registry, &digest, media_type, None)
            }
            Route::Repository(_, Endpoint::Blob(digest)) => {
                blob_response(registry, &digest, "application/octet-stream".to_owned(), range.as_deref())
            }
            Route::Repository(repository, Endpoint::Upload(id)) => {
                upload_response(StatusCode::NO_CONTENT, &repository, &registry.resume_upload(&repository, &id)?)
            }
            Route::Repository(_, Endpoint::Uploads) => Err(unsupported(&Method::GET)),
        })
        .await
}

/// Returns the requested page of the sorted `names`, with a link to the next page if there is one.
fn page_response(path: &str, query: &Query, names: Vec<String>, render: impl FnOnce(&[String]) -> Value) -> Response {
    let start = query.last.as_ref().map_or(0, |last| names.partition_point(|name| name <= last));
    let remaining = &names[start..];
    let page = &remaining[..query.page_size.unwrap_or(usize::MAX).min(remaining.len())];
    let mut response = json_response(StatusCode::OK, &render(page));
    if let Some(last) = page.last()
        && page.len() < remaining.len()
    {
        let link = format!("<{path}?n={}&last={last}>; rel=\"next\"", page.len());
        set_header(response.headers_mut(), header::LINK, &link);
    }
    response
}

fn blob_response(registry: &Registry, digest: &Digest, media_type: String, range: Option<&str>) -> Result<Response> {
    let size = registry.open_blob(digest)?.metadata()?.len();
    let mut headers = vec![
        (header::CONTENT_TYPE, media_type),
        (header::ACCEPT_RANGES, "bytes".to_owned()),
        (DIGEST_HEADER, digest.to_string()),
    ];
    let (status, range) = match range.and_then(|range| parse_range(range, size)) {
        None => (StatusCode::OK, 0..size),
        Some(range) if range.is_empty() => {
            return Err(ErrorKind::RangeInvalid.with(format!("the range is outside the blob's {size} bytes")));
        }
        Some(range) => {
            headers.push((header::CONTENT_RANGE, format!("bytes {}-{}/{size}", range.start, range.end - 1)));
            (StatusCode::PARTIAL_CONTENT, range)
        }
    };
    headers.push((header::CONTENT_LENGTH, (range.end - range.start).to_string()));
    Ok(empty_response(status, headers).map(|_| read_range(registry.clone(), digest.clone(), range)))
}

/// Returns the part of a blob that a `Range` header selects. Other forms than a single range select the whole blob.
fn parse_range(header: &str, size: u64) -> Option<Range<u64>> {
    match header.strip_prefix("bytes=")?.split_once('-')? {
        ("", suffix_length) => Some(size.saturating_sub(suffix_length.parse().ok()?)..size),
        (first, "") => Some(first.parse().ok()?..size),
        (first, last) => Some(first.parse().ok()?..size.min(last.parse::<u64>().ok()?.saturating_add(1))),
    }
}

/// Opens the blob for each chunk. An open file would keep the space of a deleted blob, for which no account is charged.
#[expect(clippy::disallowed_methods, reason = "an account's requests are limited, and each reads one chunk at a time")]
fn read_range(registry: Registry, digest: Digest, range: Range<u64>) -> Body {
    let end = range.end;
    let read_chunk = move |offset: u64| {
        let (registry, digest) = (registry.clone(), digest.clone());
        let read = move || {
            let file = registry.open_blob(&digest).map_err(io::Error::other)?;
            let mut chunk = vec![0; READ_BUFFER_BYTES.min(end - offset) as usize];
            file.read_exact_at(&mut chunk, offset).map(|()| Bytes::from(chunk))
        };
        async move { runtime::spawn_blocking(read).await.map_err(io::Error::other)? }
    };
    stream::iter(range.step_by(READ_BUFFER_BYTES as usize)).then(read_chunk).boxed()
}
