//! Requests to one repository, with login, redirects and retries.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use jiff::Timestamp;

use super::auth::{self, Challenge};
use super::{Client, Response, Url, api_host};
use crate::{Error, Reference, RegistryAuth};

const ACCEPTED_MEDIA_TYPES: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
     application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.docker.distribution.manifest.v2+json";
const MAX_REDIRECTS: usize = 5;

/// A repository on a registry or mirror, accessed with one credential.
pub(super) struct Session<'a> {
    pub(super) client: Client<'a>,
    pub(super) name: &'a Reference,
    pub(super) host: String,
    base_url: Url,
    credential: Option<&'a RegistryAuth>,
    authorization: Option<HeaderValue>,
}

impl<'a> Session<'a> {
    pub(super) fn new(
        client: Client<'a>,
        host: &str,
        name: &'a Reference,
        credential: Option<&'a RegistryAuth>,
    ) -> Result<Self, Error> {
        let insecure = client.options.insecure_registries.iter().any(|insecure| insecure == host);
        let base_url = Url::new(if insecure { "http" } else { "https" }, api_host(host))?;
        Ok(Self { client, name, host: host.to_owned(), base_url, credential, authorization: None })
    }

    pub(super) fn with_credential(self, credential: &'a RegistryAuth) -> Self {
        Self { credential: Some(credential), authorization: None, ..self }
    }

    pub(super) fn is_anonymous(&self) -> bool {
        self.credential.is_none()
    }

    /// Requests a path of the repository from byte `offset` on, and logs in if the registry demands it.
    pub(super) async fn request(&mut self, method: Method, path: &str, offset: u64) -> Result<Response, Error> {
        let url = self.base_url.join(&format!("/v2/{}/{path}", self.name.repository))?;
        let mut logged_in = false;
        loop {
            let mut headers = HeaderMap::new();
            headers.insert(header::ACCEPT, HeaderValue::from_static(ACCEPTED_MEDIA_TYPES));
            headers.extend(self.authorization.clone().map(|value| (header::AUTHORIZATION, value)));
            if offset > 0 {
                headers.insert(header::RANGE, format!("bytes={offset}-").parse().map_err(Error::malformed)?);
            }
            let (final_url, response) = self.send(&method, &url, &headers).await?;
            match response.status() {
                StatusCode::OK | StatusCode::PARTIAL_CONTENT => return Ok(response),
                StatusCode::NOT_FOUND => {
                    let blob = path.strip_prefix("blobs/").map(|digest| format!(": blob {digest}"));
                    return Err(Error::NotFound { reference: format!("{}{}", self.name, blob.unwrap_or_default()) });
                }
                StatusCode::UNAUTHORIZED if !logged_in => {
                    // After a redirect to another host, log in without the credential, because that host's challenge
                    // would choose the token service that receives the password.
                    let credential = self.credential.filter(|_| final_url.is_on(self.base_url.host()));
                    let challenge = auth::preferred_challenge(response.headers());
                    self.authorization = Some(self.log_in(challenge, credential).await?);
                    logged_in = true;
                }
                status => return Err(self.status_error(&final_url, status)),
            }
        }
    }

    /// Fetches a manifest or configuration.
    pub(super) async fn fetch_document(&mut self, path: &str) -> Result<Vec<u8>, Error> {
        let response = self.request(Method::GET, path, 0).await?;
        self.read_body(response).await
    }

    pub(super) async fn next_chunk(&self, response: &mut Response) -> Result<Option<Bytes>, Error> {
        match tokio::time::timeout(self.client.options.read_timeout, response.body_mut().next()).await {
            Ok(chunk) => chunk.transpose().map_err(|error| self.base_url.connection_error(error)),
            Err(_) => Err(self.base_url.connection_error("timed out")),
        }
    }

    /// Reports `error` and waits before retry number `attempt`, or returns the error if no retry is allowed.
    pub(super) async fn back_off(
        &self,
        error: Error,
        attempt: u32,
        requested_delay: Option<Duration>,
    ) -> Result<(), Error> {
        let options = self.client.options;
        let delay =
            options.retry_delay.saturating_mul(2_u32.saturating_pow(attempt)).max(requested_delay.unwrap_or_default());
        if attempt >= options.retries || delay > options.max_retry_delay {
            return Err(error);
        }
        (self.client.warn)(format!("{}; retrying in {delay:.1?}", runtime::error_chain(&error)));
        tokio::time::sleep(delay).await;
        Ok(())
    }

