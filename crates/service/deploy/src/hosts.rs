//! The host names at which a deployment is served.

use crate::{elements, short_names};
use api::Cluster;
use api::ingress::challenge_name;
use api::short_names::REQUEST_ANNOTATION;
use serde_json::Value;
use std::collections::BTreeSet;

/// Marks the Ingress of the service in front of a project, which has the cluster's subdomain itself. A wildcard certificate
/// for the server's domain covers no name below that.
pub(crate) const FRONT_ANNOTATION: &str = "socialweb.computer/front";

/// The address of a deployment: its short name, or a name in its cluster's subdomain.
pub(crate) struct Address {
    pub(crate) host: String,
    pub(crate) url: String,
}

impl Address {
    /// A deployment with the name of its cluster gets the subdomain itself, and any other one a name below it. Returns
    /// `None` until the cluster has a URL.
    pub(crate) fn of(cluster: &Cluster, name: &str) -> Option<Self> {
        let has_cluster_name = cluster.metadata.name.as_deref() == Some(name);
        Self::derive(cluster, |subdomain| {
            Some(if has_cluster_name { subdomain.to_owned() } else { format!("{name}.{subdomain}") })
        })
    }

    /// Like [`Self::of`], for an app that may be in front of a project.
    pub(crate) fn in_subdomain(cluster: &Cluster, name: &str, ingress: &Value) -> Option<Self> {
        let is_front = ingress["metadata"]["annotations"][FRONT_ANNOTATION] == "true";
        Self::of(cluster, if is_front { crate::name_of(cluster) } else { name })
    }

    /// The address of a short name, whether or not the cluster has it.
    pub(crate) fn of_label(cluster: &Cluster, label: &str) -> Option<Self> {
        Self::derive(cluster, |subdomain| Some(format!("{label}.{}", subdomain.split_once('.')?.1)))
    }

    /// The address of the short name that an Ingress asks for.
    pub(crate) fn requested(cluster: &Cluster, ingress: &Value) -> Option<Self> {
        Self::of_label(cluster, short_names::requested(cluster, ingress).next()?)
    }

    /// The address at which an app is served. It has none while its short name is not its cluster's, or has no rule.
    pub(crate) fn of_app(cluster: &Cluster, name: &str, ingress: &Value) -> Option<Self> {
        if let Some(address) = Self::requested(cluster, ingress) {
            let is_held = cluster.short_hosts().any(|host| host == address.host);
            return (is_held && address.has_rule(ingress)).then_some(address);
        }
        let own = Self::in_subdomain(cluster, name, ingress)?;
        if !cluster.is_copy() || own.has_rule(ingress) {
            return Some(own);
        }
        // A copy serves the names in its source's subdomain at the same place in its own.
        match hosts_of(ingress).find_map(prefix_in_subdomain) {
            Some(prefix) => Self::derive(cluster, |subdomain| Some(format!("{prefix}{subdomain}"))),
            None => Self::inherited(cluster, ingress).or(Some(own)),
        }
    }

    /// The address at which a copy serves the short name of its source.
    fn inherited(cluster: &Cluster, ingress: &Value) -> Option<Self> {
        let label = ingress["metadata"]["annotations"][REQUEST_ANNOTATION].as_str()?.split(',').next()?;
        let host = hosts_of(ingress).find(|host| host.split('.').next() == Some(label))?;
        Self::derive(cluster, |subdomain| Some(format!("{host}.{subdomain}")))
    }

    pub(crate) fn has_rule(&self, ingress: &Value) -> bool {
        hosts_of(ingress).any(|host| host == self.host)
    }

    fn derive(cluster: &Cluster, authority_for: impl FnOnce(&str) -> Option<String>) -> Option<Self> {
        let (scheme, subdomain) = cluster.status.ingress_url.as_ref()?.trim_end_matches('/').split_once("://")?;
        let authority = authority_for(subdomain)?;
        Some(Self { host: authority.split(':').next()?.to_owned(), url: format!("{scheme}://{authority}") })
    }
}

/// Returns the labels that precede a cluster's subdomain in `host`, each with its dot.
fn prefix_in_subdomain(host: &str) -> Option<String> {
    let position = host.split('.').position(api::account::is_logical_cluster_name)?;
    Some(host.split_inclusive('.').take(position).collect())
}

/// Returns the hosts of an Ingress's rules.
pub(crate) fn hosts_of(ingress: &Value) -> impl Iterator<Item = &str> {
    elements(&ingress["spec"]["rules"]).iter().filter_map(|rule| rule["host"].as_str())
}

/// Returns the distinct names at which a cluster serves the rules of an Ingress.
pub(crate) fn served_hosts(cluster: &Cluster, ingress: &Value) -> Vec<String> {
    let mut seen = BTreeSet::new();
    hosts_of(ingress).map(|host| served_host(cluster, host)).filter(|host| seen.insert(host.clone())).collect()
}

/// Returns the name for the host of a rule. A copy serves a host that it does not own in its own subdomain.
pub(crate) fn served_host(cluster: &Cluster, host: &str) -> String {
    let Some(Address { host: subdomain, .. }) = Address::of(cluster, crate::name_of(cluster)) else {
        return host.to_owned();
    };
    if !cluster.is_copy() || owns(cluster, &subdomain, host) {
        return host.to_owned();
    }
    let prefix = prefix_in_subdomain(host).unwrap_or_else(|| format!("{host}."));
    format!("{prefix}{subdomain}")
}

