//! Reads the settings of a bucket that keep deleted objects: versioning, Object Lock and lifecycle rules.

use crate::{Error, Result};
use futures_util::TryStreamExt;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{HttpClient, HttpRequest, HttpRequestBody};
use reqwest::StatusCode;

/// A bucket has at most 1,000 lifecycle rules.
const MAX_RESPONSE_BYTES: usize = 1 << 20;
const DAYS_PER_YEAR: u32 = 365;

/// The settings that determine when the storage frees the data that pruning has deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BucketSettings {
    /// Whether a deletion keeps the object as a noncurrent version.
    pub is_versioned: bool,
    /// The default retention of Object Lock, during which no version can be deleted.
    pub lock_days: Option<u32>,
    /// The time after which a lifecycle rule deletes the noncurrent versions in the repository.
    pub expiration_days: Option<u32>,
}

/// Sends signed requests to a bucket.
pub(super) struct Bucket<'a> {
    pub(super) client: HttpClient,
    pub(super) url: String,
    pub(super) region: &'a str,
    pub(super) credential: AwsCredential,
}

impl Bucket<'_> {
    /// Reads the settings that apply to the objects below `prefix`.
    pub(super) async fn settings(&self, prefix: &str) -> Result<BucketSettings> {
        let versioning = self.read("versioning").await?;
        if element(&versioning, "Status") != Some("Enabled") {
            return Ok(BucketSettings::default());
        }
        let lock = self.read("object-lock").await?;
        let lifecycle = self.read("lifecycle").await?;
        let expiration_days = expiration_days(&lifecycle, prefix);
        Ok(BucketSettings { is_versioned: true, lock_days: lock_days(&lock), expiration_days })
    }

    /// Returns a configuration as XML. It is empty if the bucket has none, or the provider lacks the feature.
    async fn read(&self, configuration: &str) -> Result<String> {
        let failed = |cause: &dyn std::fmt::Display| {
            Error::Repository(format!("cannot read the bucket's {configuration} configuration: {cause}"))
        };
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.uri_mut() = format!("{}?{configuration}", self.url).parse().map_err(|_| failed(&"invalid URL"))?;
        let authorizer = AwsAuthorizer::new(&self.credential, "s3", self.region);
        authorizer.try_authorize(&mut request, None).map_err(|error| failed(&error))?;
        let response = self.client.execute(request).await.map_err(|error| failed(&error))?;
        let status = response.status();
        let mut chunks = response.into_body().bytes_stream();
        let mut body = Vec::new();
        while let Some(chunk) = chunks.try_next().await.map_err(|error| failed(&error))? {
            body.extend_from_slice(&chunk);
            if body.len() > MAX_RESPONSE_BYTES {
                return Err(failed(&"the response is too long"));
            }
        }
        let text = String::from_utf8_lossy(&body).into_owned();
        // The message has only the status, because some servers repeat the credentials in the body.
        match status {
            StatusCode::OK => Ok(text),
            StatusCode::NOT_FOUND if element(&text, "Code") != Some("NoSuchBucket") => Ok(String::new()),
            StatusCode::NOT_IMPLEMENTED => Ok(String::new()),
            _ => Err(failed(&status)),
        }
    }
}

/// Returns the content of the first element with this name.
pub(super) fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    let (content, _) = rest.split_once(&format!("</{name}>"))?;
    Some(content.trim())
}

fn number(xml: &str, name: &str) -> Option<u32> {
    element(xml, name)?.parse().ok().filter(|number| *number > 0)
}

fn lock_days(xml: &str) -> Option<u32> {
    number(xml, "Days").or_else(|| Some(number(xml, "Years")?.saturating_mul(DAYS_PER_YEAR)))
}

/// Returns the shortest time of the enabled rules that delete all noncurrent versions below `prefix`.
fn expiration_days(xml: &str, prefix: &str) -> Option<u32> {
    let directory = format!("{prefix}/");
    let days_of = |rule: &str| {
        let expiration = element(rule, "NoncurrentVersionExpiration")?;
        let covers_prefix = directory.starts_with(element(rule, "Prefix").unwrap_or_default());
        let selects_some = element(rule, "Key").is_some()
            || ["ObjectSizeGreaterThan", "ObjectSizeLessThan"].iter().any(|name| number(rule, name).is_some())
            || number(expiration, "NewerNoncurrentVersions").is_some();
        if element(rule, "Status") != Some("Enabled") || !covers_prefix || selects_some {
            return None;
        }
        number(expiration, "NoncurrentDays")
    };
    xml.split("<Rule>").skip(1).filter_map(days_of).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_counts_if_it_expires_all_noncurrent_versions_of_the_repository() {
        let expiration =
            "<NoncurrentVersionExpiration><NoncurrentDays>7</NoncurrentDays></NoncurrentVersionExpiration>";
        for (status, filter, action, expected) in [
            ("Enabled", "", expiration, Some(7)),
            ("Enabled", "<Prefix>server/</Prefix>", expiration, Some(7)),
            ("Enabled", "<Prefix>server/packs/</Prefix>", expiration, None),
            ("Enabled", "<Tag><Key>a</Key><Value>b</Value></Tag>", expiration, None),
            ("Disabled", "", expiration, None),
            ("Enabled", "", &expiration.replace("Expiration", "Transition"), None),
        ] {
            let xml = format!("<Rule><Status>{status}</Status><Filter>{filter}</Filter>{action}</Rule>");
            assert_eq!(expiration_days(&xml, "server"), expected, "{xml}");
        }
    }

    #[test]
    fn a_retention_is_in_days_or_years() {
        assert_eq!(lock_days("<DefaultRetention><Days>30</Days></DefaultRetention>"), Some(30));
        assert_eq!(lock_days("<DefaultRetention><Days>0</Days><Years>2</Years></DefaultRetention>"), Some(730));
        assert_eq!(lock_days("<ObjectLockEnabled>Enabled</ObjectLockEnabled>"), None);
    }
}
