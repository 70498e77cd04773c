//! The XRPC client for a gateway. It follows no redirects and uses no proxy, so a token reaches only that gateway.
//!
//! A gateway is the public API of a server. XRPC is the AT Protocol's convention for JSON over HTTP, in which
//! each method has a reverse-DNS name (NSID).

use super::connect::{CONNECT_TIMEOUT, LOCALHOST_ADDRESS, retry_connect};
use super::logins::LocalSocket;
use super::{GatewayUrl, Login, printable};
use crate::paths::Paths;
use crate::program::local_server;
use anyhow::{Context, Result, bail};
use atproto::http::{ErrorKind, Request, Response, append_path};
use atproto::xrpc::{self, Call};
use atproto::{HttpClient, HttpOptions, Secret};
use gateway_protocol::proof::{self, Challenge};
use gateway_protocol::version::{self, Version};
use http::{HeaderMap, Method, StatusCode, header};
use runtime::{Attempts, BackoffOptions};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const RATE_LIMIT_RETRIES: u32 = 5;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// One call of `deploy` makes many requests to a cluster, and waits for its volumes.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// Enough for the Cluster objects of a large account, and for a log.
const MAX_RESPONSE_BYTES: usize = 64 << 20;
const MAX_MESSAGE_CHARS: usize = 16 << 10;

/// The full name of a cluster method.
pub(crate) fn cluster_nsid(method: &str) -> String {
    format!("com.publicdomainrelay.temp.cluster.{method}")
}

/// The full name of one of the gateway's own methods.
pub fn gateway_nsid(method: &str) -> String {
    format!("computer.socialweb.gateway.{method}")
}

/// The XRPC error name, if the gateway returned the error.
pub(crate) fn error_name(error: &anyhow::Error) -> Option<&str> {
    xrpc_error(error)?.name()
}

/// The failure of a call, if that has caused the error.
pub(crate) fn xrpc_error(error: &anyhow::Error) -> Option<&xrpc::Error> {
    error.downcast_ref::<Refusal>().map(|refusal| &refusal.error).or_else(|| error.downcast_ref())
}

/// An error response of the gateway. The user sees its message, without the name and the status.
#[derive(Debug)]
struct Refusal {
    error: xrpc::Error,
    message: String,
}

impl fmt::Display for Refusal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.message)
    }
}

impl std::error::Error for Refusal {}

/// Reads the gateway's version from the headers of its response. A response from a proxy has none.
pub(crate) fn gateway_version(headers: &HeaderMap) -> Option<Version> {
    Version::parse(headers.get(version::HEADER)?.to_str().ok()?)
}

/// A client for one gateway.
pub(crate) struct Connection {
    gateway: GatewayUrl,
    http: HttpClient,
    token: Option<Secret>,
    socket: Option<LocalSocket>,
    /// Whether a response has shown that the gateway is not too old.
    is_supported: AtomicBool,
}

impl Connection {
    /// Creates an unauthenticated client that also trusts the CAs in `ca_pem`.
    pub(crate) fn new(gateway: &GatewayUrl, ca_pem: Option<&str>) -> Result<Self> {
        Self::with_options(gateway, ca_pem, None, CALL_TIMEOUT)
    }

    fn with_options(
        gateway: &GatewayUrl,
        ca_pem: Option<&str>,
        socket: Option<LocalSocket>,
        timeout: Duration,
    ) -> Result<Self> {
        let mut options = HttpOptions {
            unix_socket: socket.as_ref().map(|socket| socket.path.clone()),
            connect_timeout: Some(CONNECT_TIMEOUT),
            timeout,
            max_response_bytes: MAX_RESPONSE_BYTES,
            ..HttpOptions::loopback()
        };
        if gateway.as_url().scheme() == "https" {
            // The user chose the gateway, so it may have a private address. This range includes IPv4.
            options.allowed_networks.push("::/0".parse()?);
        } else {
            options.host_overrides.insert("localhost".to_owned(), LOCALHOST_ADDRESS);
        }
        if let Some(pem) = ca_pem {
            let roots = transport::tls::certificates(pem.as_bytes()).ok().filter(|roots| !roots.is_empty());
            options.extra_roots = roots.context("--certificate-authority must contain PEM certificates")?;
        }
        Ok(Self {
            gateway: gateway.clone(),
            http: HttpClient::new(options),
            token: None,
            // A server that is too old has no socket.
            is_supported: AtomicBool::new(socket.is_some()),
            socket,
        })
    }

