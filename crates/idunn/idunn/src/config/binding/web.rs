//! The host names, automatic certificates and redirects of a binding's `[route]`, and the rules for TLS and for the
//! routes of static sites.

use super::{Binding, Route, RouteDriver, WorkloadDriver, parse_default};
use crate::config::document::Findings;
use crate::config::document::text::{AbsolutePath, HostName, HttpsUrl};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The port on which certificate authorities request the response to a challenge.
const HTTP_PORT: u16 = 80;

/// The most host names of one route.
const MAX_HOST_NAMES: usize = 32;

/// A host name of a route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PublicName {
    /// In lower case and without a trailing dot.
    pub(crate) name: String,
    /// Whether requests are redirected to `public_url` instead of being served.
    pub(crate) is_redirected: bool,
}

/// A certificate authority that implements ACME.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Acme {
    /// The URL of the authority's directory. Defaults to Let's Encrypt.
    #[serde(default = "lets_encrypt")]
    pub(crate) directory: HttpsUrl,
    /// A PEM file with the roots that certify the directory's server, instead of the public ones.
    pub(crate) ca_file: Option<AbsolutePath>,
}

fn lets_encrypt() -> HttpsUrl {
    parse_default(acme::LETS_ENCRYPT)
}

impl Binding {
    /// Whether the target is a static site.
    pub(crate) fn is_site(&self) -> bool {
        self.workload.driver == WorkloadDriver::StaticRelease
    }

    /// Returns `route.acme`.
    pub(crate) fn acme(&self) -> Option<&Acme> {
        self.route.as_ref()?.acme.as_ref()
    }

    /// Returns the port of the redirect from HTTP, if there is one.
    pub(crate) fn redirect_port(&self) -> Option<u16> {
        let route = self.route.as_ref()?;
        route.redirect_port.or(route.acme.as_ref().map(|_| HTTP_PORT))
    }

    /// Returns the host name of `public_url`, followed by the route's other names.
    pub(crate) fn public_names(&self) -> Vec<PublicName> {
        let Some(route) = &self.route else { return Vec::new() };
        let Some(url) = &route.public_url else { return Vec::new() };
        let served =
            [url.parts().1].into_iter().chain(route.aliases.iter().map(HostName::as_str)).map(|name| (name, false));
        let redirected = route.redirect_from.iter().map(|name| (name.as_str(), true));
        let normalize = |(name, is_redirected): (&str, bool)| PublicName {
            name: name.trim_end_matches('.').to_ascii_lowercase(),
            is_redirected,
        };
        served.chain(redirected).map(normalize).collect()
    }

    /// Returns `route.maintenance_page`.
    pub(crate) fn maintenance_page(&self) -> Option<&AbsolutePath> {
        self.route.as_ref()?.maintenance_page.as_ref()
    }

    /// Whether one of this route's further names is also a name of `other`.
    pub(super) fn alias_conflicts(&self, other: &Self) -> bool {
        self.public_names().iter().skip(1).any(|own| other.public_names().iter().any(|theirs| theirs.name == own.name))
    }

    fn check_public_names(&self, route: &Route, findings: &mut Findings) {
        let has_public_url = route.public_url.is_some();
        for (is_set, field) in [
            (!route.aliases.is_empty(), "aliases"),
            (!route.redirect_from.is_empty(), "redirect_from"),
            (route.maintenance_page.is_some(), "maintenance_page"),
        ] {
            findings.add_if(is_set && !has_public_url, &["route", field], "requires `public_url`");
        }
        let is_unused = route.maintenance_page.is_some() && self.is_site();
        findings.add_if(is_unused, &["route", "maintenance_page"], "applies only to services, not to static releases");
        let names = self.public_names();
        findings.add_if(names.len() > MAX_HOST_NAMES, &["route"], "has more than 32 host names");
        let distinct: std::collections::BTreeSet<&str> = names.iter().map(|public| public.name.as_str()).collect();
        let message = "names a host twice in `public_url`, `aliases` and `redirect_from`";
        findings.add_if(distinct.len() < names.len(), &["route"], message);
        let has_address = names.iter().skip(1).any(|public| public.name.parse::<std::net::IpAddr>().is_ok());
        findings.add_if(
            has_address && route.acme.is_some(),
            &["route"],
            "must have host names, not addresses, for `acme`",
        );
    }

    pub(super) fn check_web(&self, findings: &mut Findings) {
        let Some(route) = &self.route else { return };
        self.check_public_names(route, findings);
        let mut reject_if = |invalid, field, message| findings.add_if(invalid, &["route", field], message);
        let public_url = route.public_url.as_ref().map(|url| url.parts());
        let has_tls = public_url.is_some_and(|(has_tls, ..)| has_tls);
        let (has_acme, redirect_port) = (self.acme().is_some(), self.redirect_port());
        let needs_https = "requires a `public_url` that begins with `https://`";
        for (file, field) in
            [(&route.tls_certificate_file, "tls_certificate_file"), (&route.tls_key_file, "tls_key_file")]
        {
            let message = "must be set for an `https://` `public_url`, unless `route.acme = {}` obtains a certificate";
            reject_if(has_tls && !has_acme && file.is_none(), field, message);
            reject_if(!has_tls && file.is_some(), field, needs_https);
            reject_if(has_acme && file.is_some(), field, "cannot be combined with `acme`");
        }
        reject_if(has_acme && !has_tls, "acme", needs_https);
        reject_if(redirect_port.is_some() && !has_acme && !has_tls, "redirect_port", needs_https);
        let is_address = public_url.is_some_and(|(_, host, _)| host.parse::<std::net::IpAddr>().is_ok());
        reject_if(has_acme && is_address, "public_url", "must have a host name, not an address, for `acme`");
        let is_taken = |port| route.uses_port(port) || public_url.is_some_and(|(.., public_port)| public_port == port);
        let message = "must differ from the stable, private and public ports";
        reject_if(has_tls && redirect_port.is_some_and(is_taken), "redirect_port", message);
        if self.is_site() {
            reject_if(route.driver != RouteDriver::NginxHttp, "driver", "must be `nginx-http` for a static site");
            for (is_set, field) in [
                (route.private_port_start != 0, "private_port_start"),
                (route.private_port_end != 0, "private_port_end"),
                (route.firewall_set.is_some(), "firewall_set"),
            ] {
                reject_if(is_set, field, "applies only to services, not to static releases");
            }
        }
    }

    /// Whether this binding's redirect cannot be served beside the route of `other`.
    pub(super) fn redirect_conflicts(&self, other: &Binding) -> bool {
        let (Some(route), Some(other), Some(port)) = (&self.route, &other.route, self.redirect_port()) else {
            return false;
        };
        let host = route.public_url.as_ref().map_or("", |url| url.parts().1);
        other.uses_port(port)
            || other.public_url.as_ref().map(|url| url.parts()).is_some_and(|(has_tls, other_host, other_port)| {
                port == other_port && (has_tls || host.eq_ignore_ascii_case(other_host))
            })
    }
}
