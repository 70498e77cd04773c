//! `cluster credential`: the exec credential plugin that kubectl runs to get a client certificate.
//!
//! The server stores a record of each certificate, so they are cached in the configuration directory, per server, account
//! and cluster.

use super::backend::{Backend, Issued};
use crate::arguments::CredentialOptions;
use crate::arguments::remote::ConfigFlag;
use crate::output::write_line;
use crate::paths::private_directory;
use crate::platform;
use crate::remote::{Login, Session, error_name};
use anyhow::{Context, Result, ensure};
use durable_files::{AtomicFile, Durability, parent_directory};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

const EXEC_API_VERSION: &str = "client.authentication.k8s.io/v1";
const REVOCATION_CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// A certificate and its key, in the format of the cache file.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Credential {
    certificate: String,
    key: String,
    serial: Option<String>,
    /// After three quarters of the lifetime. Computed from the local clock, so clock skew does not matter.
    renew_at: Timestamp,
}

impl Credential {
    fn new(issued: &Issued, lifetime_secs: u32) -> Self {
        Self {
            certificate: issued.access.credential.certificate.clone(),
            key: issued.access.credential.key.clone(),
            serial: issued.serial.clone(),
            renew_at: Timestamp::now() + Duration::from_secs(lifetime_secs.into()) * 3 / 4,
        }
    }

    /// Returns `None` if the file is missing, invalid or due for renewal.
    fn load(file: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(file).ok()?).ok().filter(|cached: &Self| Timestamp::now() < cached.renew_at)
    }

    /// A failure is only a warning, because the certificate works without the cache.
    fn save(&self, file: &Path) {
        if let Err(error) =
            AtomicFile::new(file).durability(Durability::Content).write_if_changed(json!(self).to_string())
        {
            eprintln!("warning: cannot cache the certificate: {error:#}");
        }
    }

    fn print(&self) -> Result<()> {
        let status = json!({
            "clientCertificateData": self.certificate,
            "clientKeyData": self.key,
            "expirationTimestamp": format!("{:.0}", self.renew_at),
        });
        write_line(&json!({"apiVersion": EXEC_API_VERSION, "kind": "ExecCredential", "status": status}).to_string())
    }
}

/// Returns the `exec` section of a kubeconfig, and caches the first certificate. The arguments name the server
/// explicitly, so that kubectl's environment cannot select another one.
pub(super) fn configure(
    backend: &Backend,
    config: &ConfigFlag,
    name: &str,
    lifetime_secs: u32,
    issued: &Issued,
) -> Result<Value> {
    let utf8 =
        |path: &Path| path.to_str().map(str::to_owned).with_context(|| format!("{} is not UTF-8", path.display()));
    let mut args = vec!["cluster".into(), "credential".into(), name.into(), format!("--lifetime={lifetime_secs}")];
    let login = &backend.session.login;
    if let Some(socket) = &login.socket {
        args.extend(["--local".into(), format!("--state={}", utf8(&socket.state_dir)?)]);
    } else {
        args.push(format!("--gateway={}", login.gateway));
        args.push(format!("--did={}", login.did));
        args.extend(login.owner().map(|owner| format!("--owner={owner}")));
    }
    if let Some(file) = cache_file(config, login, name) {
        Credential::new(issued, lifetime_secs).save(&file);
        args.push(format!("--config={}", utf8(config.login_store()?.config_directory())?));
    }
    Ok(json!({
        "apiVersion": EXEC_API_VERSION,
        "command": utf8(&std::env::current_exe().context("cannot locate this program")?)?,
        "args": args,
        "interactiveMode": "Never",
    }))
}

/// Prints an `ExecCredential`.
pub(super) async fn run(backend: &Backend, config: &ConfigFlag, options: CredentialOptions) -> Result<()> {
    let CredentialOptions { name, lifetime, did, owner } = options;
    let mut login = backend.session.login.clone();
    login.switch_to(owner.as_ref(), None);
    let backend = &Backend::new(Session::new(login.clone())?);
    if let Some(did) = did {
        ensure!(did == login.did, "this kubeconfig belongs to {did}, but you are logged in as {}", login.account());
    }
    let Some(file) = cache_file(config, &login, &name) else {
        return Credential::new(&backend.issue(&name, Some(lifetime)).await?, lifetime).print();
    };
    let cached = Credential::load(&file);
    if let Some(cached) = &cached
        && !is_revoked(backend, &name, cached).await
    {
        return cached.print();
    }
    // Concurrent kubectl processes share one renewal, on file systems that can lock a directory.
    let _lock = platform::lock_directory(parent_directory(&file));
    let revoked_serial = cached.and_then(|cached| cached.serial);
    if let Some(renewed) = Credential::load(&file).filter(|renewed| renewed.serial != revoked_serial) {
        return renewed.print();
    }
    let credential = Credential::new(&backend.issue(&name, Some(lifetime)).await?, lifetime);
    credential.save(&file);
    credential.print()
}

/// Checks with the gateway, because kubectl does not tell a plugin that its certificate was rejected. Returns `false`
/// during an outage of the gateway.
async fn is_revoked(backend: &Backend, name: &str, cached: &Credential) -> bool {
    match tokio::time::timeout(REVOCATION_CHECK_TIMEOUT, backend.list_kubeconfigs(name)).await {
        Ok(Ok(records)) => {
            !records.iter().any(|record| Some(&record.serial) == cached.serial.as_ref() && !record.revoked)
        }
        Ok(Err(error)) => {
            matches!(error_name(&error), Some("Unauthorized" | "IdentityRevoked" | "Forbidden" | "ClusterNotFound"))
        }
        Err(_) => false,
    }
}

/// Returns `None` if the user has no configuration directory, like the system account of a server.
fn cache_file(config: &ConfigFlag, login: &Login, name: &str) -> Option<PathBuf> {
    let store = config.login_store().ok()?;
    let (directory, scope) = match &login.socket {
        Some(socket) => {
            let directory = store.config_directory().join("local");
            private_directory(&directory).ok()?;
            (directory, socket.state_dir.display().to_string())
        }
        None => (store.directory(&login.gateway), login.owner().as_ref().unwrap_or(&login.did).to_string()),
    };
    let key = atproto::sha256_base64url(format!("{scope} {name}"));
    Some(directory.join(format!("certificate-{key}.json")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cached_certificate_is_used_until_its_renewal_time() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("cache");
        for (renew_at, is_used) in [(Timestamp::now() + Duration::from_secs(3600), true), (Timestamp::now(), false)] {
            Credential { certificate: "certificate".into(), key: "key".into(), serial: None, renew_at }.save(&file);
            assert_eq!(Credential::load(&file).is_some(), is_used);
        }
        fs::write(&file, "{").unwrap();
        assert!(Credential::load(&file).is_none());
    }
}
