//! Decides which checksum an upload has, and whether the bucket verifies it.
//!
//! A bucket with Object Lock refuses an upload without the checksum header, and some providers refuse one that has it. The
//! header is therefore sent only if the bucket has asked for it, or verifies nothing else.
//!
//! Some providers accept a checksum and ignore it. An upload is [`Verified`] only after the bucket has refused a *probe*: a
//! small upload with a wrong checksum of the same kind.

use super::bucket::{Bucket, element};
use async_trait::async_trait;
use futures_util::stream::BoxStream;
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::client::{HttpRequest, HttpRequestBody};
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, PutMultipartOptions,
    PutOptions, PutPayload, PutResult, Result,
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{Method, StatusCode};
use ring::digest::{SHA256, digest};
use runtime::BoxError;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};

/// The headers that a refusal names, in lower case.
const CHECKSUM_HEADERS: [&str; 2] = ["content-md5", "x-amz-checksum"];
const SHA256_HEADER: &str = "x-amz-checksum-sha256";
/// The error codes for a body that does not match its checksum. Garage uses `InvalidDigest`.
const MISMATCH_CODES: [&str; 4] =
    ["XAmzContentSHA256Mismatch", "XAmzContentChecksumMismatch", "BadDigest", "InvalidDigest"];
const PROBES: &str = "probes";
/// Uploads wait for the probes for at most this long.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// Probes that were not refused are repeated before the first upload after this time, because the cause may have passed.
const PROBE_INTERVAL: Duration = Duration::from_secs(600);

/// The extension of a [`PutResult`] whose content the storage has compared with a checksum.
#[derive(Clone, Copy)]
pub(super) struct Verified;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// The SHA-256 in the signature, which every upload has.
    SignedHash,
    /// The value of [`SHA256_HEADER`].
    Header,
}

enum ProbeState {
    /// The bucket has refused a wrong checksum of this kind.
    Refused(Kind),
    NotRefused {
        next_probe_at: Instant,
    },
}

pub(super) struct ChecksumOnDemand {
    plain: AmazonS3,
    with_checksum: AmazonS3,
    needs_checksum: AtomicBool,
    bucket: Bucket,
    /// The repository's prefix in the bucket.
    prefix: String,
    probe_state: Mutex<ProbeState>,
}

impl ChecksumOnDemand {
    pub(super) fn build(builder: AmazonS3Builder, bucket: Bucket, prefix: &str) -> Result<Self> {
        Ok(Self {
            plain: builder.clone().build()?,
            with_checksum: builder.with_checksum_algorithm(Checksum::SHA256).build()?,
            needs_checksum: AtomicBool::new(false),
            bucket,
            prefix: prefix.to_owned(),
            probe_state: Mutex::new(ProbeState::NotRefused { next_probe_at: Instant::now() }),
        })
    }

    /// Returns the checksum that the bucket is known to verify, and sends the probes if they are due.
    async fn verified_kind(&self) -> Option<Kind> {
        let mut probe_state = self.probe_state.lock().await;
        match *probe_state {
            ProbeState::Refused(kind) => return Some(kind),
            ProbeState::NotRefused { next_probe_at } if Instant::now() < next_probe_at => return None,
            ProbeState::NotRefused { .. } => {}
        }
        let deadline = Instant::now() + PROBE_TIMEOUT;
        for kind in [Kind::SignedHash, Kind::Header] {
            // After an error, uploads are read back. They report a lasting one.
            if let Ok(Ok(true)) = timeout_at(deadline, self.refuses_probe(kind)).await {
                *probe_state = ProbeState::Refused(kind);
                return Some(kind);
            }
        }
        *probe_state = ProbeState::NotRefused { next_probe_at: Instant::now() + PROBE_INTERVAL };
        None
    }

