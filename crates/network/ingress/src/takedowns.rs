//! Refuses the traffic to the host names and clusters that the operator has taken offline.
//!
//! The checks precede the loading of a hibernated cluster and the wake of a sleeping one.

use crate::certificates;
use crate::context::Context;
use crate::error::Error;
use crate::hosts::wildcard_for;
use crate::tls::CertificateChoice;
use api::account::ROOT;
use api::takedown::Takedown;
use controller_runtime::Informer;
use std::sync::Arc;

const HOST_INDEX: &str = "host";
const CLUSTER_INDEX: &str = "cluster";

/// The operator's Takedowns. The default has none.
#[derive(Default)]
pub(crate) struct Takedowns(Option<Watched>);

struct Watched {
    informer: Informer<Takedown>,
    root: Arc<str>,
    /// The text that visitors get.
    page: Arc<str>,
}

impl std::fmt::Debug for Takedowns {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Takedowns").finish_non_exhaustive()
    }
}

impl Takedowns {
    pub(crate) fn new(informer: Informer<Takedown>, page: String) -> Self {
        informer.store().add_index(HOST_INDEX, |takedown| takedown.spec.hosts.clone());
        informer.store().add_index(CLUSTER_INDEX, |takedown| takedown.spec.logical_cluster.iter().cloned().collect());
        Self(Some(Watched { informer, root: ROOT.into(), page: page.into() }))
    }

    pub(crate) async fn synced(&self) {
        if let Some(watched) = &self.0 {
            watched.informer.synced().await;
        }
    }

    /// Fails if a host name, or the cluster that owns it, is offline.
    pub(crate) fn check_site(&self, host: &str, owner: Option<&str>) -> Result<(), Error> {
        if self.0.as_ref().is_none_or(|watched| watched.informer.store().is_empty()) {
            return Ok(());
        }
        self.check(HOST_INDEX, host)?;
        self.check(HOST_INDEX, &wildcard_for(host))?;
        owner.map_or(Ok(()), |cluster| self.check_cluster(cluster))
    }

    /// Fails if a whole cluster is offline.
    pub(crate) fn check_cluster(&self, cluster: &str) -> Result<(), Error> {
        self.check(CLUSTER_INDEX, cluster)
    }

    fn check(&self, index: &'static str, value: &str) -> Result<(), Error> {
        match &self.0 {
            Some(watched) if !watched.informer.store().indexed(index, &watched.root, value).is_empty() => {
                Err(Error::Offline(watched.page.clone()))
            }
            _ => Ok(()),
        }
    }
}

/// Chooses the certificate for an offline site of a hibernated cluster, whose Ingresses and Secrets are not in the
/// caches. Returns `None` for any other site.
pub(crate) fn certificate_choice(context: &Context, cluster: &str, host: &str) -> Option<CertificateChoice> {
    if context.takedowns.check_site(host, Some(cluster)).is_ok() || context.services.hibernation().is_loaded(cluster) {
        return None;
    }
    // A client can choose any name below a subdomain or a wildcard, and must not cause an order for each.
    let is_known_name =
        host == context.hosts.subdomain_of(cluster) || context.takedowns.check(HOST_INDEX, host).is_err();
    if is_known_name && context.certificate_source.is_some() && !certificates::default_covers(context, host) {
        Some(CertificateChoice::Automatic)
    } else {
        Some(CertificateChoice::Default)
    }
}
