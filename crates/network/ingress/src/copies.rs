//! Serves the host names of a copy's source below the copy's own subdomain.
//!
//! A fork, an import or a restored cluster has objects that name its source's hosts. They are not edited, because Helm
//! or a GitOps controller would change them back. Instead, each host has a *relative name*, in which `@` stands for the
//! subdomain of the cluster that holds the object, as in a DNS zone file:
//!
//! | Host | Relative name |
//! | --- | --- |
//! | `dev-1a2b3c4d.apps.example.net` | `@` |
//! | `blog.dev-1a2b3c4d.apps.example.net` | `blog.@` |
//! | `shop.example.com` | `shop.example.com.@` |

use crate::Clusters;
use crate::hosts::wildcard_for;
use api::account::is_logical_cluster_name;
use std::sync::Arc;

const SUBDOMAIN: &str = "@";

/// Returns the relative name of a host name or wildcard. A subdomain is recognized by the form of its first label, so
/// that it is found also in a copy from another server.
pub(crate) fn relative_name(host: &str) -> String {
    let labels: Vec<&str> = host.split('.').collect();
    let kept_count = labels.iter().rposition(|label| is_logical_cluster_name(label)).unwrap_or(labels.len());
    [&labels[..kept_count], &[SUBDOMAIN]].concat().join(".")
}

/// Whether the host in an object is one of the [patterns](Copies::patterns) of a request.
pub(crate) fn matches(host: &str, pattern: &str) -> bool {
    if pattern.ends_with(SUBDOMAIN) { !host.is_empty() && relative_name(host) == pattern } else { host == pattern }
}

/// Translates between relative names and host names.
#[derive(Clone)]
pub(crate) struct Copies {
    domain: Arc<str>,
    clusters: Arc<dyn Clusters>,
}

impl Copies {
    pub(crate) fn new(domain: &str, clusters: Arc<dyn Clusters>) -> Self {
        Self { domain: domain.into(), clusters }
    }

    /// Returns the name at which a copy serves the host in one of its objects, or `None` if the cluster is not a copy.
    pub(crate) fn alias(&self, cluster: &str, host: &str) -> Option<String> {
        let subdomain = self.subdomain_of_copy(cluster).filter(|_| !host.is_empty())?;
        Some(relative_name(host).replace(SUBDOMAIN, &subdomain))
    }

    /// Returns the relative name that a requested host name stands for, or `None` if the cluster is not a copy.
    pub(crate) fn relative_pattern(&self, cluster: &str, host: &str) -> Option<String> {
        let labels = host.strip_suffix(&self.subdomain_of_copy(cluster)?)?;
        (labels.is_empty() || labels.ends_with('.')).then(|| format!("{labels}{SUBDOMAIN}"))
    }

    /// Returns the patterns that a requested host name matches, most specific first: the name and its wildcard, each
    /// followed by its relative name if the cluster is a copy.
    pub(crate) fn patterns(&self, cluster: &str, host: &str) -> Vec<String> {
        let with_relative = |pattern: String| {
            let relative = self.relative_pattern(cluster, &pattern);
            std::iter::once(pattern).chain(relative)
        };
        [host.to_owned(), wildcard_for(host)].into_iter().flat_map(with_relative).collect()
    }

    fn subdomain_of_copy(&self, cluster: &str) -> Option<String> {
        self.clusters.get(cluster)?.is_copy().then(|| format!("{cluster}.{}", self.domain))
    }
}