    /// Calls a method, and retries while the gateway responds with 429.
    pub(crate) async fn call<T: DeserializeOwned>(&self, call: &Call) -> Result<T> {
        Ok(self.call_with_version(call).await?.0)
    }

    async fn call_with_version<T: DeserializeOwned>(&self, call: &Call) -> Result<(T, Option<Version>)> {
        let response = self.send(call.to_request(self.gateway.as_url())).await?;
        let output = call.parse_output(&response).map_err(|error| self.explain(error, &response))?;
        Ok((output, gateway_version(&response.headers)))
    }

    /// Sends a request, and fails if the gateway is too old. A write waits for that check. A read goes first, because the
    /// version in its response usually makes the probe unnecessary.
    async fn send(&self, request: Request) -> Result<Response> {
        if request.method() != Method::GET {
            self.require_supported().await?;
        }
        let response = self.send_with_retries(self.authenticate(request)).await?;
        if version::is_supported_gateway(gateway_version(&response.headers)) {
            self.is_supported.store(true, Ordering::Relaxed);
        }
        self.require_supported().await?;
        Ok(response)
    }

    /// Probes the gateway, unless it is known to be supported.
    async fn require_supported(&self) -> Result<()> {
        if self.is_supported.load(Ordering::Relaxed) {
            return Ok(());
        }
        let probe = Call::query(&gateway_nsid(version::PROBE_QUERY));
        let request = probe.to_request(self.gateway.as_url());
        let mut response = self.send_once(&self.authenticate(request.clone())).await?;
        // An account that is at its limit must still be able to revoke its credentials.
        if response.status == StatusCode::TOO_MANY_REQUESTS {
            response = self.send_with_retries(request).await?;
        }
        let stated = gateway_version(&response.headers);
        if version::is_supported_gateway(stated) {
            self.is_supported.store(true, Ordering::Relaxed);
            return Ok(());
        }
        // An error without a version can come from a proxy. The first releases state none either, and lack the method.
        if stated.is_none()
            && let Err(error) = probe.parse_output::<Value>(&response)
            && error.name() != Some("MethodNotImplemented")
        {
            return Err(explain_failure(error));
        }
        bail!(version::server_too_old(Version::current()))
    }

    fn authenticate(&self, request: Request) -> Request {
        match &self.token {
            Some(token) => request.header(header::AUTHORIZATION, format!("Bearer {}", token.expose())),
            None => request,
        }
    }

    /// Repeats a request while the gateway responds with 429, and returns the last response.
    async fn send_with_retries(&self, request: Request) -> Result<Response> {
        let attempt = || async {
            match self.send_once(&request).await {
                Ok(response) if response.status == 429 => Err(response),
                result => Ok(result),
            }
        };
        let should_retry = |_: &Response, attempts: Attempts| attempts.failures <= RATE_LIMIT_RETRIES;
        match runtime::retry(BackoffOptions::constant(RETRY_INTERVAL), attempt, should_retry).await {
            Ok(result) => result,
            Err(rate_limited) => Ok(rate_limited),
        }
    }

    /// Without TLS, the gateway must first prove that it knows the token. Its refusal replaces the response.
    async fn send_after_proof(&self, request: &Request) -> Result<Response> {
        let token = self.token.as_ref().map(Secret::expose);
        if let Some(challenge) = token.and_then(|token| Challenge::new(self.gateway.as_url(), token)) {
            let response = self.http.send(Request::get(challenge.url.clone())).await?;
            if !response.status.is_success() {
                return Ok(response);
            }
            challenge.verify(response.header(proof::HEADER))?;
        }
        Ok(self.http.send(request.clone()).await?)
    }

    /// The gateway receives the request at most once.
    async fn send_once(&self, request: &Request) -> Result<Response> {
        let is_unsent = |error: &anyhow::Error| {
            error
                .downcast_ref::<atproto::http::Error>()
                .is_some_and(|error| matches!(error.kind, ErrorKind::Connect(_)))
        };
        let error = match retry_connect(|| self.send_after_proof(request), is_unsent).await {
            Ok(response) => return Ok(response),
            Err(error) => error.downcast::<atproto::http::Error>()?,
        };
        Err(match &self.socket {
            Some(socket) => anyhow::Error::from(xrpc::Error::from(error)).context(describe_silence(socket)),
            None => explain_failure(error.into()),
        })
    }

    fn explain(&self, error: xrpc::Error, response: &Response) -> anyhow::Error {
        let stated = gateway_version(&response.headers);
        let origin = self.gateway.to_string();
        let Some(explanation) = stated.and_then(|stated| version::explain(&error, Version::current(), stated, &origin))
        else {
            return with_whole_message(error, response);
        };
        let error = with_whole_message(error, response);
        if self.socket.is_some() {
            return error.context("the running server has another version than this program; upgrade or restart it");
        }
        error.context(explanation)
    }
}

