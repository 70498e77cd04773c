//! An HTTP client for a server that a tenant has chosen.
//!
//! The client resolves the host once and connects only to the addresses that the address guard allows. It follows no
//! redirect and takes no proxy, certificate or token from the environment. Vault client crates do not limit the size of
//! a response, which is why this module does not use one.

use crate::Options;
use crate::failure::Failure;
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{LookupIpStrategy, ResolverConfig};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::header::{CONTENT_TYPE, HeaderValue};
use reqwest::{Method, StatusCode};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::Value;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use transport::{http_client, roots, tls};
use url::{Host, Url};

const MAX_PATH_BYTES: usize = 1024;
/// Maximum number of addresses that are used from one DNS response.
const MAX_ADDRESSES: usize = 16;

/// The connection to one server, with the remaining budget of one refresh.
pub(super) struct Connection {
    client: reqwest::Client,
    server: Url,
    remaining_requests: usize,
    remaining_bytes: usize,
}

/// A request to the Vault API.
#[derive(Default)]
pub(super) struct Request<'a> {
    /// The path below `/v1/`, without percent-encoding.
    pub(super) path: &'a str,
    pub(super) query: Option<String>,
    /// If set, the request is a POST.
    pub(super) body: Option<&'a Value>,
    pub(super) token: &'a str,
    pub(super) namespace: &'a str,
}

pub(super) struct Response {
    pub(super) status: StatusCode,
    /// `null` if the body is not JSON.
    pub(super) body: Value,
}

/// A resolver that returns the addresses that were checked, which prevents DNS rebinding.
struct CheckedAddresses(Vec<SocketAddr>);

impl Resolve for CheckedAddresses {
    fn resolve(&self, _: Name) -> Resolving {
        let addresses: Addrs = Box::new(self.0.clone().into_iter());
        Box::pin(std::future::ready(Ok(addresses)))
    }
}

