//! Sends the requests that the S3 client lacks, and reads the settings of a bucket that keep deleted objects: versioning,
//! Object Lock and lifecycle rules.

use crate::{Error, Result};
use futures_util::TryStreamExt;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{HttpClient, HttpRequest, HttpRequestBody};
use reqwest::StatusCode;
use runtime::BoxError;
use std::time::Duration;

/// A bucket has at most 1,000 lifecycle rules.
const MAX_RESPONSE_BYTES: usize = 1 << 20;
const READ_TIMEOUT: Duration = Duration::from_secs(60);
const DAYS_PER_YEAR: u32 = 365;
const GOOGLE_SOFT_DELETE_DAYS: u32 = 7;
/// The conditions of Google Cloud Storage that every noncurrent version below a prefix meets in time. The last version of a
/// deleted object never meets `NumberOfNewerVersions`.
const GOOGLE_GENERAL_CONDITIONS: [&str; 5] = ["Age", "DaysSinceNoncurrentTime", "IsLive", "MatchesPrefix", "Prefix"];

/// The settings that determine when the storage frees the data that pruning has deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BucketSettings {
    /// Whether a deletion keeps the object as a noncurrent version.
    pub is_versioned: bool,
    /// The default retention of Object Lock, during which no version can be deleted.
    pub lock_days: Option<u32>,
    /// The time after which a lifecycle rule deletes the noncurrent versions in the repository.
    pub expiration_days: Option<u32>,
    /// The time for which the provider keeps deleted objects by default. The bucket's own setting is not read.
    pub default_soft_delete_days: Option<u32>,
}

/// The providers whose settings differ from those of Amazon S3.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Provider {
    /// Its buckets have soft delete by default.
    Google,
    /// It keeps no versions, and shows a bucket's settings only to an admin token.
    R2,
    Other,
}

impl Provider {
    pub(super) fn of_host(host: &str) -> Self {
        if host.ends_with(".googleapis.com") {
            Self::Google
        } else if host.ends_with(".r2.cloudflarestorage.com") {
            Self::R2
        } else {
            Self::Other
        }
    }
}

/// Sends signed requests to a bucket.
pub(super) struct Bucket {
    pub(super) client: HttpClient,
    pub(super) url: String,
    pub(super) region: String,
    pub(super) credential: AwsCredential,
    pub(super) provider: Provider,
}

impl Bucket {
    /// Reads the settings that apply to the objects below `prefix`.
    pub(super) async fn settings(&self, prefix: &str) -> Result<BucketSettings> {
        let default_soft_delete_days = (self.provider == Provider::Google).then_some(GOOGLE_SOFT_DELETE_DAYS);
        let versioning = self.read("versioning").await?;
        if element(&versioning, "Status") != Some("Enabled") {
            return Ok(BucketSettings { default_soft_delete_days, ..BucketSettings::default() });
        }
        let lock = self.read("object-lock").await?;
        let lifecycle = self.read("lifecycle").await?;
        let expiration_days = expiration_days(&lifecycle, prefix);
        Ok(BucketSettings {
            is_versioned: true,
            lock_days: lock_days(&lock),
            expiration_days,
            default_soft_delete_days,
        })
    }

    /// Returns a configuration as XML. It is empty if the bucket has none, or the provider lacks the feature.
    async fn read(&self, configuration: &str) -> Result<String> {
        let failed = |cause: &dyn std::fmt::Display| {
            Error::Repository(format!("cannot read the bucket's {configuration} configuration: {cause}"))
        };
        let query = format!("?{configuration}");
        let request = self.send(HttpRequest::new(HttpRequestBody::empty()), &query, None);
        let response = tokio::time::timeout(READ_TIMEOUT, request).await.map_err(|_| failed(&"no response"))?;
        let (status, text) = response.map_err(|error| failed(&error))?;
        // The message has only the status, because some servers repeat the credentials in the body.
        match status {
            StatusCode::OK => Ok(text),
            StatusCode::NOT_FOUND if element(&text, "Code") != Some("NoSuchBucket") => Ok(String::new()),
            StatusCode::FORBIDDEN if self.provider == Provider::R2 => Ok(String::new()),
            StatusCode::NOT_IMPLEMENTED => Ok(String::new()),
            _ => Err(failed(&status)),
        }
    }

