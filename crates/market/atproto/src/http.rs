//! An HTTP client for untrusted URLs, with an address guard and limits on size and time.
//!
//! The *address guard* prevents server-side request forgery. It permits only HTTPS to public addresses of other hosts,
//! and the networks that the operator has allowed.

use address_guard::Network;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use rustls::pki_types::CertificateDer;
use serde::de::DeserializeOwned;
use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use transport::{http_client, roots, tls};
use url::{Host, Url};

/// Shorter than the keep-alive timeout of common servers, so that a request does not race with a close.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// Configuration of an [`HttpClient`].
#[derive(Clone, Debug)]
pub struct HttpOptions {
    /// Networks that may be reached in addition to the internet. Plain HTTP is limited to these.
    pub allowed_networks: Vec<Network>,
    /// CAs to trust in addition to the system's and Mozilla's.
    pub extra_roots: Vec<CertificateDer<'static>>,
    /// Addresses to use instead of DNS. The port applies to URLs without one. The guard still checks them.
    pub host_overrides: HashMap<String, SocketAddr>,
    /// The Unix socket that receives every request, whatever its host. Only Unix systems use it.
    pub unix_socket: Option<PathBuf>,
    /// The time limit of a connection attempt, including the TLS handshake.
    pub connect_timeout: Option<Duration>,
    /// The time limit of a request, including redirects and the body.
    pub timeout: Duration,
    /// The size limit of a response body, unless the request sets its own.
    pub max_response_bytes: usize,
    /// The redirect limit of requests that follow redirects.
    pub max_redirects: usize,
}

impl Default for HttpOptions {
    fn default() -> Self {
        Self {
            allowed_networks: Vec::new(),
            extra_roots: Vec::new(),
            host_overrides: HashMap::new(),
            unix_socket: None,
            connect_timeout: None,
            timeout: Duration::from_secs(15),
            max_response_bytes: 4 << 20,
            max_redirects: 3,
        }
    }
}

impl HttpOptions {
    /// The defaults with the loopback networks allowed, for local networks and tests.
    pub fn loopback() -> Self {
        Self { allowed_networks: Network::LOOPBACK.into(), ..Self::default() }
    }
}

/// A request failed. The error names only the origin, because paths and queries can contain secrets.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("request to {origin} failed: {kind}")]
pub struct Error {
    /// The scheme, host and port.
    pub origin: String,
    /// The cause.
    pub kind: ErrorKind,
}

impl Error {
    pub(crate) fn new(url: &Url, kind: ErrorKind) -> Self {
        Self { origin: origin(url), kind }
    }
}

/// The cause of an [`Error`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ErrorKind {
    /// The address guard refused the destination.
    #[error(
        "private addresses and plain HTTP are refused unless the operator allows the network (CLI: \
         --atproto-allow-network)"
    )]
    Forbidden,
    /// The URL has another scheme or contains credentials.
    #[error("the URL must use http or https and must not contain credentials")]
    UnsupportedUrl,
    /// The time limit passed.
    #[error("timed out")]
    Timeout,
    /// The body exceeds this number of bytes.
    #[error("the response is larger than {0} bytes")]
    TooLarge(usize),
    /// The redirect limit was exceeded.
    #[error("too many redirects")]
    TooManyRedirects,
    /// DNS, TCP or TLS failed before the request was sent.
    #[error("{0}")]
    Connect(String),
    /// The connection or HTTP failed. The server may have received the request.
    #[error("{0}")]
    Transport(String),
}

fn classify(error: reqwest::Error) -> ErrorKind {
    let error = error.without_url();
    let mut cause: &dyn std::error::Error = &error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    match cause.downcast_ref::<ErrorKind>() {
        Some(kind) => kind.clone(),
        None if error.is_connect() => ErrorKind::Connect(cause.to_string()),
        None => ErrorKind::Transport(cause.to_string()),
    }
}

/// Returns the scheme, host and port of a URL, without a trailing slash.
pub fn origin(url: &Url) -> String {
    url.origin().ascii_serialization()
}

/// Appends `path`, which starts with a slash, to the path of `base`.
pub fn append_path(base: &Url, path: &str) -> Url {
    let mut url = base.clone();
    url.set_path(&format!("{}{path}", base.path().trim_end_matches('/')));
    url.set_query(None);
    url.set_fragment(None);
    url
}

/// An HTTP request.
#[derive(Clone)]
pub struct Request {
    pub(crate) method: Method,
    pub(crate) url: Url,
    headers: Vec<(HeaderName, String)>,
    body: Option<Bytes>,
    follow_redirects: bool,
    max_response_bytes: Option<usize>,
}

impl Request {
    /// Returns the HTTP method.
    pub fn method(&self) -> &Method {
        &self.method
    }

