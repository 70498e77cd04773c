//! Matches a request against the Ingresses and HTTPRoutes of one cluster.
//!
//! A search is linear in the host's rules, so it leaves the async workers if the account has large Ingresses.

use crate::annotations::{covered_prefix, is_restricted};
use crate::copies::{self, Copies};
use crate::gateway_api::{Attachments, Gateways, HostKind, MatchedRule, Request, RequestedHost};
use crate::hosts::wildcard_for;
use controller_runtime::{Informer, Informers, ObjectKey};
use k8s_openapi::api::networking::v1::{
    HTTPIngressPath, Ingress, IngressBackend, IngressClass, IngressRule, IngressTLS,
};
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

pub(crate) const CLASS_NAME: &str = "socialweb";
pub(crate) const CONTROLLER_NAME: &str = "socialweb.computer/ingress";
pub(crate) const LEGACY_CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";
/// Indexes Ingresses by the hosts of their rules and TLS entries, and by the relative names of those.
const HOST_INDEX: &str = "ingress.host";
/// The index value of a rule without a host, and of a default backend.
const ANY_HOST: &str = "";

/// The built-in IngressClass, which the API server should serve in every cluster.
pub fn default_class() -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "IngressClass",
        "metadata": {"name": CLASS_NAME, "annotations": {"ingressclass.kubernetes.io/is-default-class": "true"}},
        "spec": {"controller": CONTROLLER_NAME},
    })
}

/// The rule that matches a request.
pub(crate) enum Route {
    /// The key of an Ingress, and its backend.
    Ingress(ObjectKey, IngressBackend),
    Http(MatchedRule),
}

#[derive(Clone)]
pub(crate) struct Routes {
    pub(crate) ingresses: Informer<Ingress>,
    pub(crate) classes: Informer<IngressClass>,
    /// Set if the proxy serves Gateway API.
    pub(crate) gateways: Option<Gateways>,
    pub(crate) copies: Copies,
}

impl Routes {
    pub(crate) fn new(informers: &Informers, copies: Copies) -> Self {
        let ingresses = informers.of::<Ingress>();
        ingresses.store().add_index(HOST_INDEX, |ingress| {
            let hosts = rules(ingress).map(host_of).chain(tls_hosts(ingress));
            let hosts = hosts.chain(default_backend(ingress).map(|_| ANY_HOST));
            hosts.map(str::to_owned).chain(named_hosts(ingress).map(copies::relative_name)).collect()
        });
        Self { ingresses, classes: informers.of(), gateways: None, copies }
    }

    /// Whether a cluster has an Ingress or a Gateway of any class.
    pub(crate) fn exist_in(&self, cluster: &str) -> bool {
        !self.ingresses.store().in_cluster(cluster).is_empty() || self.has_gateway(cluster)
    }

    pub(crate) fn has_gateway(&self, cluster: &str) -> bool {
        self.gateways.as_ref().is_some_and(|gateways| gateways.exist_in(cluster))
    }

    /// Returns the attached HTTPRoutes of a cluster, or `None` if it has no Gateway.
    pub(crate) async fn attachments(&self, cluster: &Arc<str>) -> Option<Arc<Attachments>> {
        self.gateways.as_ref()?.attachments(cluster).await
    }

    /// Whether the Ingress has no class, or a class of this controller.
    pub(crate) fn is_served(&self, cluster: &Arc<str>, ingress: &Ingress) -> bool {
        let annotated = ingress.metadata.annotations.as_ref().and_then(|all| all.get(LEGACY_CLASS_ANNOTATION));
        match annotated.or_else(|| ingress.spec.as_ref()?.ingress_class_name.as_ref()).map(String::as_str) {
            None | Some(CLASS_NAME) => true,
            Some(name) => self.classes.store().get(&ObjectKey::new(cluster.clone(), "", name)).is_some_and(|class| {
                class.spec.as_ref().and_then(|spec| spec.controller.as_deref()) == Some(CONTROLLER_NAME)
            }),
        }
    }

    /// Finds the rule for a request. `describe` is called only if the cluster has a Gateway.
    ///
    /// The more specific host decides between an Ingress and an HTTPRoute, and the Ingress wins a tie.
    pub(crate) async fn find(
        &self,
        cluster: &Arc<str>,
        host: &str,
        path: &str,
        describe: impl FnOnce(RequestedHost) -> Request,
    ) -> Option<Route> {
        let rule = match &self.gateways {
            Some(gateways) => {
                gateways.find(cluster, || describe(RequestedHost::new(&self.copies, cluster, host))).await
            }
            None => None,
        };
        match self.find_ingress(cluster, host, path, rule.as_ref().map(|rule| rule.host_kind)).await {
            Some((ingress, backend)) => Some(Route::Ingress(ingress, backend)),
            None => rule.map(Route::Http),
        }
    }

