//! The location of a repository, and the credentials for it.

use super::bucket::{Bucket, BucketSettings, Provider};
use super::checksums::ChecksumOnDemand;
use super::listings::CompleteListings;
use super::objects::Backend;
use super::timeouts::Timeouts;
use crate::{Error, Result};
use object_store::aws::{AmazonS3Builder, AwsCredential};
use object_store::client::{HttpClient, HttpConnector};
use object_store::local::LocalFileSystem;
use object_store::path::Path as ObjectPath;
use object_store::prefix::PrefixStore;
use object_store::{ClientOptions, RetryConfig};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use transport::{http_client, roots, tls};
use url::Url;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RETRIES: usize = 6;
const DEFAULT_REGION: &str = "us-east-1";

/// The settings of S3-compatible storage. The AWS environment variables supply each one that is `None`.
#[derive(Clone, Debug, Default)]
pub struct S3Options {
    /// The URL of the service. The default is Amazon S3.
    pub endpoint: Option<String>,
    /// The region for signatures.
    pub region: Option<String>,
    /// A file in the format of `~/.aws/credentials`.
    pub credentials_file: Option<PathBuf>,
}

/// A directory, or a prefix in a bucket with its credentials. `Display` and `Debug` print no credentials.
#[derive(Clone)]
pub struct Location(Storage);

#[derive(Clone)]
enum Storage {
    Directory(PathBuf),
    S3 { bucket: String, prefix: ObjectPath, endpoint: Option<Url>, region: String, credentials: Box<Credentials> },
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Credentials {
    key_id: String,
    secret: String,
    session_token: Option<String>,
}

impl Location {
    /// Parses `s3://BUCKET[/PREFIX]`, a `file://` URL or a path, and reads the credentials.
    ///
    /// # Errors
    /// If a setting is invalid, or a bucket has no credentials. No metadata service is asked for them.
    pub fn parse(text: &str, s3: &S3Options) -> Result<Self> {
        Self::parse_with(text, s3, &|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
    }

    fn parse_with(text: &str, s3: &S3Options, variable: &dyn Fn(&str) -> Option<String>) -> Result<Self> {
        let directory = match text.split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("s3") => return parse_s3(rest, s3, variable).map(Self),
            Some(("file", path)) if path.starts_with('/') => path,
            None if text.starts_with('~') => return Err(invalid("`~` is not expanded here; write the full path")),
            // Other programs take `s3:BUCKET` and `HOST:PATH`. As directories, they would keep the backups on this host.
            None if text.split('/').next().is_some_and(|first| first.contains(':')) => {
                return Err(invalid("expected s3://BUCKET/PREFIX, or a directory of this host"));
            }
            None if !text.is_empty() => text,
            _ => {
                return Err(invalid(
                    "expected s3://BUCKET/PREFIX or a directory; pass the URL of the service with --backup-s3-endpoint",
                ));
            }
        };
        if s3.endpoint.is_some() || s3.region.is_some() || s3.credentials_file.is_some() {
            return Err(invalid("the --backup-s3-* flags need a repository of the form s3://BUCKET/PREFIX"));
        }
        Ok(Self(Storage::Directory(std::path::absolute(directory)?)))
    }

    /// The directory, unless the location is a bucket.
    pub fn directory(&self) -> Option<&Path> {
        match &self.0 {
            Storage::Directory(path) => Some(path),
            Storage::S3 { .. } => None,
        }
    }

    /// Reads the settings of the bucket that keep deleted objects. Returns `None` for a directory.
    ///
    /// # Errors
    /// If the storage does not respond, or the credentials may not read these settings.
    pub async fn bucket_settings(&self) -> Result<Option<BucketSettings>> {
        let Storage::S3 { bucket, prefix, endpoint, region, credentials } = &self.0 else { return Ok(None) };
        let client = http_client(endpoint.as_ref()).map_err(|error| invalid(format!("cannot use {self}: {error}")))?;
        let bucket = signed_client(client, bucket, endpoint.as_ref(), region, credentials);
        bucket.settings(prefix.as_ref()).await.map(Some)
    }

