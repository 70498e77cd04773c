//! Configures and starts the component that obtains certificates over ACME.

mod findings;
mod replicas;

use crate::config::Config;
use anyhow::{Context, Result};
use apiserver::registry::Registry;
use certificates::{Certificates, DnsProvider, Shares};
use futures_util::future::BoxFuture;
use runtime::{BoxError, TaskSet};
use server_base::findings::{Checks, Finding};
use server_base::peers::Peers;
use server_base::tasks::spawn_until_shutdown;
use std::sync::Arc;
use transport::certificates::CertificateSource;
use vault::Vault;

/// The component, which does nothing if it is disabled.
#[derive(Clone)]
pub(crate) struct AutomaticCertificates(Option<Arc<Certificates>>);

impl AutomaticCertificates {
    /// Creates the component, and registers its check. Every replica reads certificates from the vault.
    pub(crate) fn new(
        config: &Config,
        vault: Arc<dyn Vault>,
        server: &apiserver::Server,
        checks: &Checks,
    ) -> Result<Self> {
        let Some(settings) = &config.certificates else { return Ok(Self(None)) };
        let mut options = settings.options(config)?;
        options.shares = Some(Arc::new(AccountShares(server.registry())));
        if !config.acme_dns_listen.is_empty() {
            let ingress_domain = options.wildcard_domains.last();
            let host = config.domain.as_ref().map(|domain| &domain.name).or(ingress_domain);
            let host =
                host.context("--acme-dns-listen needs a domain for the wildcard: pass --domain or --ingress-domain")?;
            options.dns = Some(DnsProvider::name_server(host, config.acme_dns_listen.clone())?);
        }
        let (limits, directory) = (options.limits, options.directory.clone());
        let certificates = Arc::new(Certificates::new(options, vault, server.metrics().certificates.clone()));
        let checked = certificates.clone();
        checks.register(findings::CHECK, move || {
            let (certificates, directory) = (checked.clone(), directory.clone());
            async move {
                match certificates.status().await {
                    Ok(status) => findings::findings(&status, limits, &directory),
                    Err(error) => {
                        let message = format!("cannot read the certificates: {error}");
                        vec![Finding::error(findings::CHECK, message, findings::VAULT_FIX)]
                    }
                }
            }
        });
        Ok(Self(Some(certificates)))
    }

    pub(crate) fn source(&self) -> Option<Arc<dyn CertificateSource>> {
        self.0.clone().map(|certificates| certificates as Arc<dyn CertificateSource>)
    }

    /// Passes the orders to the leader, while that is another replica.
    pub(crate) fn start_delegation(&self, peers: &Peers, tasks: &mut TaskSet) {
        if let Some(certificates) = self.0.clone() {
            replicas::delegate(certificates, peers, tasks);
        }
    }

    /// Starts the orders. Only the leader may do so, once its ingress proxy answers the challenges.
    pub(crate) fn start_orders(&self, peers: &Peers, tasks: &mut TaskSet) {
        let Some(certificates) = self.0.clone() else { return };
        replicas::serve(certificates.clone(), peers, tasks);
        spawn_until_shutdown(tasks, "certificates", move || {
            let certificates = certificates.clone();
            async move { certificates.run().await }
        });
    }
}

/// The shares that `admin account set-limits` has set.
struct AccountShares(Registry);

impl Shares for AccountShares {
    fn share_of<'a>(&'a self, tenant: &'a str) -> BoxFuture<'a, Result<Option<usize>, BoxError>> {
        Box::pin(async move {
            if !api::account::is_account_id(tenant) {
                return Ok(None);
            }
            let share = self.0.account_max_certificates(tenant).await?;
            Ok(share.map(|share| usize::try_from(share).unwrap_or(usize::MAX)))
        })
    }
}
