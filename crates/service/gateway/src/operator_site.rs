//! Gives the operator's console a new origin in each process, if the gateway has no HTTPS.
//!
//! Any user of the host can serve the gateway's origin while the server is down, and leave a service worker or a script in
//! the operator's browser. The operator's link and session therefore use a random name below `localhost`, which did not
//! exist before this process started. The name is no secret.

use crate::Options;
use crate::service::Gateway;
use crate::site::{self, Site};
use atproto::Url;
use axum::response::{IntoResponse, Redirect, Response};
use data_encoding::HEXLOWER;
use gateway_protocol::tokens::OPERATOR_HOST_PREFIX;
use http::HeaderMap;
use http::request::Parts;

const NAME_BYTES: usize = 8;

/// Returns `None` if the operator uses the public URL. Replicas keep their shared port open.
pub(crate) fn generate(options: &Options) -> Option<Site> {
    if !options.serves_localhost_names || options.owners.is_some() {
        return None;
    }
    let name = HEXLOWER.encode(&atproto::sha256(atproto::random_token())[..NAME_BYTES]);
    let mut url = options.public_url.clone();
    url.set_host(Some(&format!("{OPERATOR_HOST_PREFIX}{name}.localhost"))).expect("the name is a valid host");
    Some(Site::new(url))
}

impl Gateway {
    /// The site at which the operator signs in.
    pub(crate) fn operator_site(&self) -> &Site {
        self.own_operator_site.as_ref().unwrap_or(&self.site)
    }

    /// The site that a request names, or else the public one.
    pub(crate) fn site_of(&self, headers: &HeaderMap) -> &Site {
        let operator_site = self.operator_site();
        if operator_site.is_canonical_host(headers) { operator_site } else { &self.site }
    }

    /// The site for a user who may not have signed in yet. Other accounts need the public one, to which OAuth returns.
    pub(crate) fn default_site(&self) -> &Site {
        if self.admits_other_accounts() { &self.site } else { self.operator_site() }
    }

    /// Sends a browser that opens the public URL to the operator's site, if only the operator can sign in.
    pub(crate) fn redirect_to_default_site(&self, parts: &Parts) -> Option<Response> {
        let site = self.default_site();
        if !is_navigation(parts) || site.origin == self.site.origin || site.is_canonical_host(&parts.headers) {
            return None;
        }
        Some(redirect(site, parts))
    }

    /// Whether a request names the operator's site of an earlier process.
    pub(crate) fn is_earlier_operator_host(&self, headers: &HeaderMap) -> bool {
        let Some(current) = &self.own_operator_site else { return false };
        let Ok(url) = Url::parse(&format!("http://{}", site::host(headers))) else { return false };
        let is_console = |name: &str| name.starts_with(OPERATOR_HOST_PREFIX) && name.ends_with(".localhost");
        url.domain().is_some_and(is_console)
            && url.port() == self.options.public_url.port()
            && !current.is_canonical_host(headers)
    }

    /// Sends a browser that opens an earlier process's site to the public URL, which redirects it further. No response
    /// to the earlier origin contains the current name.
    pub(crate) fn redirect_from_earlier_site(&self, parts: &Parts) -> Option<Response> {
        (is_navigation(parts) && self.is_earlier_operator_host(&parts.headers)).then(|| redirect(&self.site, parts))
    }
}

fn is_navigation(parts: &Parts) -> bool {
    parts.headers.get("sec-fetch-mode").is_some_and(|mode| mode == "navigate")
}

/// Redirects to the same path and query at `site`.
pub(crate) fn redirect(site: &Site, parts: &Parts) -> Response {
    let mut url = site.url(parts.uri.path());
    url.set_query(parts.uri.query());
    Redirect::temporary(url.as_str()).into_response()
}
