//! The XRPC client for a gateway. It follows no redirects and uses no proxy, so a token reaches only that gateway.
//!
//! A gateway is the public API of a remote server. XRPC is the AT Protocol's convention for JSON over HTTP, in which
//! each method has a reverse-DNS name (NSID).

use super::{GatewayUrl, Login};
use anyhow::{Context, Result};
use atproto::http::{Request, append_path};
use atproto::xrpc::{self, Call};
use atproto::{HttpClient, HttpOptions, Secret};
use http::{Method, header};
use runtime::{Attempts, BackoffOptions};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::time::Duration;

const RATE_LIMIT_RETRIES: u32 = 5;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The full name of a cluster method.
pub fn cluster_nsid(method: &str) -> String {
    format!("com.publicdomainrelay.temp.cluster.{method}")
}

/// The full name of one of the gateway's own methods.
pub fn gateway_nsid(method: &str) -> String {
    format!("computer.socialweb.gateway.{method}")
}

/// The XRPC error name, if the gateway returned the error.
pub fn error_name(error: &anyhow::Error) -> Option<&str> {
    error.downcast_ref::<xrpc::Error>()?.name()
}

/// A client for one gateway.
pub struct Connection {
    xrpc: xrpc::Client,
    http: HttpClient,
}

impl Connection {
    /// Creates an unauthenticated client that also trusts the CAs in `ca_pem`.
    pub fn new(gateway: &GatewayUrl, ca_pem: Option<&str>) -> Result<Self> {
        Self::with_options(gateway, ca_pem, HttpOptions::loopback())
    }

    fn with_options(gateway: &GatewayUrl, ca_pem: Option<&str>, mut options: HttpOptions) -> Result<Self> {
        if gateway.as_url().scheme() == "https" {
            // The user chose the gateway, so it may have a private address. This range includes IPv4.
            options.allowed_networks.push("::/0".parse()?);
        }
        if let Some(pem) = ca_pem {
            let roots = transport::tls::certificates(pem.as_bytes()).ok().filter(|roots| !roots.is_empty());
            options.extra_roots = roots.context("--certificate-authority must contain PEM certificates")?;
        }
        let http = HttpClient::new(options);
        Ok(Self { xrpc: xrpc::Client::new(http.clone(), gateway.as_url().clone()), http })
    }

    pub fn with_token(&self, token: Secret) -> Self {
        Self { xrpc: self.xrpc.with_bearer(token), http: self.http.clone() }
    }

    /// Calls a method, and retries while the gateway responds with 429.
    pub async fn call<T: DeserializeOwned>(&self, call: &Call) -> Result<T> {
        Self::retry(|| self.xrpc.call(call)).await
    }

    /// Repeats `send` while the gateway responds with 429, and explains any other failure.
    async fn retry<T, F: Future<Output = Result<T, xrpc::Error>>>(send: impl Fn() -> F) -> Result<T> {
        let should_retry = |error: &xrpc::Error, attempts: Attempts| {
            matches!(error, xrpc::Error::Status { status, .. } if *status == 429)
                && attempts.failures <= RATE_LIMIT_RETRIES
        };
        runtime::retry(BackoffOptions::constant(RETRY_INTERVAL), send, should_retry).await.map_err(|error| {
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
                xrpc::Error::Status { status, .. } if status.is_server_error() => {
                    "the gateway is unavailable; try again later"
                }
                xrpc::Error::Http(_) => "cannot reach the gateway; check its URL and that it is running",
                _ => "the response is not from a gateway; check the URL",
            };
            anyhow::Error::from(error).context(explanation)
        })
    }
}

/// A client that authenticates with a saved login.
pub struct Session {
    pub login: Login,
    connection: Connection,
}

impl Session {
    pub fn new(login: Login) -> Result<Self> {
        Self::with_timeout(login, HttpOptions::default().timeout)
    }

    /// Creates a client whose requests may take up to `timeout`.
    pub fn with_timeout(login: Login, timeout: Duration) -> Result<Self> {
        let options = HttpOptions { timeout, ..HttpOptions::loopback() };
        let connection = Connection::with_options(&login.gateway, login.certificate_authority.as_deref(), options)?;
        Ok(Self { connection: connection.with_token(login.token.clone()), login })
    }

    pub async fn call<T: DeserializeOwned>(&self, call: &Call) -> Result<T> {
        self.connection.call(call).await.map_err(|error| self.explain(error))
    }

    /// Calls a JSON route that is not an XRPC method, but reports errors like one.
    pub async fn request<T: DeserializeOwned>(&self, method: Method, path: &str, input: Option<&Value>) -> Result<T> {
        let url = append_path(self.login.gateway.as_url(), path);
        let request = match input {
            Some(input) if method == Method::POST => Request::post(url, "application/json", input.to_string()),
            _ => Request::new(method, url),
        };
        let request = request.header(header::AUTHORIZATION, format!("Bearer {}", self.login.token.expose()));
        let send = || async {
            let response = self.connection.http.send(request.clone()).await?;
            if response.status.is_success() {
                return response.json().ok_or_else(|| xrpc::Error::InvalidResponse(path.to_owned()));
            }
            let body: Value = response.json().unwrap_or_default();
            let field = |name: &str| super::printable(body[name].as_str().unwrap_or("Unknown"));
            Err(xrpc::Error::Status { status: response.status, error: field("error"), message: field("message") })
        };
        Connection::retry(send).await.map_err(|error| self.explain(error))
    }

    fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        match error_name(&error) {
            Some("Unauthorized") => error.context(self.login.unauthorized_message()),
            _ => error,
        }
    }
}
