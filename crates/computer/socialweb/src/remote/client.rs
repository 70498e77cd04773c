//! The XRPC client for a gateway. It follows no redirects and uses no proxy, so a token reaches only that gateway.
//!
//! A gateway is the public API of a remote server. XRPC is the AT Protocol's convention for JSON over HTTP, in which
//! each method has a reverse-DNS name (NSID).

use super::{GatewayUrl, Login};
use anyhow::{Context, Result, bail, ensure};
use atproto::http::{Request, Response, append_path};
use atproto::xrpc::{self, Call};
use atproto::{HttpClient, HttpOptions, Secret};
use gateway_protocol::version::{self, GatewayVersion, Version};
use http::{HeaderMap, Method, header};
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

/// Reads the gateway's version from the headers of its response.
pub(crate) fn gateway_version(headers: &HeaderMap) -> GatewayVersion {
    GatewayVersion::from_header(headers.get(version::HEADER).and_then(|value| value.to_str().ok()))
}

/// A client for one gateway.
pub struct Connection {
    gateway: GatewayUrl,
    http: HttpClient,
    token: Option<Secret>,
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
        Ok(Self { gateway: gateway.clone(), http: HttpClient::new(options), token: None })
    }

    pub fn with_token(&self, token: Secret) -> Self {
        Self { gateway: self.gateway.clone(), http: self.http.clone(), token: Some(token) }
    }

    /// Calls a method, and retries while the gateway responds with 429.
    pub async fn call<T: DeserializeOwned>(&self, call: &Call) -> Result<T> {
        Ok(self.call_with_version(call).await?.0)
    }

    async fn call_with_version<T: DeserializeOwned>(&self, call: &Call) -> Result<(T, GatewayVersion)> {
        let response = self.send(call.to_request(self.gateway.as_url())).await?;
        let output = call.parse_output(&response).map_err(|error| self.explain(error, &response))?;
        Ok((output, gateway_version(&response.headers)))
    }

    /// Repeats a request while the gateway responds with 429, and returns the last response.
    async fn send(&self, mut request: Request) -> Result<Response> {
        if let Some(token) = &self.token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {}", token.expose()));
        }
        let attempt = || async {
            match self.http.send(request.clone()).await {
                Ok(response) if response.status == 429 => Err(response),
                result => Ok(result),
            }
        };
        let should_retry = |_: &Response, attempts: Attempts| attempts.failures <= RATE_LIMIT_RETRIES;
        match runtime::retry(BackoffOptions::constant(RETRY_INTERVAL), attempt, should_retry).await {
            Ok(result) => result.map_err(|error| explain_failure(error.into())),
            Err(rate_limited) => Ok(rate_limited),
        }
    }

    fn explain(&self, error: xrpc::Error, response: &Response) -> anyhow::Error {
        let origin = self.gateway.to_string();
        match version::explain(&error, Version::current(), gateway_version(&response.headers), &origin) {
            Some(explanation) => anyhow::Error::from(error).context(explanation),
            None => explain_failure(error),
        }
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

    /// Returns the output of `getSession`, and the version of the replica that serves the account.
    pub(crate) async fn describe(&self) -> Result<(Value, GatewayVersion)> {
        let result = self.connection.call_with_version(&Call::query(&gateway_nsid("getSession"))).await;
        let (fields, gateway) = result.map_err(|error| self.explain(error))?;
        Ok((Value::Object(fields), gateway))
    }

    /// Fails unless the gateway has the `required` version. It must precede a call with a field that an older gateway
    /// would ignore. A new method needs no such check.
    pub(crate) async fn require_version(&self, required: Version, feature: &str) -> Result<()> {
        let (_, gateway) = self.describe().await?;
        ensure!(gateway.is_at_least(required), version::gateway_too_old(gateway, feature, required));
        Ok(())
    }

    /// Like [`Self::require_version`], for the fields `access` and `suspendCronJobs`.
    pub(crate) async fn require_private_clusters(&self) -> Result<()> {
        match self.call::<Value>(&Call::query(&gateway_nsid(version::PRIVATE_CLUSTERS_QUERY))).await {
            Err(error) if error_name(&error) == Some("MethodNotImplemented") => {
                let (_, gateway) = self.describe().await?;
                let feature = "--access private and --suspend-cronjobs";
                bail!(version::gateway_too_old(gateway, feature, version::PRIVATE_CLUSTERS))
            }
            result => result.map(drop),
        }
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