    pub(super) fn connect(&self) -> Result<Backend> {
        let unusable = |error: &dyn fmt::Display| Error::Repository(format!("cannot use {self}: {error}"));
        match &self.0 {
            Storage::Directory(path) => {
                let prefix = ObjectPath::from_absolute_path(path).map_err(|error| unusable(&error))?;
                let store = PrefixStore::new(LocalFileSystem::new().with_fsync(true), prefix);
                Ok(Backend::new(Arc::new(store), self.to_string(), Some(path.clone()), Vec::new()))
            }
            Storage::S3 { bucket, prefix, endpoint, region, credentials } => {
                let client = http_client(endpoint.as_ref()).map_err(|error| unusable(&error))?;
                let mut builder = AmazonS3Builder::new()
                    .with_bucket_name(bucket)
                    .with_region(region)
                    .with_access_key_id(&credentials.key_id)
                    .with_secret_access_key(&credentials.secret)
                    .with_retry(RetryConfig { max_retries: MAX_RETRIES, ..RetryConfig::default() })
                    // Some providers lack the request that deletes several objects.
                    .with_disable_bulk_delete(true)
                    .with_http_connector(Connector(HttpClient::new(Timeouts::new(client.clone()))));
                if let Some(endpoint) = endpoint {
                    builder = builder.with_endpoint(endpoint.as_str());
                }
                if let Some(token) = &credentials.session_token {
                    builder = builder.with_token(token);
                }
                let bucket = signed_client(client, bucket, endpoint.as_ref(), region, credentials);
                let store =
                    ChecksumOnDemand::build(builder, bucket, prefix.as_ref()).map_err(|error| unusable(&error))?;
                let store = PrefixStore::new(store, prefix.clone());
                let Credentials { key_id, secret, session_token } = Credentials::clone(credentials);
                let secrets = [key_id, secret].into_iter().chain(session_token).collect();
                Ok(Backend::new(Arc::new(store), self.to_string(), None, secrets))
            }
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Storage::Directory(path) => write!(f, "{}", path.display()),
            Storage::S3 { bucket, prefix, endpoint, .. } => {
                f.write_str(format!("s3://{bucket}/{prefix}").trim_end_matches('/'))?;
                endpoint.as_ref().map_or(Ok(()), |url| write!(f, " at {}", url.as_str().trim_end_matches('/')))
            }
        }
    }
}

impl fmt::Debug for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Location({self})")
    }
}

fn invalid(message: impl Into<String>) -> Error {
    Error::Repository(message.into())
}