    /// Creates a request without a body.
    pub fn new(method: Method, url: Url) -> Self {
        Self { method, url, headers: Vec::new(), body: None, follow_redirects: false, max_response_bytes: None }
    }

    /// Creates a GET request.
    pub fn get(url: Url) -> Self {
        Self::new(Method::GET, url)
    }

    /// Creates a POST request.
    pub fn post(url: Url, content_type: &str, body: impl Into<Bytes>) -> Self {
        Self { body: Some(body.into()), ..Self::new(Method::POST, url) }.header(header::CONTENT_TYPE, content_type)
    }

    /// Creates a POST request with a URL-encoded form.
    pub fn form(url: Url, fields: &[(&str, &str)]) -> Self {
        let body = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        Self::post(url, "application/x-www-form-urlencoded", body)
    }

    /// Adds a header. An invalid value fails the request when it is sent.
    pub fn header(mut self, name: HeaderName, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    /// Follows redirects, each with a GET request that has none of this request's headers.
    pub fn follow_redirects(self) -> Self {
        Self { follow_redirects: true, ..self }
    }

    /// Overrides the size limit of the response.
    pub fn max_response_bytes(self, limit: usize) -> Self {
        Self { max_response_bytes: Some(limit), ..self }
    }
}

/// A complete HTTP response. `Debug` shows only the status.
#[derive(Clone)]
pub struct Response {
    /// The status.
    pub status: StatusCode,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Bytes,
}

impl Response {
    /// Returns a header's value if it is ASCII.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Parses the body. The parser's error is discarded because it can quote a token.
    pub fn json<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_slice(&self.body).ok()
    }

    /// Returns a string field of a JSON error body, shortened and without control characters.
    pub(crate) fn error_field(&self, name: &str) -> String {
        let body: serde_json::Value = self.json().unwrap_or_default();
        printable(body[name].as_str().unwrap_or_default())
    }
}

impl std::fmt::Debug for Response {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Response").field("status", &self.status).finish_non_exhaustive()
    }
}

/// A response whose body is read in parts.
pub struct Download {
    response: reqwest::Response,
    timeout: Duration,
}

impl Download {
    /// Returns the status.
    pub fn status(&self) -> StatusCode {
        self.response.status()
    }

    /// Returns the size of the body, if the server has announced it. Call it before [`Self::chunk`].
    pub fn content_length(&self) -> Option<u64> {
        self.response.content_length()
    }

    /// Returns the next part of the body, or `None` at its end. The client's time limit applies to each call.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, Error> {
        let chunk = tokio::time::timeout(self.timeout, self.response.chunk()).await;
        let chunk = chunk.map_or(Err(ErrorKind::Timeout), |chunk| chunk.map_err(classify));
        chunk.map_err(|kind| Error::new(self.response.url(), kind))
    }
}

/// Makes a peer's text safe for logs and terminals.
pub(crate) fn printable(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(500).collect()
}

/// An HTTP client that checks every address after DNS resolution. Clones share connections.
#[derive(Clone, Debug)]
pub struct HttpClient {
    pub(crate) options: Arc<HttpOptions>,
    // One client per scheme, because reqwest does not tell the DNS resolver the scheme. Built on first use.
    plain: Arc<OnceLock<reqwest::Client>>,
    tls: Arc<OnceLock<reqwest::Client>>,
}

impl HttpClient {
    /// Creates a client. It ignores proxy variables, because a proxy would bypass the guard.
    pub fn new(options: HttpOptions) -> Self {
        Self { options: Arc::new(options), plain: Arc::default(), tls: Arc::default() }
    }

    /// Sends a request and reads the response. An error status is not an error here.
    pub async fn send(&self, request: Request) -> Result<Response, Error> {
        let timed_out = Error::new(&request.url, ErrorKind::Timeout);
        tokio::time::timeout(self.options.timeout, Box::pin(self.send_and_follow(request)))
            .await
            .unwrap_or(Err(timed_out))
    }

    /// Sends a request, and returns the response before its body is read. The caller limits the body's size.
    pub async fn open(&self, request: Request) -> Result<Download, Error> {
        let (timed_out, timeout) = (Error::new(&request.url, ErrorKind::Timeout), self.options.timeout);
        let response = tokio::time::timeout(timeout, Box::pin(self.start_and_follow(request))).await;
        Ok(Download { response: response.unwrap_or(Err(timed_out))?, timeout })
    }

    async fn send_and_follow(&self, request: Request) -> Result<Response, Error> {
        let limit = request.max_response_bytes.unwrap_or(self.options.max_response_bytes);
        read_body(self.start_and_follow(request).await?, limit).await
    }