    /// Returns whether the bucket refuses an upload because its checksum of this kind is wrong.
    async fn refuses_probe(&self, kind: Kind) -> Result<bool, BoxError> {
        let wrong_hash = digest(&SHA256, b"another content");
        let mut upload = HttpRequest::new(HttpRequestBody::from("probe\n".to_owned()));
        *upload.method_mut() = Method::PUT;
        let (name, signed_hash) = match kind {
            Kind::SignedHash => ("signed-hash", Some(wrong_hash.as_ref())),
            Kind::Header => {
                upload.headers_mut().insert(SHA256_HEADER, data_encoding::BASE64.encode(wrong_hash.as_ref()).parse()?);
                ("header", None)
            }
        };
        let path = url_path(&format!("{}/{PROBES}/{name}", self.prefix));
        let (status, text) = self.bucket.send(upload, &path, signed_hash).await?;
        if status.is_success() {
            let mut deletion = HttpRequest::new(HttpRequestBody::empty());
            *deletion.method_mut() = Method::DELETE;
            self.bucket.send(deletion, &path, None).await?;
        }
        let is_mismatch = element(&text, "Code").is_some_and(|code| MISMATCH_CODES.contains(&code));
        Ok(status == StatusCode::BAD_REQUEST && is_mismatch)
    }

    async fn upload(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        if !self.needs_checksum.load(Ordering::Relaxed) {
            match self.plain.put_opts(location, payload.clone(), options.clone()).await {
                Err(error) if asks_for_checksum(&error) => {}
                result => return result,
            }
        }
        let result = self.with_checksum.put_opts(location, payload, options).await?;
        self.needs_checksum.store(true, Ordering::Relaxed);
        Ok(result)
    }
}

/// Encodes the key of an object as a signature needs it.
fn url_path(key: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');
    format!("/{}", utf8_percent_encode(key.trim_start_matches('/'), ESCAPED))
}

fn asks_for_checksum(error: &object_store::Error) -> bool {
    let message = error.to_string().to_ascii_lowercase();
    CHECKSUM_HEADERS.iter().any(|header| message.contains(header))
}

impl fmt::Display for ChecksumOnDemand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.plain, f)
    }
}