    /// Returns the key of the matching Ingress, and its backend. `http_route` is the kind of host with which an
    /// HTTPRoute matches.
    ///
    /// The order of precedence is: the most specific host, the longest path, `Exact` before `Prefix`, a restricted
    /// Ingress, and the oldest Ingress. Default backends apply only if no rule matches.
    async fn find_ingress(
        &self,
        cluster: &Arc<str>,
        host: &str,
        path: &str,
        http_route: Option<HostKind>,
    ) -> Option<(ObjectKey, IngressBackend)> {
        if !self.ingresses.store().is_large_for(cluster) {
            return self.search_rules(cluster, host, path, http_route);
        }
        let (routes, owned_cluster, host, path) = (self.clone(), cluster.clone(), host.to_owned(), path.to_owned());
        controller_runtime::compute(cluster, move || routes.search_rules(&owned_cluster, &host, &path, http_route))
            .await
    }

    fn search_rules(
        &self,
        cluster: &Arc<str>,
        host: &str,
        path: &str,
        http_route: Option<HostKind>,
    ) -> Option<(ObjectKey, IngressBackend)> {
        let mut fallback = None;
        let patterns = self.copies.patterns(cluster, host);
        for pattern in patterns.iter().map(String::as_str).chain([ANY_HOST]) {
            if http_route > Some(HostKind::of(pattern)) {
                break;
            }
            let ingresses = self.with_host(cluster, pattern);
            let candidates = ingresses.iter().flat_map(|(key, ingress)| {
                let entries = rules(ingress).filter(|rule| copies::matches(host_of(rule), pattern)).flat_map(paths);
                let is_restricted = is_restricted(ingress);
                let rank = if is_restricted { restricted_rank } else { match_rank };
                entries.filter_map(move |entry| Some(((rank(entry, path)?, is_restricted), key, &entry.backend)))
            });
            if let Some((_, key, backend)) = candidates.min_by_key(|(rank, ..)| Reverse(*rank)) {
                return Some((key.clone(), backend.clone()));
            }
            fallback = fallback.or_else(|| {
                ingresses.iter().find_map(|(key, ingress)| Some((key.clone(), default_backend(ingress)?.clone())))
            });
        }
        fallback.filter(|_| http_route.is_none())
    }

    /// Returns the key of the Secret with the certificate for a host name. That of an Ingress has precedence.
    pub(crate) async fn tls_secret(&self, cluster: &Arc<str>, host: &str) -> Option<ObjectKey> {
        match self.ingress_secret(cluster, host).await {
            Some(secret) => Some(secret),
            None => self.attachments(cluster).await?.tls_secret(host),
        }
    }

    async fn ingress_secret(&self, cluster: &Arc<str>, host: &str) -> Option<ObjectKey> {
        if !self.ingresses.store().is_large_for(cluster) {
            return self.search_tls_entries(cluster, host);
        }
        let (routes, owned_cluster, host) = (self.clone(), cluster.clone(), host.to_owned());
        controller_runtime::compute(cluster, move || routes.search_tls_entries(&owned_cluster, &host)).await
    }

    fn search_tls_entries(&self, cluster: &Arc<str>, host: &str) -> Option<ObjectKey> {
        [host, &wildcard_for(host), ANY_HOST].into_iter().find_map(|pattern| {
            self.with_host(cluster, pattern).iter().find_map(|(key, ingress)| {
                let entry = tls_entries(ingress)
                    .find(|tls| tls.hosts.iter().flatten().any(|listed| listed == pattern))
                    .or_else(|| tls_entries(ingress).find(|tls| tls.hosts.as_ref().is_none_or(Vec::is_empty)))?;
                Some(key.sibling(entry.secret_name.as_deref()?))
            })
        })
    }

    /// Whether a served Ingress, listener or HTTPRoute has exactly this host, or its relative name.
    pub(crate) async fn names_exactly(&self, cluster: &Arc<str>, host: &str) -> bool {
        if self.ingress_names_exactly(cluster, host) {
            return true;
        }
        let Some(gateways) = &self.gateways else { return false };
        gateways.names_exactly(cluster, RequestedHost::new(&self.copies, cluster, host)).await
    }

    fn ingress_names_exactly(&self, cluster: &Arc<str>, host: &str) -> bool {
        let relative = self.copies.relative_pattern(cluster, host);
        std::iter::once(host).chain(relative.as_deref()).any(|pattern| {
            let ingresses = self.ingresses.store().indexed(HOST_INDEX, cluster, pattern);
            ingresses.iter().any(|(_, ingress)| self.is_served(cluster, ingress))
        })
    }

