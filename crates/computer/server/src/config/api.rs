//! The configuration of the Kubernetes API.

use super::AuditConfig;
use anyhow::{Context, Result};
use apiserver::{Network, ServerBuilder};
use applications::AccountLimits;
use std::net::SocketAddr;
use std::os::unix::fs::FileTypeExt as _;
use std::path::PathBuf;
use std::time::Duration;

/// How long open requests may take to finish at shutdown. It is short, because watches and tunnels never finish.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);

/// The configuration of the Kubernetes API.
pub struct ApiConfig {
    /// The address to listen on. The default is that of the last run, or else a free port on loopback.
    pub listen: Option<SocketAddr>,
    /// Additional host names and IP addresses for the serving certificate.
    pub names: Vec<String>,
    /// How long an Event is kept after its last update. Zero disables expiry.
    pub event_lifetime: Duration,
    /// The AuthenticationConfiguration file.
    pub authentication_config: Option<PathBuf>,
    /// The audit log.
    pub audit: AuditConfig,
    /// The private networks that webhook URLs may point to.
    pub webhook_networks: Vec<Network>,
    /// The default limits of an account.
    pub account_limits: AccountLimits,
    /// Replaces the lifetime of node certificates and the maximum lifetime of ServiceAccount tokens.
    pub credential_lifetime: Option<Duration>,
}

impl ApiConfig {
    pub(crate) fn validate(&self) -> Result<()> {
        // A pipe can be read only once, so the API server checks it when it opens.
        let is_pipe = |path: &PathBuf| path.metadata().is_ok_and(|file| file.file_type().is_fifo());
        let mut options = self.options(apiserver::Options::default());
        options.authentication_config.take_if(|path| is_pipe(path));
        options.audit.take_if(|audit| is_pipe(&audit.policy));
        ServerBuilder::check_files(&options).context("cannot open the API server")
    }

    pub(crate) fn options(&self, defaults: apiserver::Options) -> apiserver::Options {
        apiserver::Options {
            shutdown_grace: SHUTDOWN_GRACE,
            event_lifetime: self.event_lifetime,
            authentication_config: self.authentication_config.clone(),
            audit: self.audit.policy_options(),
            node_certificate_lifetime: self.credential_lifetime.unwrap_or(defaults.node_certificate_lifetime),
            max_token_lifetime: self.credential_lifetime.unwrap_or(defaults.max_token_lifetime),
            ..defaults
        }
    }
}
