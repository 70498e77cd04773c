//! Requests to one repository, with login, redirects and retries.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use jiff::Timestamp;

use super::auth::{self, Challenge};
use super::{Client, Response, Url, api_host, mirror_host};
use crate::{Digest, Error, Reference, RegistryAuth, parse_document};

const ACCEPTED_MEDIA_TYPES: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
     application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.docker.distribution.manifest.v2+json";
const MAX_REDIRECTS: usize = 5;

/// A repository on a registry or mirror, accessed with one credential.
pub(super) struct Session<'a> {
    pub(super) client: Client<'a>,
    pub(super) name: &'a Reference,
    pub(super) host: String,
    base_url: Url,
    /// The repository of `name`, below the path of a mirror.
    repository: String,
    credential: Option<&'a RegistryAuth>,
    /// Is sent only to `host`.
    authorization: Option<HeaderValue>,
    /// The tokens of the hosts to which `host` redirects, oldest first.
    redirect_tokens: Vec<RedirectToken>,
}

/// An anonymous token, which is sent only to the origin that has demanded it.
struct RedirectToken {
    origin: Url,
    authorization: HeaderValue,
}

impl<'a> Session<'a> {
    /// `source` is a registry or a mirror.
    pub(super) fn new(
        client: Client<'a>,
        source: &str,
        name: &'a Reference,
        credential: Option<&'a RegistryAuth>,
    ) -> Result<Self, Error> {
        let host = mirror_host(source);
        let repository = match source.split_once('/') {
            Some((_, prefix)) => format!("{prefix}/{}", name.repository),
            None => name.repository.clone(),
        };
        let insecure = client.options.insecure_registries.iter().any(|insecure| insecure == host);
        let base_url = Url::new(if insecure { "http" } else { "https" }, api_host(host))?;
        Ok(Self {
            client,
            name,
            host: host.to_owned(),
            base_url,
            repository,
            credential,
            authorization: None,
            redirect_tokens: Vec::new(),
        })
    }

    pub(super) fn with_credential(self, credential: &'a RegistryAuth) -> Self {
        Self { credential: Some(credential), authorization: None, ..self }
    }

    pub(super) fn is_anonymous(&self) -> bool {
        self.credential.is_none()
    }

    /// Requests a path of the repository from byte `offset` on, and logs in once to each host that demands it.
    pub(super) async fn request(&mut self, method: Method, path: &str, offset: u64) -> Result<Response, Error> {
        let url = self.base_url.join(&format!("/v2/{}/{path}", self.repository))?;
        let mut challengers: Vec<Url> = Vec::new();
        loop {
            let mut headers = HeaderMap::new();
            headers.insert(header::ACCEPT, HeaderValue::from_static(ACCEPTED_MEDIA_TYPES));
            headers.extend(self.authorization.clone().map(|value| (header::AUTHORIZATION, value)));
            if offset > 0 {
                headers.insert(header::RANGE, format!("bytes={offset}-").parse().map_err(Error::malformed)?);
            }
            let (final_url, response) = self.send(&method, &url, &headers, &self.redirect_tokens).await?;
            let may_log_in =
                challengers.len() <= MAX_REDIRECTS && !challengers.iter().any(|url| url.has_origin_of(&final_url));
            match response.status() {
                StatusCode::OK | StatusCode::PARTIAL_CONTENT => return Ok(response),
                StatusCode::NOT_FOUND => {
                    let blob = path.strip_prefix("blobs/").map(|digest| format!(": blob {digest}"));
                    return Err(Error::NotFound { reference: format!("{}{}", self.name, blob.unwrap_or_default()) });
                }
                StatusCode::UNAUTHORIZED if may_log_in => {
                    let challenge = auth::preferred_challenge(response.headers());
                    self.log_in(&final_url, challenge).await?;
                    challengers.push(final_url);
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

    /// Fetches one of the `manifests` or `blobs`, and checks its digest.
    pub(super) async fn fetch_verified_json<T: serde::de::DeserializeOwned>(
        &mut self,
        kind: &str,
        digest: &Digest,
    ) -> Result<T, Error> {
        let bytes = self.fetch_document(&format!("{kind}/{digest}")).await?;
        digest.check(Digest::of(&bytes))?;
        parse_document(&bytes)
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
    async fn send(
        &self,
        method: &Method,
        url: &Url,
        headers: &HeaderMap,
        tokens: &[RedirectToken],
    ) -> Result<(Url, Response), Error> {
        let mut attempt = 0;
        loop {
            let (final_url, response) = self.follow_redirects(method, url.clone(), headers.clone(), tokens).await?;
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

    /// The `Authorization` in `headers` is dropped at the first redirect to another host. It is not restored by a redirect
    /// back, because the other host would choose the path.
    async fn follow_redirects(
        &self,
        method: &Method,
        mut url: Url,
        mut headers: HeaderMap,
        tokens: &[RedirectToken],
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
            if let Some(token) = tokens.iter().find(|token| token.origin.has_origin_of(&next)) {
                headers.insert(header::AUTHORIZATION, token.authorization.clone());
            }
            url = next;
        }
        Err(url.connection_error("too many redirects"))
    }

    /// Responds to the challenge that `challenger` has sent, and keeps the result for later requests to that host.
    async fn log_in(&mut self, challenger: &Url, challenge: Option<Challenge>) -> Result<(), Error> {
        if challenger.is_on(self.base_url.host()) {
            self.authorization = Some(self.authorize(challenger, challenge, self.credential).await?);
            return Ok(());
        }
        // Another host gets no credential, because its challenge would choose the service that receives the password.
        let authorization = self.authorize(challenger, challenge, None).await?;
        self.redirect_tokens.retain(|token| !token.origin.has_origin_of(challenger));
        if self.redirect_tokens.len() == MAX_REDIRECTS {
            self.redirect_tokens.remove(0);
        }
        self.redirect_tokens.push(RedirectToken { origin: challenger.clone(), authorization });
        Ok(())
    }

    async fn authorize(
        &self,
        challenger: &Url,
        challenge: Option<Challenge>,
        credential: Option<&RegistryAuth>,
    ) -> Result<HeaderValue, Error> {
        let denied = || self.status_error(&self.base_url, StatusCode::UNAUTHORIZED);
        let basic = match credential {
            Some(RegistryAuth::Bearer(token)) => return auth::bearer_header(token).ok_or_else(denied),
            Some(RegistryAuth::Basic { username, password }) => auth::basic_header(username, password),
            None => None,
        };
        let Some(Challenge::Bearer { realm, service, mut scopes }) = challenge else { return basic.ok_or_else(denied) };
        // Another host can have the image under another name, and may refuse a scope that it does not know.
        let own_scope = format!("repository:{}:pull", self.repository);
        if scopes.is_empty() || (challenger.is_on(self.base_url.host()) && !scopes.contains(&own_scope)) {
            scopes.push(own_scope);
        }
        let url = Url::parse(&auth::token_url(&realm, service.as_deref(), &scopes))?;
        if !url.is_secure() && challenger.is_secure() {
            return Err(denied());
        }
        let headers = basic.map(|basic| (header::AUTHORIZATION, basic)).into_iter().collect();
        let (final_url, response) = self.send(&Method::GET, &url, &headers, &[]).await?;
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
