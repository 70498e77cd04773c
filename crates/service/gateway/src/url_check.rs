//! Requests an app's URL for the console, because a browser cannot read the response of another origin.
//!
//! The request always goes to this server's own Ingress proxy, which charges it to the account as it does a visitor's.
//! The host name is never resolved, so a tenant cannot direct the request to another server.

use atproto::Url;
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, RootCertStore};
use serde::Serialize;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use transport::{http_client, roots, tls};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const UNKNOWN_ISSUER: &str = "the server does not know the certificate's issuer, so browsers may refuse it";
const REVERSE_PROXY: &str = "the request has bypassed the reverse proxy, so its certificate is not checked";

static ROOTS: LazyLock<RootCertStore> = LazyLock::new(roots::public);

/// A listener of this server's Ingress proxy.
#[derive(Clone, Copy, Debug)]
pub struct IngressListener {
    /// The address at which this process reaches it.
    pub address: SocketAddr,
    /// Whether a reverse proxy terminates TLS in front of it. The listener must then trust the headers of this host.
    pub is_behind_proxy: bool,
}

/// The result of a request for an app's URL.
#[derive(Debug, Serialize)]
pub(crate) struct UrlCheck {
    answers: bool,
    /// The cause of a failure, or the part of a success that is not verified.
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<String>,
}

impl IngressListener {
    /// Describes the listener that is bound to `address`.
    pub fn new(mut address: SocketAddr) -> Self {
        if address.ip() == Ipv4Addr::UNSPECIFIED {
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        } else if address.ip() == Ipv6Addr::UNSPECIFIED {
            address.set_ip(Ipv6Addr::LOCALHOST.into());
        }
        Self { address, is_behind_proxy: false }
    }

    /// `secret` lets the request into a private cluster.
    pub(crate) async fn check(self, app_url: &str, health_path: Option<&str>, secret: Option<&str>) -> UrlCheck {
        match self.request(app_url, health_path, secret).await {
            Ok(warning) => UrlCheck { answers: true, message: warning.map(str::to_owned) },
            Err(cause) => UrlCheck { answers: false, message: Some(cause) },
        }
    }

    /// Returns a warning if the app answers, but its certificate is not verified.
    async fn request(
        self,
        app_url: &str,
        health_path: Option<&str>,
        secret: Option<&str>,
    ) -> Result<Option<&'static str>, String> {
        let invalid = || format!("{app_url} is not a valid URL");
        let url = deploy::probe_url(app_url, health_path).map_err(|_| invalid())?;
        // A client connects to an IP address without a lookup, and so would bypass the listener.
        let host = url.domain().ok_or_else(invalid)?;
        let has_unknown_issuer = Arc::new(AtomicBool::new(false));
        let client = http_client::builder(tls_config(has_unknown_issuer.clone()))
            .user_agent(http_client::USER_AGENT)
            .timeout(REQUEST_TIMEOUT)
            .resolve(host, self.address)
            .build()
            .map_err(|error| error.to_string())?;
        let mut request = client.get(self.local_url(&url).ok_or_else(invalid)?).header("host", url.authority());
        if self.is_behind_proxy {
            request = request.header("x-forwarded-proto", url.scheme());
        }
        // Without this header, the listener could take the request for a trusted proxy's own.
        request = request.header("x-forwarded-for", self.address.ip().to_string());
        if let Some(secret) = secret {
            request = request.header(api::access::SECRET_HEADER, secret);
        }
        deploy::probe(&url, request).await?;
        if self.is_behind_proxy {
            return Ok(Some(REVERSE_PROXY));
        }
        Ok(has_unknown_issuer.load(Ordering::Relaxed).then_some(UNKNOWN_ISSUER))
    }

    /// Returns `url` with the listener's scheme and port.
    fn local_url(self, url: &Url) -> Option<Url> {
        let mut local = url.clone();
        if self.is_behind_proxy {
            local.set_scheme("http").ok()?;
        }
        local.set_port(Some(self.address.port())).ok()?;
        Some(local)
    }
}

/// Requires a current certificate for the host name. Visitors may trust a private CA that this host lacks, so an unknown
/// issuer only sets `has_unknown_issuer`.
fn tls_config(has_unknown_issuer: Arc<AtomicBool>) -> ClientConfig {
    let algorithms = tls::provider().signature_verification_algorithms.all;
    let builder = tls::client_builder_with_check(move |certificate, intermediates, name, now| {
        let certificate = ParsedCertificate::try_from(certificate)?;
        match verify_server_cert_signed_by_trust_anchor(&certificate, &ROOTS, intermediates, now, algorithms) {
            Err(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                has_unknown_issuer.store(true, Ordering::Relaxed);
            }
            result => result?,
        }
        verify_server_name(&certificate, name)
    });
    builder.with_no_client_auth()
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::Router;
    use axum::routing::get;
    use http::{HeaderMap, StatusCode};

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
    async fn the_request_reaches_only_the_listener_and_has_the_public_host() {
        let socket = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let mut listener = IngressListener::new(socket.local_addr().unwrap());
        listener.is_behind_proxy = true;
        let health = |headers: HeaderMap| async move {
            let is_expected = headers["host"] == "shop.localhost:8443" && headers["x-forwarded-proto"] == "https";
            if is_expected { StatusCode::OK } else { StatusCode::INTERNAL_SERVER_ERROR }
        };
        let router = Router::new().route("/health", get(health)).fallback(StatusCode::SERVICE_UNAVAILABLE);
        let mut server = tokio::task::JoinSet::new();
        server.spawn(axum::serve(socket, router).into_future());

        let url = "https://shop.localhost:8443";
        assert_eq!(listener.request(url, Some("/health"), None).await, Ok(Some(REVERSE_PROXY)));
        assert_eq!(
            listener.request(url, None, None).await,
            Err(format!("{url}/ responds with 503 Service Unavailable"))
        );
        let error = listener.request("https://127.0.0.1:8443", Some("/health"), None).await.unwrap_err();
        assert!(error.ends_with("is not a valid URL"), "{error}");
    }
}
