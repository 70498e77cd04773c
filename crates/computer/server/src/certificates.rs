//! Configures and starts the component that obtains certificates over ACME.

mod findings;
mod replicas;

use crate::config::Config;
use anyhow::Result;
use certificates::Certificates;
use runtime::TaskSet;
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
        metrics: &metrics::Metrics,
        checks: &Checks,
    ) -> Result<Self> {
        let Some(settings) = &config.certificates else { return Ok(Self(None)) };
        let options = settings.options(config)?;
        let (limits, directory) = (options.limits, options.directory.clone());
        let certificates = Arc::new(Certificates::new(options, vault, metrics.certificates.clone()));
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