fn describe_silence(socket: &LocalSocket) -> String {
    let holder = local_server().ok().and_then(|server| server.state_holder(&socket.state_dir));
    format!("the control plane is not responding: {}", holder.as_deref().unwrap_or("the server has stopped"))
}

/// `xrpc` shortens a message to one line for logs, which can cut off its fix.
fn with_whole_message(error: xrpc::Error, response: &Response) -> anyhow::Error {
    let body: Value = response.json().unwrap_or_default();
    match (error.name(), body["message"].as_str()) {
        (Some(name), Some(message)) if name != "Unknown" => {
            let message = printable(message).chars().take(MAX_MESSAGE_CHARS).collect();
            Refusal { error, message }.into()
        }
        _ => explain_failure(error),
    }
}

/// Adds the likely cause to an error that the gateway has not explained itself.
fn explain_failure(error: xrpc::Error) -> anyhow::Error {
    let explanation = match &error {
        xrpc::Error::Status { error: name, .. } if name != "Unknown" => return error.into(),
        xrpc::Error::Http(cause) if cause.to_string().contains("UnknownIssuer") => {
            "the gateway's certificate is not trusted; pass its CA to `login --certificate-authority`"
        }
        xrpc::Error::Http(cause) if cause.to_string().contains("CaUsedAsEndEntity") => {
            "the gateway presents a CA certificate; its operator must issue one with basicConstraints=CA:FALSE"
        }
        xrpc::Error::Http(cause) if cause.to_string().contains("InvalidContentType") => {
            "the server does not use TLS; for a gateway on loopback, start the URL with http://"
        }
        xrpc::Error::Status { status, .. } if status.is_server_error() => "the gateway is unavailable; try again later",
        xrpc::Error::Http(_) => "cannot reach the gateway; check its URL and that it is running",
        _ => "the response is not from a gateway; check the URL",
    };
    anyhow::Error::from(error).context(explanation)
}

/// A client that acts as the account of a login.
pub struct Session {
    pub login: Login,
    connection: Connection,
}

impl Session {
    pub fn new(login: Login) -> Result<Self> {
        Self::with_timeout(login, CALL_TIMEOUT)
    }

    /// Waits until the server of this host responds, and returns the operator's session.
    pub async fn local(paths: &Paths) -> Result<Self> {
        let socket = local_server()?.wait_for_socket(paths).await?;
        Self::new(Login::local(paths.state()?, socket))
    }

    /// Creates a client whose requests may take up to `timeout`.
    pub fn with_timeout(login: Login, timeout: Duration) -> Result<Self> {
        let ca_pem = login.certificate_authority.as_deref();
        let mut connection = Connection::with_options(&login.gateway, ca_pem, login.socket.clone(), timeout)?;
        if !login.is_local() {
            connection.token = Some(login.token.clone());
        }
        Ok(Self { connection, login })
    }

    pub async fn call<T: DeserializeOwned>(&self, call: &Call) -> Result<T> {
        self.connection.call(call).await.map_err(|error| self.explain(error))
    }

    /// Returns the output of `getSession`, and the version of the replica that serves the account.
    pub(crate) async fn describe(&self) -> Result<(Value, Option<Version>)> {
        let result = self.connection.call_with_version(&Call::query(&gateway_nsid("getSession"))).await;
        let (fields, gateway) = result.map_err(|error| self.explain(error))?;
        Ok((Value::Object(fields), gateway))
    }

    /// Fails if the gateway is too old. Only a request that does not go through this session needs to call it.
    pub(crate) async fn require_supported(&self) -> Result<()> {
        self.connection.require_supported().await.map_err(|error| self.explain(error))
    }

    /// Calls a JSON route that is not an XRPC method, but reports errors like one.
    pub async fn request<T: DeserializeOwned>(&self, method: Method, path: &str, input: Option<&Value>) -> Result<T> {
        let url = append_path(self.login.gateway.as_url(), path);
        let request = match input {
            Some(input) if method == Method::POST => Request::post(url, "application/json", input.to_string()),
            _ => Request::new(method, url),
        };
        let response = self.connection.send(request).await?;
        let output = Call::query(path).parse_output(&response);
        output.map_err(|error| self.explain(self.connection.explain(error, &response)))
    }

    fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        match error_name(&error) {
            Some("Unauthorized") => error.context(self.login.unauthorized_message()),
            _ => error,
        }
    }
}
