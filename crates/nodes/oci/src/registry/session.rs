//! Requests to one repository, with login, redirects and retries.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use jiff::Timestamp;

use super::auth::{self, Challenge};
use super::retries::Retries;
use super::{Client, Response, Url, api_host, mirror_host, reason};
use crate::{Digest, Error, Reference, RegistryAuth, parse_document};

const ACCEPTED_MEDIA_TYPES: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
     application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.docker.distribution.manifest.v2+json";
const MAX_REDIRECTS: usize = 5;
/// How long the body of an error response may take.
const REASON_TIMEOUT: Duration = Duration::from_secs(5);

/// A repository on a registry or mirror, accessed with one credential.
pub(super) struct Session<'a> {
    pub(super) client: Client<'a>,
    pub(super) name: &'a Reference,
    pub(super) host: String,
    base_url: Url,
    /// The repository of `name`, below the path of a mirror.
    repository: String,
    credential: Option<&'a RegistryAuth>,
    /// Whether `credential` is the operator's. The registry's reasons can name its user, so they are only logged.
    is_shared_login: bool,
    /// Whether another mirror or credential is tried if this session cannot resolve the name.
    pub(super) has_alternative: bool,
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
            is_shared_login: false,
            has_alternative: false,
            authorization: None,
            redirect_tokens: Vec::new(),
        })
    }

    /// Returns a new session for the same repository, with the operator's credential.
    pub(super) fn with_shared_login(&self, credential: &'a RegistryAuth) -> Self {
        Self {
            host: self.host.clone(),
            base_url: self.base_url.clone(),
            repository: self.repository.clone(),
            credential: Some(credential),
            is_shared_login: true,
            authorization: None,
            redirect_tokens: Vec::new(),
            ..*self
        }
    }

    pub(super) fn is_anonymous(&self) -> bool {
        self.credential.is_none()
    }

    /// Requests a path of the repository from byte `offset` on.
    pub(super) async fn get(&mut self, path: &str, offset: u64) -> Result<Response, Error> {
        Ok(self.request(Method::GET, path, offset).await?.1)
    }

    /// Sends a request, and logs in once to each host that demands it. A refused `HEAD` may be repeated as a `GET` from
    /// byte `offset` on. Returns the method that has succeeded with the response.
    pub(super) async fn request(
        &mut self,
        mut method: Method,
        path: &str,
        offset: u64,
    ) -> Result<(Method, Response), Error> {
        let url = self.base_url.join(&format!("/v2/{}/{path}", self.repository))?;
        let mut challengers: Vec<Url> = Vec::new();
        loop {
            let mut headers = HeaderMap::new();
            headers.insert(header::ACCEPT, HeaderValue::from_static(ACCEPTED_MEDIA_TYPES));
            headers.extend(self.authorization.clone().map(|value| (header::AUTHORIZATION, value)));
            if offset > 0 && method == Method::GET {
                headers.insert(header::RANGE, format!("bytes={offset}-").parse().map_err(Error::malformed)?);
            }
            let (final_url, mut response) = self.send(&method, &url, &headers, &self.redirect_tokens).await?;
            let status = response.status();
            if matches!(status, StatusCode::OK | StatusCode::PARTIAL_CONTENT) {
                return Ok((method, response));
            }
            let may_log_in =
                challengers.len() <= MAX_REDIRECTS && !challengers.iter().any(|url| url.has_origin_of(&final_url));
            if status == StatusCode::UNAUTHORIZED && may_log_in {
                let challenge = auth::preferred_challenge(response.headers());
                if self.log_in(&final_url, challenge).await? {
                    challengers.push(final_url);
                    continue;
                }
            }
            let blob = path.strip_prefix("blobs/");
            let is_refused_head =
                method == Method::HEAD && status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS;
            let is_unsupported_head = method == Method::HEAD && matches!(status.as_u16(), 400 | 405 | 501);
            // A redirect to a blob store may be signed for GET only, and a cache fetches a missing blob only for a GET.
            if is_unsupported_head || (is_refused_head && blob.is_some()) {
                method = Method::GET;
                continue;
            }
            if status == StatusCode::NOT_FOUND {
                let blob = blob.map(|digest| format!(": blob {digest}"));
                return Err(Error::NotFound { reference: format!("{}{}", self.name, blob.unwrap_or_default()) });
            }
            // Only the response to a GET has the registry's reason.
            if is_refused_head && !self.has_alternative {
                let repeated = self.follow_redirects(&Method::GET, url, headers, &self.redirect_tokens).await;
                match repeated {
                    Ok((_, repeated)) if repeated.status() == StatusCode::OK => return Ok((Method::GET, repeated)),
                    Ok((_, repeated)) if repeated.status() == status => response = repeated,
                    _ => {}
                }
            }
            return Err(self.read_refusal(&final_url, response).await);
        }
    }

    /// Fetches a manifest or configuration, and retries after a failed connection.
    pub(super) async fn fetch_document(&mut self, path: &str) -> Result<Vec<u8>, Error> {
        let mut retries = Retries::new(self.client);
        loop {
            let result = match self.get(path, 0).await {
                Ok(response) => self.read_body(response).await,
                Err(error) => Err(error),
            };
            match result {
                Ok(bytes) => return Ok(bytes),
                Err(error) => retries.reconnect(error).await?,
            }
        }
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

    /// Sends a request and retries after 429 and 5xx responses. Returns the final URL with the last response.
    async fn send(
        &self,
        method: &Method,
        url: &Url,
        headers: &HeaderMap,
        tokens: &[RedirectToken],
    ) -> Result<(Url, Response), Error> {
        // After failed logins, a token service responds with 429 for minutes. An anonymous pull need not wait for that.
        let may_retry = !(self.is_shared_login && self.has_alternative);
        let mut retries = Retries::new(self.client);
        loop {
            let (final_url, response) = self.follow_redirects(method, url.clone(), headers.clone(), tokens).await?;
            let error = self.status_error(&final_url, response.status());
            if !(may_retry && error.is_retryable()) {
                return Ok((final_url, response));
            }
            let requested_delay =
                header_text(&response, "retry-after").and_then(|text| parse_retry_after(text, Timestamp::now()));
            let Some(delay) = retries.next_delay(requested_delay.unwrap_or_default()) else {
                return Ok((final_url, response));
            };
            drop(response);
            retries.wait(&error, delay).await;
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
    /// Returns false if the session has no response to it.
    async fn log_in(&mut self, challenger: &Url, challenge: Option<Challenge>) -> Result<bool, Error> {
        if challenger.is_on(self.base_url.host()) {
            self.authorization = self.authorize(challenger, challenge, self.credential).await?;
            return Ok(self.authorization.is_some());
        }
        // Another host gets no credential, because its challenge would choose the service that receives the password.
        let Some(authorization) = self.authorize(challenger, challenge, None).await? else { return Ok(false) };
        self.redirect_tokens.retain(|token| !token.origin.has_origin_of(challenger));
        if self.redirect_tokens.len() == MAX_REDIRECTS {
            self.redirect_tokens.remove(0);
        }
        self.redirect_tokens.push(RedirectToken { origin: challenger.clone(), authorization });
        Ok(true)
    }

    async fn authorize(
        &self,
        challenger: &Url,
        challenge: Option<Challenge>,
        credential: Option<&RegistryAuth>,
    ) -> Result<Option<HeaderValue>, Error> {
        let basic = match credential {
            Some(RegistryAuth::Bearer(token)) => return Ok(auth::bearer_header(token)),
            Some(RegistryAuth::Basic { username, password }) => auth::basic_header(username, password),
            None => None,
        };
        let Some(Challenge::Bearer { realm, service, mut scopes }) = challenge else { return Ok(basic) };
        // Another host can have the image under another name, and may refuse a scope that it does not know.
        let own_scope = format!("repository:{}:pull", self.repository);
        if scopes.is_empty() || (challenger.is_on(self.base_url.host()) && !scopes.contains(&own_scope)) {
            scopes.push(own_scope);
        }
        let url = Url::parse(&auth::token_url(&realm, service.as_deref(), &scopes))?;
        if !url.is_secure() && challenger.is_secure() {
            return Ok(None);
        }
        let headers = basic.map(|basic| (header::AUTHORIZATION, basic)).into_iter().collect();
        let (final_url, response) = self.send(&Method::GET, &url, &headers, &[]).await?;
        if response.status() != StatusCode::OK {
            return Err(self.read_refusal(&final_url, response).await);
        }
        let token = auth::parse_token_response(&self.read_body(response).await?);
        token.map(Some).ok_or_else(|| Error::malformed("a token service sent no token"))
    }

    pub(super) async fn read_body(&self, mut response: Response) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        while let Some(chunk) = self.next_chunk(&mut response).await? {
            bytes.extend_from_slice(&chunk);
            if bytes.len() as u64 > self.client.options.max_document_bytes {
                return Err(Error::TooLarge("a document of the registry"));
            }
        }
        Ok(bytes)
    }

    /// Returns the error of a response, with the reason in its body.
    async fn read_refusal(&self, url: &Url, mut response: Response) -> Error {
        let error = self.status_error(url, response.status());
        let mut body = Vec::new();
        let read = async {
            while body.len() < reason::MAX_BODY_BYTES
                && let Ok(Some(chunk)) = self.next_chunk(&mut response).await
            {
                body.extend_from_slice(&chunk);
            }
        };
        let _ = tokio::time::timeout(REASON_TIMEOUT, read).await;
        body.truncate(reason::MAX_BODY_BYTES);
        let content_type = header_text(&response, "content-type").unwrap_or_default();
        let Some(reason) = reason::parse(content_type, &body) else { return error };
        if self.is_shared_login {
            tracing::warn!(host = self.host, reason, "a request with the operator's login was refused");
            return error;
        }
        Error::WithReason { error: Box::new(error), reason }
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
