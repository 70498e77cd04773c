//! Flags that select a gateway, and the arguments of the `login` and `logout` commands.
//!
//! A gateway is the public API of a server. Users log in to it with their AT Protocol user name (handle) or
//! permanent ID (DID).

use super::existing_file;
use crate::paths::{self, BaseDirectory};
use crate::remote::{GatewayUrl, LoginStore};
use anyhow::{Context, Result};
use atproto::{AtIdentifier, Url};
use clap::Args;
use std::path::PathBuf;

#[derive(Args, Debug)]
pub struct ConfigFlag {
    /// Directory for logins [default: socialweb-computer in the user's configuration directory]
    #[arg(long, global = true, value_name = "DIR", env = "SOCIALWEB_CONFIG", help_heading = "Connection")]
    config: Option<PathBuf>,
}

impl ConfigFlag {
    pub fn login_store(&self) -> Result<LoginStore> {
        paths::resolve(self.config.as_deref(), BaseDirectory::Config, "--config").map(LoginStore::new)
    }
}

#[derive(Args, Debug)]
pub struct RemoteFlags {
    /// The gateway to use, such as `https://k8s.example.com`. Overrides `SOCIALWEB_GATEWAY`
    #[arg(long, global = true, value_name = "URL", help_heading = "Connection")]
    pub gateway: Option<GatewayUrl>,
    #[command(flatten)]
    pub config: ConfigFlag,
}

impl RemoteFlags {
    /// Returns the URL from the `--gateway` flag, or else from the `SOCIALWEB_GATEWAY` variable.
    ///
    /// The flags that select the local server (`--local`, `--state`) must override the variable. If clap read the
    /// variable, they would conflict with it instead.
    pub fn selected_gateway(&self) -> Result<Option<GatewayUrl>> {
        match std::env::var_os("SOCIALWEB_GATEWAY") {
            Some(text) if self.gateway.is_none() && !text.is_empty() => {
                text.to_string_lossy().parse().map(Some).context("SOCIALWEB_GATEWAY is invalid")
            }
            _ => Ok(self.gateway.clone()),
        }
    }
}

// The flags of a command that can use the server on this host, or a gateway.
#[derive(Args, Debug)]
pub struct TargetFlags {
    /// Use the server on this host, even if `SOCIALWEB_GATEWAY` is set
    #[arg(long, global = true, conflicts_with = "gateway", help_heading = "Connection")]
    pub(crate) local: bool,
    #[command(flatten)]
    pub(crate) remote: RemoteFlags,
}

#[derive(Args, Debug)]
pub struct LoginOptions {
    /// Your atproto handle or DID [default: the account with which you approve the code in the browser]
    #[arg(value_name = "HANDLE", value_parser = AtIdentifier::from_input)]
    pub account: Option<AtIdentifier>,
    #[command(flatten)]
    pub remote: RemoteFlags,
    /// Additional CA certificates (PEM) to trust for this gateway. They are saved with the login
    #[arg(long, value_name = "FILE", value_parser = existing_file, help_heading = "Connection")]
    pub certificate_authority: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub struct LogoutOptions {
    #[command(flatten)]
    pub remote: RemoteFlags,
    /// End the account's other sessions instead of this one, for example those of a lost device
    #[arg(long, conflicts_with = "force", help_heading = "Sessions")]
    pub others: bool,
    /// With --others, also revoke all registry tokens except that of this session's credential helper
    #[arg(long, requires = "others", help_heading = "Sessions")]
    pub registry_tokens: bool,
    /// After a theft: sign out everywhere, remove all members, and revoke all tokens, links, SSH keys and the webhook
    #[arg(long, conflicts_with_all = ["others", "force"], help_heading = "Sessions")]
    pub revoke_all: bool,
    /// Confirm --revoke-all, which also deletes your rented VMs
    #[arg(long, requires = "revoke_all", help_heading = "Sessions")]
    pub yes: bool,
    /// Remove the saved login even if the gateway cannot end the session
    #[arg(long, help_heading = "Connection")]
    pub force: bool,
}

pub fn parse_origin(text: &str) -> Result<Url, String> {
    let is_origin = |url: &Url| url.as_str().strip_suffix('/') == Some(&atproto::http::origin(url));
    let url = text.parse().ok().filter(|url: &Url| matches!(url.scheme(), "http" | "https") && is_origin(url));
    url.ok_or_else(|| "expected a URL without a path, such as https://k8s.example.com".to_owned())
}