    /// Sends a request and retries after 429 and 5xx responses. Returns the final URL with the response.
    async fn send(&self, method: &Method, url: &Url, headers: &HeaderMap) -> Result<(Url, Response), Error> {
        let mut attempt = 0;
        loop {
            let (final_url, response) = self.follow_redirects(method, url.clone(), headers.clone()).await?;
            let error = self.status_error(&final_url, response.status());
            if !error.is_retryable() {
                return Ok((final_url, response));
            }
            let requested_delay =
                header_text(&response, "retry-after").and_then(|text| parse_retry_after(text, Timestamp::now()));
            drop(response);
            self.back_off(error, attempt, requested_delay).await?;
            attempt += 1;
        }
    }

    async fn follow_redirects(
        &self,
        method: &Method,
        mut url: Url,
        mut headers: HeaderMap,
    ) -> Result<(Url, Response), Error> {
        for _ in 0..=MAX_REDIRECTS {
            let sent = self.client.transport.send(method.clone(), &url, headers.clone());
            let response = tokio::time::timeout(self.client.options.read_timeout, sent).await;
            let response = response.map_err(|_| url.connection_error("timed out"))??;
            let Some(location) = header_text(&response, "location").filter(|_| response.status().is_redirection())
            else {
                return Ok((url, response));
            };
            let next = url.join(location)?;
            if url.is_secure() && !next.is_secure() {
                return Err(url.connection_error("redirected from HTTPS to HTTP"));
            }
            if !next.is_on(url.host()) {
                headers.remove(header::AUTHORIZATION);
            }
            url = next;
        }
        Err(url.connection_error("too many redirects"))
    }

    async fn log_in(
        &self,
        challenge: Option<Challenge>,
        credential: Option<&RegistryAuth>,
    ) -> Result<HeaderValue, Error> {
        let denied = || self.status_error(&self.base_url, StatusCode::UNAUTHORIZED);
        let basic = match credential {
            Some(RegistryAuth::Bearer(token)) => return auth::bearer_header(token).ok_or_else(denied),
            Some(RegistryAuth::Basic { username, password }) => auth::basic_header(username, password),
            None => None,
        };
        let Some(Challenge::Bearer { realm, service }) = challenge else { return basic.ok_or_else(denied) };
        let url = Url::parse(&auth::token_url(&realm, service.as_deref(), &self.name.repository))?;
        if !url.is_secure() && self.base_url.is_secure() {
            return Err(denied());
        }
        let headers = basic.map(|basic| (header::AUTHORIZATION, basic)).into_iter().collect();
        let (final_url, response) = self.send(&Method::GET, &url, &headers).await?;
        if response.status() != StatusCode::OK {
            return Err(self.status_error(&final_url, response.status()));
        }
        auth::parse_token_response(&self.read_body(response).await?)
            .ok_or_else(|| Error::malformed("a token service sent no token"))
    }

    async fn read_body(&self, mut response: Response) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        while let Some(chunk) = self.next_chunk(&mut response).await? {
            bytes.extend_from_slice(&chunk);
            if bytes.len() as u64 > self.client.options.max_document_bytes {
                return Err(Error::TooLarge("a document of the registry"));
            }
        }
        Ok(bytes)
    }

    fn status_error(&self, url: &Url, status: StatusCode) -> Error {
        match status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Error::Denied { host: self.base_url.host().to_owned() },
            status => Error::Status { host: url.host().to_owned(), status: status.as_u16() },
        }
    }
}

pub(super) fn header_text<'a>(response: &'a Response, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

/// Parses `Retry-After`, which is a number of seconds or a date.
fn parse_retry_after(text: &str, now: Timestamp) -> Option<Duration> {
    text.parse().ok().map(Duration::from_secs).or_else(|| {
        let date = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(text).ok()?;
        date.duration_since(now).try_into().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_future_date() {
        let seconds = |text| parse_retry_after(text, Timestamp::from_second(10).unwrap()).map(|delay| delay.as_secs());
        let headers = ["7", "Thu, 01 Jan 1970 00:00:30 GMT", "Thu, 01 Jan 1970 00:00:01 GMT", "-1"];
        assert_eq!(headers.map(seconds), [Some(7), Some(20), None, None]);
    }
}
