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
    /// The lifetimes, the authentication and the further settings. The server adds its addresses and the audit log.
    pub options: apiserver::Options,
    /// The audit log.
    pub audit: AuditConfig,
    /// The private networks that webhook URLs may point to.
    pub webhook_networks: Vec<Network>,
    /// The default limits of an account.
    pub account_limits: AccountLimits,
}

impl ApiConfig {
    pub(crate) fn validate(&self) -> Result<()> {
        // A pipe can be read only once, so the API server checks it when it opens.
        let is_pipe = |path: &PathBuf| path.metadata().is_ok_and(|file| file.file_type().is_fifo());
        let mut options = self.server_options();
        options.authentication_config.take_if(|path| is_pipe(path));
        options.audit.take_if(|audit| is_pipe(&audit.policy));
        ServerBuilder::check_files(&options).context("cannot open the API server")
    }

    pub(crate) fn server_options(&self) -> apiserver::Options {
        apiserver::Options {
            shutdown_grace: SHUTDOWN_GRACE,
            audit: self.audit.policy_options(),
            ..self.options.clone()
        }
    }
}