/// The messages do not repeat the input, which may have a password.
fn parse_s3(path: &str, options: &S3Options, variable: &dyn Fn(&str) -> Option<String>) -> Result<Storage> {
    let is_name = |text: &str| {
        !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
    };
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    let prefix = ObjectPath::parse(prefix).ok().filter(|_| is_name(bucket) && !prefix.contains(['?', '@']));
    let prefix = prefix.ok_or_else(|| {
        invalid("expected s3://BUCKET/PREFIX, without credentials or parameters; the --backup-s3-* flags set those")
    })?;
    let first_set = |names: [&str; 2]| names.into_iter().find_map(variable);
    let endpoint = options.endpoint.clone().or_else(|| first_set(["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]));
    let region = options.region.clone().or_else(|| first_set(["AWS_REGION", "AWS_DEFAULT_REGION"]));
    let region = region.unwrap_or_else(|| DEFAULT_REGION.to_owned());
    if !is_name(&region) {
        return Err(invalid("invalid S3 region; expected a name such as eu-central-1"));
    }
    let endpoint = endpoint.as_deref().map(parse_endpoint).transpose()?;
    let credentials = Box::new(read_credentials(options.credentials_file.as_deref(), variable)?);
    Ok(Storage::S3 { bucket: bucket.to_owned(), prefix, endpoint, region, credentials })
}

/// Parses a URL. A host name alone stands for HTTPS.
fn parse_endpoint(text: &str) -> Result<Url> {
    let url = if text.contains("://") { Url::parse(text) } else { Url::parse(&format!("https://{text}")) };
    let is_plain = |url: &Url| {
        let has_credentials = !url.username().is_empty() || url.password().is_some();
        matches!(url.scheme(), "http" | "https") && !has_credentials && url.query().or(url.fragment()).is_none()
    };
    url.ok().filter(is_plain).ok_or_else(|| {
        invalid("invalid S3 endpoint; expected a URL such as https://s3.example.com, without credentials or parameters")
    })
}

fn read_credentials(file: Option<&Path>, variable: &dyn Fn(&str) -> Option<String>) -> Result<Credentials> {
    if let (None, Some(credentials)) = (file, Credentials::from_lookup(variable)) {
        return Ok(credentials);
    }
    let file = file.map(Path::to_owned).or_else(|| variable("AWS_SHARED_CREDENTIALS_FILE").map(PathBuf::from));
    let file = file.ok_or_else(|| {
        invalid(
            "the bucket needs credentials; pass --backup-s3-credentials-file, or set AWS_ACCESS_KEY_ID and \
             AWS_SECRET_ACCESS_KEY",
        )
    })?;
    let text = std::fs::read_to_string(&file)
        .map_err(|error| invalid(format!("cannot read the credentials file {}: {error}", file.display())))?;
    let profile = variable("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
    Credentials::from_lookup(&|name| profile_value(&text, &profile, name)).ok_or_else(|| {
        invalid(format!(
            "{} needs the lines `aws_access_key_id = ...` and `aws_secret_access_key = ...` in the profile [{profile}]",
            file.display()
        ))
    })
}

impl Credentials {
    fn from_lookup(lookup: &dyn Fn(&str) -> Option<String>) -> Option<Self> {
        // The ID and the token become header values.
        let value = |name| lookup(name).filter(|value| value.bytes().all(|byte| byte.is_ascii_graphic()));
        let (key_id, secret) = (value("AWS_ACCESS_KEY_ID")?, value("AWS_SECRET_ACCESS_KEY")?);
        Some(Self { key_id, secret, session_token: value("AWS_SESSION_TOKEN") })
    }
}

/// Finds a setting in a credentials file. Lines before the first section belong to every profile.
fn profile_value(text: &str, profile: &str, name: &str) -> Option<String> {
    let (mut is_in_profile, mut found) = (true, None);
    for line in text.trim_start_matches('\u{feff}').lines() {
        let comment = [" #", " ;", "\t#", "\t;"].iter().filter_map(|marker| line.find(marker)).min();
        let line = line[..comment.unwrap_or(line.len())].trim();
        if let Some(section) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            is_in_profile = section.trim() == profile;
        } else if let Some((key, value)) = line.split_once('=')
            && is_in_profile
            && key.trim().eq_ignore_ascii_case(name)
        {
            found = Some(value.trim().trim_matches(['"', '\'']));
        }
    }
    found.filter(|value| !value.is_empty()).map(str::to_owned)
}

fn signed_client(
    client: HttpClient,
    name: &str,
    endpoint: Option<&Url>,
    region: &str,
    credentials: &Credentials,
) -> Bucket {
    let url = match endpoint {
        Some(endpoint) => format!("{}/{name}", endpoint.as_str().trim_end_matches('/')),
        None => format!("https://s3.{region}.amazonaws.com/{name}"),
    };
    let Credentials { key_id, secret, session_token } = credentials.clone();
    let credential = AwsCredential { key_id, secret_key: secret, token: session_token };
    let provider = Provider::of_host(endpoint.and_then(Url::host_str).unwrap_or_default());
    Bucket { client, url, region: region.to_owned(), credential, provider }
}

/// Builds a client that follows no redirect, and uses the proxy variables only for HTTPS. Its callers limit the time of a
/// request.
fn http_client(endpoint: Option<&Url>) -> reqwest::Result<HttpClient> {
    let builder = if endpoint.is_some_and(|url| url.scheme() == "http") {
        http_client::builder(tls::client(roots::from_certificates([])))
    } else {
        http_client::builder_with_redirects_and_proxy(tls::client(roots::public()))
            .redirect(reqwest::redirect::Policy::none())
    };
    builder.user_agent(http_client::USER_AGENT).connect_timeout(CONNECT_TIMEOUT).build().map(HttpClient::new)
}

#[derive(Debug)]
pub(super) struct Connector(pub(super) HttpClient);

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(CompleteListings(self.0.clone())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "hunter2")];

    fn parse(text: &str, options: &S3Options, variables: &[(&str, &str)]) -> Result<Location> {
        let lookup = |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
        Location::parse_with(text, options, &lookup)
    }

    #[test]
    fn locations_are_parsed_and_no_message_has_a_password() {
        let none = S3Options::default();
        let endpoint = |url: &str| S3Options { endpoint: Some(url.to_owned()), ..S3Options::default() };
        for (text, options, expected) in [
            ("/mnt/backups", &none, "/mnt/backups"),
            ("file:///mnt/backups", &none, "/mnt/backups"),
            ("s3://bucket", &none, "s3://bucket"),
            ("S3://bucket/a/b/", &endpoint("s3.example.com"), "s3://bucket/a/b at https://s3.example.com"),
        ] {
            assert_eq!(format!("{:?}", parse(text, options, &KEYS).unwrap()), format!("Location({expected})"));
        }
        for (text, options, expected) in [
            ("", &none, "or a directory"),
            ("https://id:hunter2@s3.example.com/bucket", &none, "--backup-s3-endpoint"),
            ("s3://id:hunter2@bucket/a", &none, "without credentials"),
            ("s3://bucket/a?secret=hunter2", &none, "without credentials"),
            ("s3://bucket/../a", &none, "expected s3://"),
            ("s3:///a", &none, "expected s3://"),
            ("s3:bucket", &none, "expected s3://"),
            ("user@host:/backups", &none, "a directory of this host"),
            ("~/backups", &none, "full path"),
            ("s3://bucket", &endpoint("https://id:hunter2@s3.example.com"), "invalid S3 endpoint"),
            ("bucket/a", &endpoint("s3.example.com"), "need a repository of the form"),
        ] {
            let error = parse(text, options, &KEYS).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{text}: {error}");
        }
        assert!(parse("s3://bucket", &none, &[]).unwrap_err().to_string().contains("needs credentials"));
    }

    #[test]
    fn a_credentials_file_takes_precedence_over_the_variables() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "\u{feff}[default]\n# aws_access_key_id = old\naws_access_key_id = 'a' # new\naws_secret_access_key=b=\n\
                    [other]\nAWS_ACCESS_KEY_ID=\"c\"\nAWS_SECRET_ACCESS_KEY=d\naws_session_token = e\n";
        std::fs::write(&file, text).unwrap();
        let read = |profile: &str| {
            let variable = |name: &str| Some(if name == "AWS_PROFILE" { profile } else { "variable" }.to_owned());
            read_credentials(Some(file.path()), &variable)
        };
        let credentials = |key_id: &str, secret: &str, token: Option<&str>| Credentials {
            key_id: key_id.to_owned(),
            secret: secret.to_owned(),
            session_token: token.map(str::to_owned),
        };
        assert_eq!(read("default").unwrap(), credentials("a", "b=", None));
        assert_eq!(read("other").unwrap(), credentials("c", "d", Some("e")));
        assert!(read("missing").unwrap_err().to_string().contains("in the profile [missing]"));
    }
}