    async fn start_and_follow(&self, mut request: Request) -> Result<reqwest::Response, Error> {
        for _ in 0..=self.options.max_redirects {
            let response = self.start(&request).await?;
            let location = response.headers().get(header::LOCATION).and_then(|location| location.to_str().ok());
            match location.and_then(|location| request.url.join(location).ok()) {
                Some(url) if request.follow_redirects && response.status().is_redirection() => {
                    request = Request::get(url).follow_redirects()
                }
                _ => return Ok(response),
            }
        }
        Err(Error::new(&request.url, ErrorKind::TooManyRedirects))
    }

    /// Sends a request and waits for the response headers. The caller applies the timeout.
    pub(crate) async fn start(&self, request: &Request) -> Result<reqwest::Response, Error> {
        let failed = |kind| Error::new(&request.url, kind);
        let mut builder =
            self.client_for(&request.url).map_err(failed)?.request(request.method.clone(), request.url.clone());
        for (name, value) in &request.headers {
            let mut value = HeaderValue::from_str(value)
                .map_err(|_| failed(ErrorKind::Transport(format!("invalid {name} header"))))?;
            value.set_sensitive(true);
            builder = builder.header(name, value);
        }
        if let Some(body) = &request.body {
            builder = builder.body(body.clone());
        }
        builder.send().await.map_err(|error| failed(classify(error)))
    }

    fn client_for(&self, url: &Url) -> Result<&reqwest::Client, ErrorKind> {
        if !matches!(url.scheme(), "http" | "https") || !url.username().is_empty() || url.password().is_some() {
            return Err(ErrorKind::UnsupportedUrl);
        }
        let guard = Guard { options: self.options.clone(), tls: url.scheme() == "https" };
        // IP literals never reach the DNS resolver.
        let port = url.port_or_known_default().unwrap_or_default();
        match url.host() {
            Some(Host::Ipv4(ip)) if !guard.permits((ip, port).into()) => return Err(ErrorKind::Forbidden),
            Some(Host::Ipv6(ip)) if !guard.permits((ip, port).into()) => return Err(ErrorKind::Forbidden),
            _ => {}
        }
        let client = if guard.tls { &self.tls } else { &self.plain };
        Ok(client.get_or_init(|| build_client(guard)))
    }
}

fn build_client(guard: Guard) -> reqwest::Client {
    let mut roots = rustls::RootCertStore::empty();
    if guard.tls {
        roots = roots::public();
        roots.add_parsable_certificates(guard.options.extra_roots.iter().cloned());
    }
    let mut builder = http_client::builder(tls::client(roots))
        .user_agent(http_client::USER_AGENT)
        .pool_idle_timeout(POOL_IDLE_TIMEOUT);
    if let Some(timeout) = guard.options.connect_timeout {
        builder = builder.connect_timeout(timeout);
    }
    #[cfg(unix)]
    if let Some(path) = &guard.options.unix_socket {
        builder = builder.unix_socket(path.clone());
    }
    builder.dns_resolver(Arc::new(guard)).build().expect("the client configuration is constant and valid")
}

pub(crate) async fn read_body(mut response: reqwest::Response, limit: usize) -> Result<Response, Error> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(|error| Error::new(response.url(), classify(error)))? {
        if body.len() + chunk.len() > limit {
            return Err(Error::new(response.url(), ErrorKind::TooLarge(limit)));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(Response { status: response.status(), headers: std::mem::take(response.headers_mut()), body: body.into() })
}

/// A DNS resolver that returns only permitted addresses, so that the checked address is the one connected to.
#[derive(Clone)]
struct Guard {
    options: Arc<HttpOptions>,
    tls: bool,
}

impl Guard {
    fn permits(&self, address: SocketAddr) -> bool {
        let (ip, allowed) = (address.ip(), &self.options.allowed_networks);
        // Plain HTTP is only for the networks that the operator has allowed.
        if self.tls { address_guard::is_allowed(ip, allowed) } else { address_guard::is_listed(ip, allowed) }
    }
}

impl Resolve for Guard {
    fn resolve(&self, name: Name) -> Resolving {
        let guard = self.clone();
        Box::pin(async move {
            let mut addresses = match guard.options.host_overrides.get(name.as_str()) {
                Some(address) => vec![*address],
                // RFC 6761 reserves these names for loopback, but not all system resolvers implement that.
                None if name.as_str().ends_with(".localhost") => vec![(Ipv4Addr::LOCALHOST, 0).into()],
                None => tokio::net::lookup_host((name.as_str(), 0)).await?.collect(),
            };
            addresses.retain(|address| guard.permits(*address));
            if addresses.is_empty() {
                return Err(ErrorKind::Forbidden.into());
            }
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_addresses_need_tls() {
        let permits = |tls| Guard { options: Arc::default(), tls }.permits(([203, 0, 113, 1], 80).into());
        assert_eq!([true, false].map(permits), [true, false]);
    }
}