    /// Sends `request` once, to the bucket's URL followed by `suffix`. `signed_hash` replaces the SHA-256 of the body in
    /// the signature. The caller limits the time.
    pub(super) async fn send(
        &self,
        mut request: HttpRequest,
        suffix: &str,
        signed_hash: Option<&[u8]>,
    ) -> Result<(StatusCode, String), BoxError> {
        *request.uri_mut() = format!("{}{suffix}", self.url).parse()?;
        AwsAuthorizer::new(&self.credential, "s3", &self.region).try_authorize(&mut request, signed_hash)?;
        let response = self.client.execute(request).await?;
        let status = response.status();
        let mut chunks = response.into_body().bytes_stream();
        let mut body = Vec::new();
        while let Some(chunk) = chunks.try_next().await? {
            body.extend_from_slice(&chunk);
            if body.len() > MAX_RESPONSE_BYTES {
                return Err("the response is too long".into());
            }
        }
        Ok((status, String::from_utf8_lossy(&body).into_owned()))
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
    let days_of = |rule: &str| amazon_rule_days(rule, &directory).or_else(|| google_rule_days(rule, &directory));
    xml.split("<Rule>").skip(1).filter_map(days_of).min()
}

fn amazon_rule_days(rule: &str, directory: &str) -> Option<u32> {
    let expiration = element(rule, "NoncurrentVersionExpiration")?;
    let covers_prefix = directory.starts_with(element(rule, "Prefix").unwrap_or_default());
    let selects_some = element(rule, "Key").is_some()
        || ["ObjectSizeGreaterThan", "ObjectSizeLessThan"].iter().any(|name| number(rule, name).is_some())
        || number(expiration, "NewerNoncurrentVersions").is_some();
    if element(rule, "Status") != Some("Enabled") || !covers_prefix || selects_some {
        return None;
    }
    number(expiration, "NoncurrentDays")
}

/// Returns 0 for a rule that does not count from the deletion.
fn google_rule_days(rule: &str, directory: &str) -> Option<u32> {
    let deletes = element(rule, "Action")?.starts_with("<Delete");
    let condition = element(rule, "Condition")?;
    let mut tags = condition.split(['<', '>']).skip(1).step_by(2);
    let selects_all = tags.all(|tag| GOOGLE_GENERAL_CONDITIONS.contains(&tag.trim_start_matches('/')));
    let covers_prefix = element(condition, "MatchesPrefix").is_none_or(|prefixes| {
        let mut texts = prefixes.split(['<', '>']).step_by(2).map(str::trim);
        texts.any(|prefix| !prefix.is_empty() && directory.starts_with(prefix))
    });
    if !deletes || !selects_all || !covers_prefix {
        return None;
    }
    let days = element(condition, "DaysSinceNoncurrentTime").and_then(|days| days.parse::<u32>().ok());
    match element(condition, "IsLive") {
        None => days,
        Some("false") => Some(days.unwrap_or(0)),
        Some(_) => None,
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use async_trait::async_trait;
    use object_store::client::{HttpError, HttpResponse, HttpService};

    pub(in crate::repository) fn bucket(host: &str, service: impl HttpService) -> Bucket {
        Bucket {
            client: HttpClient::new(service),
            url: format!("https://{host}/b"),
            region: "us-east-1".to_owned(),
            credential: AwsCredential { key_id: "id".to_owned(), secret_key: "secret".to_owned(), token: None },
            provider: Provider::of_host(host),
        }
    }

    /// Gives every request an empty response with this status.
    #[derive(Debug)]
    struct Status(StatusCode);

    #[async_trait]
    impl HttpService for Status {
        async fn call(&self, _: HttpRequest) -> Result<HttpResponse, HttpError> {
            let mut response = HttpResponse::new(String::new().into());
            *response.status_mut() = self.0;
            Ok(response)
        }
    }

    #[tokio::test]
    async fn r2_needs_no_admin_token_and_google_has_soft_delete() {
        for (host, status, expected) in [
            ("account.eu.r2.cloudflarestorage.com", StatusCode::FORBIDDEN, Some(None)),
            ("account.r2.cloudflarestorage.com", StatusCode::UNAUTHORIZED, None),
            ("storage.googleapis.com", StatusCode::OK, Some(Some(7))),
            ("s3.example.com", StatusCode::OK, Some(None)),
            ("s3.example.com", StatusCode::FORBIDDEN, None),
        ] {
            let settings = bucket(host, Status(status)).settings("server").await;
            assert_eq!(settings.ok().map(|settings| settings.default_soft_delete_days), expected, "{host}: {status}");
        }
    }

    #[test]
    fn a_rule_of_google_counts_if_it_deletes_all_noncurrent_versions_of_the_repository() {
        let days = "<DaysSinceNoncurrentTime>7</DaysSinceNoncurrentTime>";
        for (action, conditions, expected) in [
            ("<Delete/>", &[days][..], Some(7)),
            (
                "<Delete/>",
                &[days, "<MatchesPrefix><Prefix>a/</Prefix><Prefix>server/</Prefix></MatchesPrefix>"],
                Some(7),
            ),
            ("<Delete/>", &[days, "<MatchesPrefix><Prefix>a/</Prefix></MatchesPrefix>"], None),
            ("<Delete/>", &["<IsLive>false</IsLive>", "<Age>30</Age>"], Some(0)),
            ("<Delete/>", &["<IsLive>false</IsLive>", "<NumberOfNewerVersions>2</NumberOfNewerVersions>"], None),
            ("<Delete/>", &["<Age>30</Age>"], None),
            ("<SetStorageClass>ARCHIVE</SetStorageClass>", &[days], None),
        ] {
            let xml = format!("<Rule><Action>{action}</Action><Condition>{}</Condition></Rule>", conditions.join("\n"));
            assert_eq!(expiration_days(&xml, "server"), expected, "{xml}");
        }
    }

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
