//! Reads and changes the trust records of the AT Protocol account that a command acts as.
//!
//! By default, the CLI calls the gateway (a remote server's public API) that the user is logged in to. With the
//! `--account` flag, it contacts the account's own server instead.

use crate::arguments::trust::ActingAccountFlags;
use crate::commands::sign_in::Sessions;
use crate::paths::Paths;
use crate::remote::{Session, gateway_nsid};
use anyhow::{Context, Result, ensure};
use atproto::xrpc::Call;
use atproto::{
    AtIdentifier, Did, HandleResolution, HttpClient, HttpOptions, Identity, Resolver, ResolverOptions, Secret,
};
use market::trust::{Change, Summary};
use market::{Network, Repository};
use serde::Deserialize;
use serde_json::{Value, json};
use std::path::PathBuf;

pub(super) enum ActingAccount {
    Gateway(Box<Session>),
    Direct(Box<DirectAccess>),
}

impl ActingAccount {
    pub(super) async fn select(paths: &Paths, flags: &ActingAccountFlags) -> Result<Self> {
        if let Some(account) = &flags.account {
            return Ok(Self::Direct(DirectAccess::new(paths, flags, account).await?.into()));
        }
        ensure!(flags.password_file.is_none(), "--password-file needs --account");
        let login = flags.remote.config.login_store()?.select(flags.remote.selected_gateway()?.as_ref());
        Ok(Self::Gateway(Session::new(login.context("this command needs a login or --account")?)?.into()))
    }

    /// The account's user name, or else its DID.
    pub(super) fn name(&self) -> &str {
        match self {
            Self::Gateway(session) => session.login.account(),
            Self::Direct(access) => {
                access.identity.handle.as_ref().map_or(access.identity.did.as_str(), |handle| handle.as_str())
            }
        }
    }

    pub(super) async fn summary(&self) -> Result<Summary> {
        match self {
            Self::Gateway(session) => session.call(&Call::query(&gateway_nsid("getTrust"))).await,
            Self::Direct(access) => Ok(Summary::read(&access.network, &access.identity.did).await?),
        }
    }

    /// Applies a change, and returns the DID of `subject`.
    pub(super) async fn apply(&self, change: Change, subject: &AtIdentifier) -> Result<Did> {
        match self {
            Self::Gateway(session) => {
                let call =
                    Call::procedure(&gateway_nsid("updateTrust")).json(&json!({"change": change, "subject": subject}));
                Ok(Did::deserialize(&session.call::<Value>(&call).await?["did"])?)
            }
            Self::Direct(access) => Ok(change.apply(&access.network, &access.repository()?, subject).await?),
        }
    }
}

/// Access to an account without a gateway.
pub(in crate::commands) struct DirectAccess {
    pub(super) network: Network,
    identity: Identity,
    password_file: Option<PathBuf>,
    paths: Paths,
}

impl DirectAccess {
    pub(in crate::commands) async fn new(
        paths: &Paths,
        flags: &ActingAccountFlags,
        account: &AtIdentifier,
    ) -> Result<Self> {
        let http =
            HttpClient::new(HttpOptions { allowed_networks: flags.allowed_networks.clone(), ..HttpOptions::default() });
        let handles = flags.handle_resolver.clone().map_or(HandleResolution::DnsAndHttps, HandleResolution::Service);
        let resolver = Resolver::new(http, ResolverOptions::new(flags.plc_url.clone(), handles));
        let identity = resolver.resolve(account).await?;
        Ok(Self {
            network: Network::new(resolver, None),
            identity,
            password_file: flags.password_file.clone(),
            paths: paths.clone(),
        })
    }

    pub(in crate::commands) fn did(&self) -> &Did {
        &self.identity.did
    }

    pub(in crate::commands) fn sessions(&self) -> Result<Sessions> {
        Ok(Sessions::new(&self.paths.state()?, self.did().clone(), self.network.resolver().clone()))
    }

    /// Returns write access to the account's records.
    pub(super) fn repository(&self) -> Result<Repository> {
        let Some(file) = &self.password_file else { return self.sessions()?.repository(None) };
        let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
        let password = text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
        ensure!(!password.is_empty(), "{} is empty", file.display());
        let password = Secret::new(password);
        match self.sessions() {
            Ok(sessions) => sessions.repository(Some(password)),
            // Without a home directory, there is no state directory.
            Err(_) => Ok(Repository::password(self.network.resolver().clone(), self.did().clone(), password)),
        }
    }
}