fn owns(cluster: &Cluster, subdomain: &str, host: &str) -> bool {
    let wildcard = host.split_once('.').map(|(_, parent)| format!("*.{parent}"));
    let matches = |owned: &str| owned == host || Some(owned) == wildcard.as_deref();
    let is_in_subdomain = host == subdomain || host.ends_with(&format!(".{subdomain}"));
    is_in_subdomain || cluster.own_hosts().any(matches)
}

/// Explains how to get `host` served. Returns `None` if the cluster owns it.
pub(crate) fn explain_unserved(cluster: &Cluster, host: &str) -> Option<String> {
    let subdomain = Address::of(cluster, cluster.metadata.name.as_deref()?)?.host;
    if owns(cluster, &subdomain, host) {
        return None;
    }
    let logical_cluster = cluster.status.logical_cluster.as_deref().unwrap_or_default();
    match cluster.challenge_value().filter(|_| cluster.pending_hosts().any(|pending| pending == host)) {
        Some(value) => Some(format!(
            "{host} is not served yet: create a CNAME record to {subdomain}, and the TXT record {} with the value \
             {value}",
            challenge_name(host)
        )),
        // A copy serves the hosts of its source below its own subdomain.
        None if cluster.is_copy() => None,
        None => Some(format!(
            "{host} is not served yet: point it at the server, and ask the operator to grant it to the cluster \
             {logical_cluster} (CLI: `admin ingress grant {host} --cluster {logical_cluster}`)"
        )),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use api::ingress::{HOSTS_ANNOTATION, PENDING_HOSTS_ANNOTATION};

    pub(crate) fn cluster() -> Cluster {
        let mut cluster = crate::new_cluster("shop");
        cluster.metadata.uid = Some("uid".into());
        cluster.status.logical_cluster = Some("shop-1".into());
        cluster.status.ingress_url = Some("https://shop-1.apps.test:8443".into());
        cluster
    }

    #[test]
    fn only_the_deployment_with_the_name_of_the_cluster_gets_its_subdomain() {
        assert_eq!(Address::of(&cluster(), "shop").unwrap().url, "https://shop-1.apps.test:8443");
        assert_eq!(Address::of(&cluster(), "api").unwrap().host, "api.shop-1.apps.test");
        assert!(Address::of(&Cluster::default(), "shop").is_none());
    }

    #[test]
    fn an_app_in_a_copy_has_the_place_that_it_had_in_the_subdomain_of_its_source() {
        let mut copy = cluster();
        copy.metadata.annotations = Some([(api::ingress::COPY_ANNOTATION.into(), "true".into())].into());
        for (app, source_host, expected) in [
            ("site", "site-1a2b3c4d.apps.test", "shop-1.apps.test"),
            ("api", "api.site-1a2b3c4d.apps.test", "api.shop-1.apps.test"),
            ("shop", "shop.site-1a2b3c4d.apps.test", "shop.shop-1.apps.test"),
            ("site", "site.shop-1.apps.test", "site.shop-1.apps.test"),
        ] {
            let ingress = serde_json::json!({"spec": {"rules": [{"host": source_host}]}});
            assert_eq!(Address::of_app(&copy, app, &ingress).unwrap().host, expected, "{source_host}");
        }
    }

    #[test]
    fn a_copy_lists_the_names_that_it_serves() {
        let hosts = ["site-1a2b3c4d.apps.test", "shop-1.apps.test", "source.test", "granted.test"];
        let rules = hosts.map(|host| serde_json::json!({"host": host}));
        let ingress = serde_json::json!({"spec": {"rules": rules}});
        let mut cluster = cluster();
        assert_eq!(served_hosts(&cluster, &ingress), hosts);
        let annotations = [(api::ingress::COPY_ANNOTATION, "true"), (HOSTS_ANNOTATION, "granted.test")];
        cluster.metadata.annotations = Some(annotations.map(|(key, value)| (key.into(), value.into())).into());
        let expected = ["shop-1.apps.test", "source.test.shop-1.apps.test", "granted.test"];
        assert_eq!(served_hosts(&cluster, &ingress), expected);
    }

    #[test]
    fn a_host_that_the_cluster_does_not_own_is_explained() {
        let mut cluster = cluster();
        let annotations = [(HOSTS_ANNOTATION, "*.granted.test"), (PENDING_HOSTS_ANNOTATION, "pending.test")];
        cluster.metadata.annotations = Some(annotations.map(|(key, value)| (key.into(), value.into())).into());
        for owned in ["shop-1.apps.test", "api.shop-1.apps.test", "a.granted.test"] {
            assert_eq!(explain_unserved(&cluster, owned), None, "{owned}");
        }
        let pending = explain_unserved(&cluster, "pending.test").unwrap();
        assert!(pending.ends_with("_socialweb-challenge.pending.test with the value shop-1:uid"), "{pending}");
        assert!(explain_unserved(&cluster, "other.test").unwrap().contains("grant other.test --cluster shop-1"));
    }
}
