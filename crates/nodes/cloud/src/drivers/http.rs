//! The HTTP client of the vendors' JSON APIs. It never logs a body, because a reply can contain a root password.

use crate::driver::redact;
use crate::{Error, ErrorKind};
use compute_api::Secret;
use reqwest::{Method, StatusCode, header};
use runtime::error_chain;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::time::Duration;
use transport::{http_client, roots, tls};
use url::Url;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_BYTES: usize = 8 << 20;
const MAX_PAGES: u32 = 100;

/// The fields of an error response.
pub(super) struct Refusal {
    pub(super) code: String,
    pub(super) message: String,
    /// Set if the body tells more than the status.
    pub(super) kind: Option<ErrorKind>,
}

/// One page of a list.
pub(super) trait Page: DeserializeOwned {
    type Item;

    /// Returns the items, and whether another page follows.
    fn into_parts(self) -> (Vec<Self::Item>, bool);
}

pub(super) struct Api {
    client: reqwest::Client,
    origin: String,
    token: Secret,
    parse_refusal: fn(&Value) -> Refusal,
}

impl Api {
    pub(super) fn new(
        endpoint: Option<&Url>,
        default_origin: &str,
        token: Secret,
        parse_refusal: fn(&Value) -> Refusal,
    ) -> Result<Self, String> {
        let builder = http_client::builder(tls::client(roots::public())).user_agent(http_client::USER_AGENT);
        // If the cloud closed an idle connection just then, the outcome of a request would be unknown.
        let builder = builder.pool_max_idle_per_host(0).connect_timeout(CONNECT_TIMEOUT).timeout(REQUEST_TIMEOUT);
        let client = builder.build().map_err(|error| format!("cannot create an HTTP client: {error}"))?;
        let origin = endpoint.map_or(default_origin, Url::as_str).trim_end_matches('/').to_owned();
        Ok(Self { client, origin, token, parse_refusal })
    }

    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.call(Method::GET, path, None).await
    }

    pub(super) async fn post<T: DeserializeOwned>(&self, path: &str, body: &Value) -> Result<T, Error> {
        self.call(Method::POST, path, Some(body)).await
    }

    /// Reads all pages. `path` must have a query.
    pub(super) async fn list<P: Page>(&self, path: &str) -> Result<Vec<P::Item>, Error> {
        let mut items = Vec::new();
        for number in 1..=MAX_PAGES {
            let (page_items, has_more) = self.get::<P>(&format!("{path}&page={number}")).await?.into_parts();
            items.extend(page_items);
            if !has_more {
                return Ok(items);
            }
        }
        Err(Error::new(ErrorKind::Unknown, format!("{path} has more than {MAX_PAGES} pages")))
    }

    /// Deletes the object with a numeric ID in `collection`.
    pub(super) async fn delete(&self, collection: &str, id: &str) -> Result<(), Error> {
        let id: u64 = id.parse().map_err(|_| Error::new(ErrorKind::Rejected, format!("{id:?} is not a VM's ID")))?;
        let path = format!("{collection}/{id}");
        let (status, body) = self.send(Method::DELETE, &path, None).await?;
        // A proxy can respond with 404 too, but not with the vendor's code.
        if status.is_success() || (status == StatusCode::NOT_FOUND && self.refusal(&body).code == "not_found") {
            return Ok(());
        }
        Err(self.error(&Method::DELETE, &path, status, &body))
    }

    async fn call<T: DeserializeOwned>(&self, method: Method, path: &str, body: Option<&Value>) -> Result<T, Error> {
        let (status, response) = self.send(method.clone(), path, body).await?;
        if !status.is_success() {
            return Err(self.error(&method, path, status, &response));
        }
        // The parser's message could quote a password.
        serde_json::from_slice(&response).map_err(|error| {
            let position = format!("line {}, column {}", error.line(), error.column());
            Error::new(ErrorKind::Unknown, format!("the response to {method} {path} is invalid at {position}"))
        })
    }

    async fn send(&self, method: Method, path: &str, body: Option<&Value>) -> Result<(StatusCode, Vec<u8>), Error> {
        let mut request =
            self.client.request(method, format!("{}{path}", self.origin)).bearer_auth(self.token.expose());
        if let Some(body) = body {
            request = request.header(header::CONTENT_TYPE, "application/json").body(body.to_string());
        }
        let failed = |error: reqwest::Error| {
            let kind = if error.is_connect() { ErrorKind::Unreachable } else { ErrorKind::Unknown };
            Error::new(kind, error_chain(&error))
        };
        let mut response = request.send().await.map_err(failed)?;
        let mut content = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            content.extend_from_slice(&chunk);
            if content.len() > MAX_RESPONSE_BYTES {
                return Err(Error::new(ErrorKind::Unknown, format!("the response for {path} exceeds 8 MiB")));
            }
        }
        Ok((response.status(), content))
    }

    fn refusal(&self, body: &[u8]) -> Refusal {
        (self.parse_refusal)(&serde_json::from_slice(body).unwrap_or_default())
    }

    fn error(&self, method: &Method, path: &str, status: StatusCode, body: &[u8]) -> Error {
        let Refusal { code, message, kind } = self.refusal(body);
        let kind = kind.unwrap_or(match status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => ErrorKind::Unauthorized,
            StatusCode::TOO_MANY_REQUESTS => ErrorKind::RateLimited,
            StatusCode::REQUEST_TIMEOUT => ErrorKind::Unknown,
            _ if status.is_client_error() => ErrorKind::Rejected,
            _ => ErrorKind::Unknown,
        });
        let path = path.split('?').next().unwrap_or_default();
        let text = format!("{method} {path} returned {} {code}: {message}", status.as_u16());
        Error::new(kind, redact(text.trim_end_matches([':', ' ']), [self.token.expose()]))
    }
}
