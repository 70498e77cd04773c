//! Finds a relay's certificate in the operator's files, or else among the automatic certificates.

use super::owners::OPERATOR;
use crate::components::Core;
use anyhow::Result;
use gateway::TlsFiles;
use rustls::sign::CertifiedKey;
use std::sync::Arc;
use tokio::sync::watch;
use transport::certificates::{CertificateSource, Holder, PendingCertificate, Unavailable, server_config};
use transport::key_pair;
use transport::tls::ReloadingConfig;

/// The certificates of both relays. A [`Holder::Tenant`] is the DID of a VM's owner, or [`OPERATOR`].
pub(super) struct RelayCertificates {
    files: Vec<CertificateFile>,
    automatic: Option<Arc<dyn CertificateSource>>,
    accounts: apiserver::Accounts,
}

impl RelayCertificates {
    pub(super) fn load(core: &Core) -> Result<Self> {
        let of_gateway = core.config.gateway.tls.clone();
        let of_ingress = core.config.ingress.default_certificate.clone();
        let files = of_gateway.into_iter().chain(of_ingress).map(CertificateFile::load).collect::<Result<_>>()?;
        Ok(Self { files, automatic: core.certificates.clone(), accounts: core.api.server.accounts() })
    }

    async fn find(&self, name: &str, holder: Holder<'_>) -> Result<Arc<CertifiedKey>, Unavailable> {
        if let Some(certificate) = self.files.iter().find_map(|file| file.certificate_for(name)) {
            return Ok(certificate);
        }
        let automatic = self.automatic.as_ref();
        let automatic = automatic.ok_or_else(|| Unavailable("no certificate file has this name".to_owned()))?;
        let owner = match holder {
            Holder::Tenant(owner) if owner != OPERATOR => owner,
            _ => return automatic.certificate(name, Holder::Operator).await,
        };
        // The account's VMs and Ingresses share one allowance, which the ingress knows by the account's ID.
        let workspace = self.accounts.get(owner).await.map_err(|error| Unavailable(error.to_string()))?;
        let account = workspace.and_then(|workspace| workspace.spec.cluster);
        let account = account.ok_or_else(|| Unavailable("the VM's owner has no account".to_owned()))?;
        automatic.certificate(name, Holder::Tenant(&account)).await
    }
}

impl CertificateSource for RelayCertificates {
    fn certificate<'a>(&'a self, name: &'a str, holder: Holder<'a>) -> PendingCertificate<'a> {
        Box::pin(self.find(name, holder))
    }

    fn challenge_response(&self, name: &str, token: &str) -> Option<String> {
        self.automatic.as_ref()?.challenge_response(name, token)
    }
}

impl std::fmt::Debug for RelayCertificates {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RelayCertificates").finish_non_exhaustive()
    }
}

/// A certificate in PEM files. Each reload of `config` also updates `loaded`.
struct CertificateFile {
    config: ReloadingConfig,
    loaded: watch::Receiver<Option<Arc<CertifiedKey>>>,
}

impl CertificateFile {
    fn load(files: TlsFiles) -> Result<Self> {
        let (sender, loaded) = watch::channel(None);
        let config = ReloadingConfig::new("the relays", move || -> Result<_> {
            let certificate = key_pair::read(&files.certificate, &files.key)?;
            sender.send_replace(Some(certificate.clone()));
            Ok(server_config(certificate))
        })?;
        Ok(Self { config, loaded })
    }

    fn certificate_for(&self, name: &str) -> Option<Arc<CertifiedKey>> {
        self.config.current();
        let certificate = self.loaded.borrow().clone()?;
        let is_covered = key_pair::covers(certificate.cert.first()?, name);
        is_covered.then_some(certificate)
    }
}
