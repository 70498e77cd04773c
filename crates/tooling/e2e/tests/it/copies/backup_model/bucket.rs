//! An S3 bucket in memory, which can be full, slow or refusing, and can lose objects. It checks no signature.

use anyhow::{Context, Result};
use axum::Router;
use axum::body::Bytes;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use e2e::gateway::block_on;
use http::{HeaderMap, Method, StatusCode, Uri, header};
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::task::AbortHandle;

const NAME: &str = "model";
/// This exceeds the time for which a moment waits for its volumes.
const SLOW_UPLOAD: Duration = Duration::from_secs(4);
/// A slow bucket does not delay smaller uploads, such as locks.
const MIN_SLOW_BYTES: usize = 64;
/// Other processes ignore a lock after ten minutes.
const EXPIRED_LOCK_AGE: SignedDuration = SignedDuration::from_mins(11);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// It refuses uploads.
    Full,
    /// Each upload of data takes [`SLOW_UPLOAD`].
    Slow,
    /// It refuses all requests.
    Refusing,
}

#[derive(Clone)]
struct Object {
    content: Bytes,
    written_at: Timestamp,
}

#[derive(Default)]
struct Storage {
    objects: Mutex<BTreeMap<String, Object>>,
    fault: Mutex<Option<Fault>>,
}

pub(super) struct Bucket {
    storage: Arc<Storage>,
    endpoint: String,
    server: AbortHandle,
    /// It has the credentials file.
    directory: TempDir,
}

impl Bucket {
    #[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
    pub(super) fn start() -> Result<Self> {
        let storage = Arc::new(Storage::default());
        let directory = tempfile::tempdir()?;
        let router: Router = Router::new().fallback(respond).with_state(storage.clone());
        block_on(async {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
            let endpoint = format!("http://{}", listener.local_addr()?);
            let server = runtime::spawn(axum::serve(listener, router).into_future()).abort_handle();
            Ok(Self { storage, endpoint, server, directory })
        })
    }

    /// Returns the flags with which `serve` uses this bucket.
    pub(super) fn serve_flags(&self) -> Result<Vec<String>> {
        let credentials = crate::copies::write_s3_credentials(self.directory.path())?;
        Ok(vec![
            format!("--backup-to=s3://{NAME}"),
            format!("--backup-s3-endpoint={}", self.endpoint),
            format!("--backup-s3-credentials-file={}", credentials.display()),
        ])
    }

    pub(super) fn set_fault(&self, fault: Option<Fault>) {
        *self.storage.fault.lock() = fault;
    }

    /// Lists the keys of the objects in a directory, newest first.
    pub(super) fn keys(&self, directory: &str) -> Vec<String> {
        let prefix = format!("{directory}/");
        let objects = self.storage.objects.lock();
        let mut keys: Vec<String> = objects.keys().filter(|key| key.starts_with(&prefix)).cloned().collect();
        keys.sort_by_key(|key| Reverse(objects[key].written_at));
        keys
    }

    pub(super) fn lose(&self, key: &str) {
        self.storage.objects.lock().remove(key);
    }

    /// Stands for the wait until the locks have expired that a server could not release.
    pub(super) fn expire_locks(&self) {
        for (key, object) in self.storage.objects.lock().iter_mut() {
            if key.starts_with("locks/") {
                object.written_at -= EXPIRED_LOCK_AGE;
            }
        }
    }

    /// Copies the objects of this instant into a directory, which is the repository after a loss of the host now.
    pub(super) fn snapshot(&self) -> Result<TempDir> {
        let objects = self.storage.objects.lock().clone();
        let directory = tempfile::tempdir()?;
        for (key, object) in objects {
            let path = directory.path().join(key);
            fs::create_dir_all(path.parent().context("the object has no directory")?)?;
            fs::write(path, object.content)?;
        }
        Ok(directory)
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        self.server.abort();
    }
}

async fn respond(
    State(storage): State<Arc<Storage>>,
    Query(query): Query<BTreeMap<String, String>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let fault = *storage.fault.lock();
    match fault {
        Some(Fault::Refusing) => return error(StatusCode::FORBIDDEN, "AccessDenied"),
        Some(Fault::Full) if method == Method::PUT => return error(StatusCode::FORBIDDEN, "QuotaExceeded"),
        Some(Fault::Slow) if body.len() >= MIN_SLOW_BYTES => tokio::time::sleep(SLOW_UPLOAD).await,
        _ => {}
    }
    storage.handle(&method, uri.path(), &query, &headers, body)
}

impl Storage {
    fn handle(
        &self,
        method: &Method,
        path: &str,
        query: &BTreeMap<String, String>,
        headers: &HeaderMap,
        body: Bytes,
    ) -> Response {
        if query.contains_key("list-type") {
            return self.list(query).into_response();
        }
        // The other requests to the bucket itself read its settings.
        let Some(key) = path.strip_prefix(&format!("/{NAME}/")) else {
            return error(StatusCode::NOT_IMPLEMENTED, "NotImplemented");
        };
        let mut objects = self.objects.lock();
        match method.as_str() {
            "PUT" => {
                objects.insert(key.to_owned(), Object { content: body, written_at: Timestamp::now() });
                [(header::ETAG, "\"0\"")].into_response()
            }
            "DELETE" => {
                objects.remove(key);
                StatusCode::NO_CONTENT.into_response()
            }
            "GET" | "HEAD" => match objects.get(key) {
                Some(object) => read(&object.content, headers),
                None => error(StatusCode::NOT_FOUND, "NoSuchKey"),
            },
            _ => error(StatusCode::NOT_IMPLEMENTED, "NotImplemented"),
        }
    }

    fn list(&self, query: &BTreeMap<String, String>) -> String {
        let prefix = query.get("prefix").map_or("", String::as_str);
        let start_after = query.get("start-after").map_or("", String::as_str);
        let mut contents = String::new();
        for (key, Object { content, written_at }) in self.objects.lock().iter() {
            if key.starts_with(prefix) && key.as_str() > start_after {
                let size = content.len();
                contents.push_str(&format!(
                    "<Contents><Key>{key}</Key><Size>{size}</Size><LastModified>{written_at}</LastModified></Contents>"
                ));
            }
        }
        format!("<ListBucketResult>{contents}<IsTruncated>false</IsTruncated></ListBucketResult>")
    }
}

fn read(content: &Bytes, headers: &HeaderMap) -> Response {
    let length = content.len();
    let Some((first, last)) = requested_range(headers) else {
        return ([(header::CONTENT_LENGTH, length.to_string())], content.clone()).into_response();
    };
    if first >= length || last < first {
        return error(StatusCode::RANGE_NOT_SATISFIABLE, "InvalidRange");
    }
    let last = last.min(length - 1);
    let range = [(header::CONTENT_RANGE, format!("bytes {first}-{last}/{length}"))];
    (StatusCode::PARTIAL_CONTENT, range, content.slice(first..=last)).into_response()
}

/// Returns the offsets of the first and the last byte.
fn requested_range(headers: &HeaderMap) -> Option<(usize, usize)> {
    let (first, last) = headers.get(header::RANGE)?.to_str().ok()?.strip_prefix("bytes=")?.split_once('-')?;
    Some((first.parse().ok()?, last.parse().ok()?))
}

fn error(status: StatusCode, code: &str) -> Response {
    (status, format!("<Error><Code>{code}</Code></Error>")).into_response()
}
