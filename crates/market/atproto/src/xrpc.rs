//! XRPC queries (GET) and procedures (POST).

use crate::http::{Request, Response, append_path};
use crate::{HttpClient, Secret, rate_limit};
use bytes::Bytes;
use http::{Method, StatusCode, header};
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde_json::Value;
use url::Url;

/// An XRPC call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// No complete response arrived.
    #[error(transparent)]
    Http(#[from] crate::http::Error),
    /// The server returned an error.
    #[error("{message} ({error}, HTTP {})", .status.as_u16())]
    Status {
        /// The HTTP status.
        status: StatusCode,
        /// The error name, such as `RecordNotFound`.
        error: String,
        /// The server's explanation.
        message: String,
    },
    /// The response to this method does not have the expected format.
    #[error("the response to {0} is malformed")]
    InvalidResponse(String),
}

impl Error {
    /// Returns the error name if the server returned an error.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Status { error, .. } => Some(error),
            _ => None,
        }
    }

    /// Returns the time at which the server's rate limit resets, if a 429 response has stated it. The message includes
    /// it too.
    pub fn retry_time(&self) -> Option<Timestamp> {
        match self {
            Self::Status { status: StatusCode::TOO_MANY_REQUESTS, message, .. } => rate_limit::retry_time(message),
            _ => None,
        }
    }

    pub(crate) fn from_response(response: &Response) -> Self {
        let field = |name, default: &str| {
            Some(response.error_field(name)).filter(|text| !text.is_empty()).unwrap_or_else(|| default.into())
        };
        let error = field("error", "Unknown");
        let mut message = field("message", "the server returned an error");
        // Other errors with this status, such as `ClusterInitializing`, are not rate limits.
        if response.status == StatusCode::TOO_MANY_REQUESTS
            && matches!(error.as_str(), "RateLimitExceeded" | "Unknown")
            && let Some(time) = rate_limit::reset_time(response, Timestamp::now())
        {
            message = rate_limit::with_retry_time(&message, time);
        }
        Self::Status { status: response.status, error, message }
    }
}

/// A method with its parameters and input.
#[derive(Clone)]
pub struct Call {
    http_method: Method,
    pub(crate) nsid: String,
    params: Vec<(String, String)>,
    /// The content type and the body.
    input: Option<(String, Bytes)>,
    max_response_bytes: Option<usize>,
}

impl Call {
    /// Starts a query (GET) or a subscription.
    pub fn query(nsid: &str) -> Self {
        Self { http_method: Method::GET, nsid: nsid.into(), params: Vec::new(), input: None, max_response_bytes: None }
    }

    /// Starts a procedure (POST).
    pub fn procedure(nsid: &str) -> Self {
        Self { http_method: Method::POST, ..Self::query(nsid) }
    }

    /// Adds a query parameter.
    pub fn param(mut self, name: &str, value: impl ToString) -> Self {
        self.params.push((name.into(), value.to_string()));
        self
    }

    /// Sets a procedure's JSON input.
    pub fn json(self, input: &Value) -> Self {
        self.bytes("application/json", input.to_string())
    }

    /// Sets a procedure's binary input.
    pub fn bytes(self, content_type: &str, input: impl Into<Bytes>) -> Self {
        Self { input: Some((content_type.into(), input.into())), ..self }
    }

    /// Overrides the size limit of the response.
    pub fn max_response_bytes(self, limit: usize) -> Self {
        Self { max_response_bytes: Some(limit), ..self }
    }

    /// Builds the unauthenticated HTTP request to `service`.
    pub fn to_request(&self, service: &Url) -> Request {
        let mut url = append_path(service, "/xrpc");
        if let Ok(mut path) = url.path_segments_mut() {
            path.push(&self.nsid);
        }
        if !self.params.is_empty() {
            url.query_pairs_mut().extend_pairs(&self.params);
        }
        let request = match &self.input {
            Some((content_type, body)) => Request::post(url, content_type, body.clone()),
            None => Request::new(self.http_method.clone(), url),
        };
        match self.max_response_bytes {
            Some(limit) => request.max_response_bytes(limit),
            None => request,
        }
    }

    /// Parses the JSON output or the error in the response to [`Self::to_request`]. An empty body parses as `null`.
    pub fn parse_output<T: DeserializeOwned>(&self, response: &Response) -> Result<T, Error> {
        if !response.status.is_success() {
            return Err(Error::from_response(response));
        }
        let body: &[u8] = if response.body.is_empty() { b"null" } else { &response.body };
        serde_json::from_slice(body).map_err(|_| Error::InvalidResponse(self.nsid.clone()))
    }
}

/// A client of one service, anonymous or with a bearer token. For OAuth, see [`crate::oauth::Client::call`].
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) http: HttpClient,
    service: Url,
    bearer: Option<Secret>,
}

impl Client {
    /// Creates an anonymous client.
    pub fn new(http: HttpClient, service: Url) -> Self {
        Self { http, service, bearer: None }
    }

    /// Returns a client that sends `token` in the `Authorization: Bearer` header.
    pub fn with_bearer(&self, token: Secret) -> Self {
        Self { bearer: Some(token), ..self.clone() }
    }

    /// Calls a method and parses its JSON output. An empty body parses as `null`.
    pub async fn call<T: DeserializeOwned>(&self, call: &Call) -> Result<T, Error> {
        call.parse_output(&self.http.send(self.request(call)).await?)
    }

    /// Calls a method with binary output.
    pub async fn call_bytes(&self, call: &Call) -> Result<Bytes, Error> {
        let response = self.http.send(self.request(call)).await?;
        if response.status.is_success() { Ok(response.body) } else { Err(Error::from_response(&response)) }
    }

    pub(crate) fn request(&self, call: &Call) -> Request {
        let request = call.to_request(&self.service);
        match &self.bearer {
            Some(token) => request.header(header::AUTHORIZATION, format!("Bearer {}", token.expose())),
            None => request,
        }
    }
}
