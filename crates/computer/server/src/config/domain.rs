//! The host names that a server derives from its domain. The DNS records of `NAME` and `*.NAME` cover all of them.

use anyhow::{Result, ensure};

/// The top-level domains that are reserved for private use. No browser's block list or public CA knows their names.
const PRIVATE_SUFFIXES: [&str; 3] = [".internal", ".localhost", ".test"];

/// The domain of a public server.
#[derive(Clone, Debug)]
pub struct Domain {
    /// The host name of the web console, and the parent of the other names.
    pub name: String,
    /// A separate domain for the tenants' pages.
    pub pages: Option<String>,
}

impl Domain {
    /// Rejects a pages domain that would not separate the tenants' pages from the server's own names.
    pub(crate) fn validate(&self) -> Result<()> {
        let Some(pages) = &self.pages else { return Ok(()) };
        ensure!(
            !overlaps(pages, &self.name),
            "--pages-domain {pages} overlaps --domain {}; pass a separate domain, or leave the flag out",
            self.name
        );
        Ok(())
    }

    /// Whether tenants' pages below `parent` share the console's domain, and that domain is public.
    pub(crate) fn is_shared_with(&self, parent: &str) -> bool {
        let is_private = PRIVATE_SUFFIXES.iter().any(|suffix| self.name.ends_with(suffix));
        !is_private && overlaps(parent, &self.name)
    }

    /// The host name of the Kubernetes API.
    pub fn api(&self) -> String {
        format!("api.{}", self.name)
    }

    /// The host name of the link relay.
    pub fn link_relay(&self) -> String {
        format!("link.{}", self.name)
    }

    /// The domain in which each cluster gets a subdomain.
    pub fn pages(&self) -> &str {
        self.pages.as_deref().unwrap_or(&self.name)
    }

    /// The host name of the ingress relay, below which each plain VM gets a subdomain.
    pub fn ingress_relay(&self) -> String {
        format!("vms.{}", self.pages())
    }
}

fn overlaps(first: &str, second: &str) -> bool {
    let is_within = |inner: &str, outer: &str| format!(".{inner}").ends_with(&format!(".{outer}"));
    is_within(first, second) || is_within(second, first)
}