impl fmt::Debug for ChecksumOnDemand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[async_trait]
impl ObjectStore for ChecksumOnDemand {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        let verified_kind = self.verified_kind().await;
        let mut result = if verified_kind == Some(Kind::Header) {
            self.with_checksum.put_opts(location, payload, options).await?
        } else {
            self.upload(location, payload, options).await?
        };
        if verified_kind.is_some() {
            result.extensions.insert(Verified);
        }
        Ok(result)
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let store = if self.needs_checksum.load(Ordering::Relaxed) { &self.with_checksum } else { &self.plain };
        store.put_multipart_opts(location, options).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.plain.get_opts(location, options).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.plain.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.plain.list(prefix)
    }

    fn list_with_offset(&self, prefix: Option<&Path>, offset: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        self.plain.list_with_offset(prefix, offset)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.plain.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.plain.copy_opts(from, to, options).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::repository::bucket::tests::bucket;
    use crate::repository::location::Connector;
    use crate::repository::objects::{Backend, Objects};
    use object_store::client::{HttpClient, HttpError, HttpResponse, HttpService};
    use runtime::Shutdown;
    use std::sync::Arc;

    const CONTENT: &str = "content";
    const OBJECT_LOCK: &str =
        "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object Lock";

    #[derive(Clone, Debug, Default)]
    struct Storage {
        /// The error for each upload without the checksum header.
        refusal: Option<&'static str>,
        /// The error code for each kind of wrong checksum that is not accepted.
        mismatches: Vec<(Kind, &'static str)>,
        /// The method of each request, or `probe`. A `+` stands for the checksum header.
        requests: Arc<parking_lot::Mutex<Vec<String>>>,
    }

    /// Only the body of a probe is available as bytes.
    fn wrong_checksum(request: &HttpRequest) -> Option<Kind> {
        let body = request.body().as_bytes()?;
        let hash = digest(&SHA256, body);
        let differs = |header: &str, encoding: &data_encoding::Encoding| {
            let expected = encoding.encode(hash.as_ref());
            request.headers().get(header).is_some_and(|value| value.as_bytes() != expected.as_bytes())
        };
        if differs("x-amz-content-sha256", &data_encoding::HEXLOWER) {
            return Some(Kind::SignedHash);
        }
        differs(SHA256_HEADER, &data_encoding::BASE64).then_some(Kind::Header)
    }

    #[async_trait]
    impl HttpService for Storage {
        async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
            let has_header = request.headers().contains_key(SHA256_HEADER);
            let wrong_kind = wrong_checksum(&request);
            let name = if wrong_kind.is_some() { "probe" } else { request.method().as_str() };
            self.requests.lock().push(format!("{name}{}", if has_header { "+" } else { "" }));
            let mismatch = self.mismatches.iter().find(|(kind, _)| Some(*kind) == wrong_kind);
            let mut error = mismatch.map(|(_, code)| format!("<Error><Code>{code}</Code></Error>"));
            if *request.method() == Method::PUT && !has_header {
                error = self.refusal.map(str::to_owned).or(error);
            }
            let status = if error.is_some() { StatusCode::BAD_REQUEST } else { StatusCode::OK };
            let body = error.unwrap_or_else(|| CONTENT.to_owned());
            let length = body.len();
            let mut response = HttpResponse::new(body.into());
            *response.status_mut() = status;
            response.headers_mut().insert("content-length", length.into());
            response.headers_mut().insert("etag", "1".parse().unwrap());
            response.headers_mut().insert("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT".parse().unwrap());
            Ok(response)
        }
    }

    fn objects(storage: &Storage) -> Objects {
        let builder = AmazonS3Builder::new().with_bucket_name("b");
        let builder = builder.with_http_connector(Connector(HttpClient::new(storage.clone())));
        let builder = builder.with_access_key_id("id").with_secret_access_key("secret");
        let store = ChecksumOnDemand::build(builder, bucket("s3.example.com", storage.clone()), "").unwrap();
        Objects::new(Arc::new(Backend::new(Arc::new(store), "bucket".to_owned(), None, Vec::new())), Shutdown::new())
    }

    /// Uploads two objects, and returns the requests and the number of successes.
    async fn upload_twice(objects: &Objects, storage: &Storage) -> (String, usize) {
        let mut successes = 0;
        for name in ["first", "second"] {
            successes += usize::from(objects.put(name, CONTENT.into()).await.is_ok());
        }
        let requests = std::mem::take(&mut *storage.requests.lock());
        (requests.join(" "), successes)
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_bucket_that_asks_for_checksums_gets_them() {
        for (refusal, expected_requests, expected_successes) in [
            (OBJECT_LOCK, "PUT PUT+ GET PUT+ GET", 2),
            ("Missing required header for this request: Content-Md5.", "PUT PUT+ GET PUT+ GET", 2),
            ("EntityTooLarge", "PUT PUT", 0),
        ] {
            let storage = Storage { refusal: Some(refusal), ..Storage::default() };
            let expected = (format!("probe probe+ DELETE {expected_requests}"), expected_successes);
            assert_eq!(upload_twice(&objects(&storage), &storage).await, expected, "{refusal}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn uploads_are_read_back_unless_the_bucket_has_refused_a_wrong_checksum() {
        let signed_hash = (Kind::SignedHash, "XAmzContentSHA256Mismatch");
        let header = (Kind::Header, "BadDigest");
        let unsupported = (Kind::Header, "InvalidArgument");
        for (refusal, mismatches, probes, uploads) in [
            (None, vec![signed_hash, header], "probe", "PUT PUT"),
            (None, vec![header], "probe DELETE probe+", "PUT+ PUT+"),
            (Some(OBJECT_LOCK), vec![signed_hash, header], "probe probe+", "PUT+ PUT+"),
            (None, vec![], "probe DELETE probe+ DELETE", "PUT GET PUT GET"),
            (None, vec![unsupported], "probe DELETE probe+", "PUT GET PUT GET"),
        ] {
            let storage = Storage { refusal, mismatches, ..Storage::default() };
            let objects = objects(&storage);
            let with_probes = format!("{probes} {uploads}");
            assert_eq!(upload_twice(&objects, &storage).await, (with_probes.clone(), 2));
            tokio::time::sleep(PROBE_INTERVAL).await;
            let later = if uploads.contains("GET") { with_probes } else { uploads.to_owned() };
            assert_eq!(upload_twice(&objects, &storage).await, (later, 2));
        }
    }

    #[test]
    fn the_key_of_a_probe_is_encoded() {
        assert_eq!(url_path("/probes/header"), "/probes/header");
        assert_eq!(url_path("a b+c/probes/header"), "/a%20b%2Bc/probes/header");
    }
}