pub(super) fn parse_server(server: &str) -> Result<Url, Failure> {
    let is_plain = |url: &Url| {
        matches!(url.scheme(), "http" | "https")
            && url.username().is_empty()
            && url.password().is_none()
            && url.query().is_none()
            && url.fragment().is_none()
    };
    // The message omits the URL, which may contain a password.
    Url::parse(server).ok().filter(is_plain).ok_or_else(|| {
        Failure::invalid(r#"server must be "cluster", or an http or https URL without credentials or a query"#)
    })
}

/// Looks up a host without a blocking thread, so that a tenant's slow name server cannot delay other tenants.
async fn lookup(host: &str) -> Option<Vec<IpAddr>> {
    // Without a system configuration, only the hosts file is used.
    let mut builder = TokioResolver::builder_tokio().unwrap_or_else(|_| {
        TokioResolver::builder_with_config(ResolverConfig::default(), TokioRuntimeProvider::default())
    });
    builder.options_mut().ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
    Some(builder.build().ok()?.lookup_ip(host).await.ok()?.iter().take(MAX_ADDRESSES).collect())
}

async fn allowed_addresses(server: &Url, options: &Options) -> Result<Vec<SocketAddr>, Failure> {
    let host = server.host_str().unwrap_or_default();
    let ips = match server.host() {
        Some(Host::Ipv4(ip)) => vec![ip.into()],
        Some(Host::Ipv6(ip)) => vec![ip.into()],
        _ => {
            let ips = tokio::time::timeout(options.request_timeout, lookup(host)).await.ok().flatten();
            ips.ok_or_else(|| Failure::provider(format!("cannot resolve the host name {host}")))?
        }
    };
    let port = server.port_or_known_default().unwrap_or_default();
    let allowed_ips = ips.into_iter().filter(|ip| address_guard::is_allowed(*ip, &options.allowed_networks));
    let allowed: Vec<_> = allowed_ips.map(|ip| SocketAddr::new(ip, port)).collect();
    if allowed.is_empty() {
        return Err(Failure::provider(format!(
            "{host} is not a public address; the operator can allow its network (CLI: `serve \
             --secret-store-allow-network`)"
        )));
    }
    Ok(allowed)
}

fn tls_config(ca_bundle: Option<&[u8]>) -> Result<rustls::ClientConfig, Failure> {
    let roots = match ca_bundle {
        Some(bundle) => roots::from_certificates(CertificateDer::pem_slice_iter(bundle).map_while(Result::ok)),
        None => roots::bundled(),
    };
    if roots.is_empty() {
        return Err(Failure::transient("the CA bundle contains no PEM certificate"));
    }
    Ok(tls::client(roots))
}

impl Connection {
    /// Checks the server's addresses. With no `ca_bundle`, the public CAs are trusted.
    pub(super) async fn open(server: Url, ca_bundle: Option<&[u8]>, options: &Options) -> Result<Self, Failure> {
        let addresses = allowed_addresses(&server, options).await?;
        let client = http_client::builder(tls_config(ca_bundle)?)
            .user_agent(http_client::USER_AGENT)
            .dns_resolver(Arc::new(CheckedAddresses(addresses)))
            .http1_only()
            .timeout(options.request_timeout)
            .build()
            .map_err(|error| Failure::transient(runtime::error_chain(&error)))?;
        Ok(Self {
            client,
            server,
            remaining_requests: options.max_requests,
            remaining_bytes: options.max_response_bytes,
        })
    }

    fn url(&self, request: &Request<'_>) -> Result<Url, Failure> {
        let path = request.path;
        // The URL parser drops tabs and newlines, which could turn a segment into `..`.
        let is_valid = |segment: &str| !matches!(segment, "" | "." | "..") && !segment.contains(char::is_control);
        if path.len() > MAX_PATH_BYTES || !path.split('/').all(is_valid) {
            return Err(Failure::invalid(format!("{:?} is not a valid path in a vault", format!("{path:.200}"))));
        }
        let mut url = self.server.clone();
        url.path_segments_mut().expect("an HTTP URL has a path").pop_if_empty().push("v1").extend(path.split('/'));
        url.set_query(request.query.as_deref());
        Ok(url)
    }

    /// Sends a request. An error status is not an error here.
    pub(super) async fn send(&mut self, request: Request<'_>) -> Result<Response, Failure> {
        let over_limit = |subject: &str| {
            Failure::transient(format!("the refresh exceeds the limit on {subject}; read fewer or smaller secrets"))
        };
        self.remaining_requests = self.remaining_requests.checked_sub(1).ok_or_else(|| over_limit("requests"))?;
        let method = if request.body.is_some() { Method::POST } else { Method::GET };
        let mut builder = self.client.request(method, self.url(&request)?).header("x-vault-request", "true");
        for (name, value) in [("x-vault-token", request.token), ("x-vault-namespace", request.namespace)] {
            if !value.is_empty() {
                let mut value = HeaderValue::from_str(value).map_err(|_| {
                    Failure::transient(format!("the value for the {name} header has invalid characters"))
                })?;
                value.set_sensitive(true);
                builder = builder.header(name, value);
            }
        }
        if let Some(body) = request.body {
            builder = builder.header(CONTENT_TYPE, "application/json").body(body.to_string());
        }
        let origin = self.server.origin().ascii_serialization();
        let unreachable = |error: reqwest::Error| {
            let cause =
                if error.is_timeout() { "timed out".to_owned() } else { runtime::error_chain(&error.without_url()) };
            Failure::provider(format!("cannot reach {origin}: {cause}"))
        };
        let mut response = builder.send().await.map_err(unreachable)?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(unreachable)? {
            self.remaining_bytes =
                self.remaining_bytes.checked_sub(chunk.len()).ok_or_else(|| over_limit("the size of responses"))?;
            body.extend_from_slice(&chunk);
        }
        Ok(Response { status: response.status(), body: serde_json::from_slice(&body).unwrap_or_default() })
    }
}

#[cfg(test)]
mod tests;
