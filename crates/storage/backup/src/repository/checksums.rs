//! Adds a checksum to uploads once the bucket has asked for one.
//!
//! A bucket with Object Lock refuses an upload without a checksum, and some providers refuse one that has the header.

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, PutMultipartOptions,
    PutOptions, PutPayload, PutResult, Result,
};
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};

/// The headers that a refusal names, in lower case.
const CHECKSUM_HEADERS: [&str; 2] = ["content-md5", "x-amz-checksum"];

pub(super) struct ChecksumOnDemand {
    plain: AmazonS3,
    with_checksum: AmazonS3,
    needs_checksum: AtomicBool,
}

impl ChecksumOnDemand {
    pub(super) fn build(builder: AmazonS3Builder) -> Result<Self> {
        Ok(Self {
            plain: builder.clone().build()?,
            with_checksum: builder.with_checksum_algorithm(Checksum::SHA256).build()?,
            needs_checksum: AtomicBool::new(false),
        })
    }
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
    use object_store::client::{
        HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
    };
    use object_store::{ClientOptions, ObjectStoreExt};
    use parking_lot::Mutex;
    use reqwest::StatusCode;
    use std::sync::Arc;

    /// A bucket that refuses each upload without a checksum, if it has a `refusal`.
    #[derive(Clone, Debug)]
    struct Bucket {
        refusal: Option<&'static str>,
        /// Whether each request had a checksum.
        requests: Arc<Mutex<Vec<bool>>>,
    }

    #[async_trait]
    impl HttpService for Bucket {
        async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
            let has_checksum = request.headers().contains_key("x-amz-checksum-sha256");
            self.requests.lock().push(has_checksum);
            let refusal = if has_checksum { None } else { self.refusal };
            let mut response = HttpResponse::new(HttpResponseBody::from(refusal.unwrap_or_default().to_owned()));
            *response.status_mut() = if refusal.is_some() { StatusCode::BAD_REQUEST } else { StatusCode::OK };
            response.headers_mut().insert("etag", "1".parse().unwrap());
            Ok(response)
        }
    }

    impl HttpConnector for Bucket {
        fn connect(&self, _: &ClientOptions) -> Result<HttpClient> {
            Ok(HttpClient::new(self.clone()))
        }
    }

    #[tokio::test]
    async fn only_a_bucket_that_asks_for_checksums_gets_them() {
        let amazon = "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object Lock";
        for (refusal, succeeds, expected) in [
            (None, true, &[false, false][..]),
            (Some(amazon), true, &[false, true, true]),
            (Some("Missing required header for this request: Content-Md5."), true, &[false, true, true]),
            (Some("EntityTooLarge"), false, &[false, false]),
        ] {
            let bucket = Bucket { refusal, requests: Arc::default() };
            let builder = AmazonS3Builder::new().with_bucket_name("b").with_http_connector(bucket.clone());
            let builder = builder.with_access_key_id("id").with_secret_access_key("secret");
            let store = ChecksumOnDemand::build(builder).unwrap();
            for name in ["first", "second"] {
                assert_eq!(store.put(&name.into(), "content".into()).await.is_ok(), succeeds, "{refusal:?}");
            }
            assert_eq!(*bucket.requests.lock(), expected, "{refusal:?}");
        }
    }
}
