//! Fails a listing that the storage has cut short without a continuation token.
//!
//! The S3 client would take it for the whole listing. A restore would then select an older backup, and pruning would
//! delete the chunks of the backups that it does not see.

use super::bucket::element;
use async_trait::async_trait;
use object_store::client::{HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};

#[derive(Debug)]
pub(super) struct CompleteListings(pub(super) HttpClient);

#[async_trait]
impl HttpService for CompleteListings {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_listing = request.uri().query().is_some_and(|query| query.split('&').any(|pair| pair == "list-type=2"));
        let response = self.0.execute(request).await?;
        if !is_listing || !response.status().is_success() {
            return Ok(response);
        }
        let (parts, body) = response.into_parts();
        let body = body.bytes().await?;
        let xml = String::from_utf8_lossy(&body);
        let has_token = element(&xml, "NextContinuationToken").is_some_and(|token| !token.is_empty());
        if element(&xml, "IsTruncated") == Some("true") && !has_token {
            let message = "the storage sent an incomplete listing without a continuation token; it must support the \
                           pagination of ListObjectsV2";
            return Err(HttpError::new_boxed(HttpErrorKind::Decode, message.into()));
        }
        Ok(HttpResponse::from_parts(parts, body.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::repository::location::Connector;
    use futures_util::TryStreamExt;
    use object_store::ObjectStore;
    use object_store::aws::AmazonS3Builder;

    /// A bucket with two objects, whose first page ends with this text.
    #[derive(Debug)]
    struct Bucket(&'static str);

    #[async_trait]
    impl HttpService for Bucket {
        async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
            let is_second_page = request.uri().query().unwrap().contains("continuation-token=next");
            let end = if is_second_page { "<IsTruncated>false</IsTruncated>" } else { self.0 };
            let object =
                "<Contents><Key>a</Key><Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>";
            Ok(HttpResponse::new(format!("<ListBucketResult>{object}{end}</ListBucketResult>").into()))
        }
    }

    #[tokio::test]
    async fn a_listing_that_is_incomplete_is_continued_or_fails() {
        for (end, expected) in [
            ("<IsTruncated>false</IsTruncated>", Some(1)),
            ("<IsTruncated>true</IsTruncated><NextContinuationToken>next</NextContinuationToken>", Some(2)),
            ("<IsTruncated>true</IsTruncated>", None),
            ("<IsTruncated>true</IsTruncated><NextContinuationToken></NextContinuationToken>", None),
            ("<IsTruncated>true</IsTruncated><NextContinuationToken/>", None),
        ] {
            let builder = AmazonS3Builder::new().with_bucket_name("b").with_skip_signature(true);
            let builder = builder.with_access_key_id("id").with_secret_access_key("secret");
            let store = builder.with_http_connector(Connector(HttpClient::new(Bucket(end)))).build().unwrap();
            let listed = store.list(None).try_collect::<Vec<_>>().await;
            assert_eq!(listed.as_ref().ok().map(Vec::len), expected, "{end}");
            assert!(listed.err().is_none_or(|error| error.to_string().contains("incomplete listing")), "{end}");
        }
    }
}
