//! Builders of pooled HTTP clients. The caller adds its timeouts and its address guard.

use reqwest::ClientBuilder;
use rustls::ClientConfig;

/// The `User-Agent` for requests to third parties.
pub const USER_AGENT: &str = concat!("socialweb-computer/", env!("CARGO_PKG_VERSION"));

/// Starts a client that connects only to the host of each request. It follows no redirect and ignores proxy variables,
/// because either could bypass an address guard or pass a token to another host.
pub fn builder(tls: ClientConfig) -> ClientBuilder {
    builder_with_redirects_and_proxy(tls).redirect(reqwest::redirect::Policy::none()).no_proxy()
}

/// Starts a client that follows redirects, and honours `HTTPS_PROXY` and `NO_PROXY`. Use it only for the operator's URLs.
#[expect(clippy::disallowed_methods, reason = "the shared implementation")]
pub fn builder_with_redirects_and_proxy(tls: ClientConfig) -> ClientBuilder {
    reqwest::Client::builder().tls_backend_preconfigured(tls)
}