    /// Returns the host names and wildcards of a cluster's routes, and their aliases if it is a copy. A route without a
    /// host adds `default_hosts`. The cluster need not own the names.
    pub(crate) async fn hosts(&self, cluster: &Arc<str>, default_hosts: Vec<String>) -> BTreeSet<String> {
        let attachments = self.attachments(cluster).await;
        let routes = self.clone();
        let owned_cluster = cluster.clone();
        let collect = move || routes.collect_hosts(&owned_cluster, attachments.as_deref(), default_hosts);
        controller_runtime::compute(cluster, collect).await
    }

    fn collect_hosts(
        &self,
        cluster: &Arc<str>,
        attachments: Option<&Attachments>,
        default_hosts: Vec<String>,
    ) -> BTreeSet<String> {
        let mut hosts: BTreeSet<String> = BTreeSet::new();
        let mut serves_any_host = false;
        for ingress in self.ingresses.store().in_cluster(cluster) {
            if self.is_served(cluster, &ingress) {
                hosts.extend(rules(&ingress).map(host_of).map(str::to_owned));
                serves_any_host |= default_backend(&ingress).is_some();
            }
        }
        serves_any_host |= hosts.remove(ANY_HOST);
        if let Some(attachments) = attachments {
            hosts.extend(attachments.host_users().into_iter().flat_map(|user| user.hosts));
            serves_any_host |= attachments.serves_any_host();
        }
        let aliases: Vec<String> = hosts.iter().filter_map(|host| self.copies.alias(cluster, host)).collect();
        hosts.extend(aliases);
        if serves_any_host {
            hosts.extend(default_hosts);
        }
        hosts
    }

    /// The served Ingresses that mention a host pattern, oldest first.
    fn with_host(&self, cluster: &Arc<str>, pattern: &str) -> Vec<(ObjectKey, Arc<Ingress>)> {
        let mut ingresses = self.ingresses.store().indexed(HOST_INDEX, cluster, pattern);
        ingresses.retain(|(_, ingress)| self.is_served(cluster, ingress));
        ingresses.sort_by_key(|(_, ingress)| ingress.metadata.creation_timestamp.clone());
        ingresses
    }
}

pub(crate) fn rules(ingress: &Ingress) -> impl Iterator<Item = &IngressRule> {
    ingress.spec.as_ref().and_then(|spec| spec.rules.as_deref()).unwrap_or_default().iter()
}

pub(crate) fn paths(rule: &IngressRule) -> impl Iterator<Item = &HTTPIngressPath> {
    rule.http.iter().flat_map(|http| &http.paths)
}

pub(crate) fn tls_entries(ingress: &Ingress) -> std::slice::Iter<'_, IngressTLS> {
    ingress.spec.as_ref().and_then(|spec| spec.tls.as_deref()).unwrap_or_default().iter()
}

fn tls_hosts(ingress: &Ingress) -> impl Iterator<Item = &str> {
    tls_entries(ingress).flat_map(|tls| tls.hosts.iter().flatten().map(String::as_str))
}

/// The host names and wildcards of the rules and TLS entries, with duplicates.
pub(crate) fn named_hosts(ingress: &Ingress) -> impl Iterator<Item = &str> {
    rules(ingress).map(host_of).chain(tls_hosts(ingress)).filter(|host| *host != ANY_HOST)
}

pub(crate) fn default_backend(ingress: &Ingress) -> Option<&IngressBackend> {
    ingress.spec.as_ref()?.default_backend.as_ref()
}

/// The rule's host, or an empty string if it applies to every host.
pub(crate) fn host_of(rule: &IngressRule) -> &str {
    rule.host.as_deref().unwrap_or(ANY_HOST)
}

/// If the entry matches, returns the length of its path and whether it is exact. A prefix matches whole segments.
fn match_rank(entry: &HTTPIngressPath, request_path: &str) -> Option<(usize, bool)> {
    let path = percent_encoding::percent_decode_str(entry.path.as_deref().unwrap_or_default()).decode_utf8_lossy();
    if entry.path_type == "Exact" {
        return (path == request_path).then_some((path.len(), true));
    }
    let prefix = path.trim_end_matches('/');
    let rest = request_path.strip_prefix(prefix)?;
    (rest.is_empty() || rest.starts_with('/')).then_some((prefix.len(), false))
}

/// Like [`match_rank`] for a restricted Ingress, whose paths also cover what they may match in other controllers.
fn restricted_rank(entry: &HTTPIngressPath, request_path: &str) -> Option<(usize, bool)> {
    let covered = || covered_prefix(entry.path.as_deref().unwrap_or_default(), &entry.path_type, request_path);
    match_rank(entry, request_path).or_else(|| Some((covered()?, false)))
}
