//! Opens the AT Protocol account of the *bidder*, the server that rents out this host's VMs. The bidder signs in with
//! OAuth or a password, or hosts the account itself.
//!
//! An account has a permanent ID (DID), a user name (handle) and a public *repository* of records. The first start binds
//! the state directory to one DID. Later starts succeed without the network, so that an outage does not leave running
//! VMs unmanaged.

use super::local_repository::{LocalRepository, LocalRepositoryConfig};
use super::sign_in;
use anyhow::{Context, Result, ensure};
use atproto::{AtIdentifier, Did, Handle, HttpClient, HttpOptions, Resolver, ResolverOptions, Secret};
use atproto_server::LocalNetwork;
use bidder::{IDENTITY_NAME, SignIn, Status};
use controller_runtime::Client;
use market::{Kind, Network, Repository, Table, VaultSessions};
use server_base::relay_exposure;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use store::Store;
use vault::Vault;

/// The user name of an account that the bidder hosts itself. It does not resolve, so other parties use the DID.
const LOCAL_HANDLE: &str = "bidder.test";

/// The configuration of the bidder's account.
pub struct IdentityConfig {
    /// The account, and how the bidder signs in.
    pub account: Account,
    /// The account that the bidder declares to act for.
    pub operator: Option<AtIdentifier>,
    /// The client for AT Protocol servers.
    pub http: HttpOptions,
    /// The resolution of handles and DIDs.
    pub resolver: ResolverOptions,
}

/// The account of a bidder.
pub enum Account {
    /// An existing account, with its password.
    Password {
        /// The handle or DID.
        account: AtIdentifier,
        /// The file whose first line is the password.
        password_file: PathBuf,
    },
    /// An existing account, to which the operator signs in with a browser.
    OAuth {
        /// The handle or DID.
        account: AtIdentifier,
        /// The port of the sign-in page on loopback. The default is a free one.
        sign_in_port: Option<u16>,
    },
    /// An account that the bidder creates and hosts.
    Local(LocalRepositoryConfig),
}

impl IdentityConfig {
    pub(super) fn validate(&self) -> Result<()> {
        match &self.account {
            Account::Password { password_file, .. } => read_password(password_file).map(drop),
            Account::OAuth { .. } => Ok(()),
            Account::Local(local) => local.validate(&self.resolver.plc_url),
        }
    }
}

pub(super) struct Identity {
    pub(super) resolver: Resolver,
    pub(super) repository: Repository,
    pub(super) handle: Option<Handle>,
    pub(super) sign_in: Option<SignIn>,
    pub(super) local_repository: Option<LocalNetwork>,
    pub(super) relay_client: Option<ingress_relay::Client>,
}

impl Identity {
    /// Opens the account. If the bidder hosts it on an automatically chosen port, `repository_port` is tried first and
    /// receives the chosen port.
    pub(super) async fn open(
        config: &IdentityConfig,
        public_url: Option<&atproto::Url>,
        client: &Client,
        store: Arc<dyn Store>,
        vault: &Arc<dyn Vault>,
        repository_port: &mut u16,
    ) -> Result<Self> {
        let resolver = Resolver::new(HttpClient::new(config.http.clone()), config.resolver.clone());
        let previous = Table::<Status>::new(client.clone(), Kind::MarketIdentity).get(IDENTITY_NAME).await?;
        let previous = previous.as_ref().map(|object| &object.state);

        let (repository, handle, sign_in) = match &config.account {
            Account::Local(local) => {
                let networks = &config.http.allowed_networks;
                let local = LocalRepository::start(local, networks, LOCAL_HANDLE, store, &**vault, repository_port);
                return Self::from_local(config, local.await?, resolver, previous).await;
            }
            Account::Password { account, password_file } => {
                let (did, handle) = resolve(&resolver, account, previous).await?;
                let (password, sessions) = (read_password(password_file)?, Arc::new(VaultSessions(vault.clone())));
                let repository = Repository::stored_password(resolver.clone(), did, password, sessions);
                let access = repository.check_access(&market::scopes::bidder()).await;
                require_at_first_start(previous, access.with_context(|| format!("cannot use --account {account}")))?;
                (repository, handle, None)
            }
            Account::OAuth { account, sign_in_port } => {
                let (did, handle) = resolve(&resolver, account, previous).await?;
                let sign_in = sign_in::open(public_url, *sign_in_port, &resolver, vault).await?;
                (sign_in.repository(did), handle, Some(sign_in))
            }
        };
        declare_operator(config, &resolver, &resolver, &repository).await;
        Ok(Self { resolver, repository, handle, sign_in, local_repository: None, relay_client: None })
    }

    /// Publishes an account that the bidder hosts.
    async fn from_local(
        config: &IdentityConfig,
        local: LocalRepository,
        resolver: Resolver,
        previous: Option<&Status>,
    ) -> Result<Self> {
        ensure_same_account(previous, local.repository.did())?;
        if let Some(client) = &local.relay_client {
            require_at_first_start(previous, relay_exposure::first_registration(client).await)?;
        }
        declare_operator(config, &resolver, &local.resolver, &local.repository).await;
        require_at_first_start(previous, local.register(resolver.http(), &config.resolver.plc_url).await)?;
        let LocalRepository { repository, server, relay_client, .. } = local;
        Ok(Self { resolver, repository, handle: None, sign_in: None, local_repository: Some(server), relay_client })
    }
}

async fn resolve(
    resolver: &Resolver,
    account: &AtIdentifier,
    previous: Option<&Status>,
) -> Result<(Did, Option<Handle>)> {
    let is_unchanged = |previous: &&Status| match account {
        AtIdentifier::Did(did) => previous.did == *did,
        AtIdentifier::Handle(handle) => previous.handle.as_ref() == Some(handle),
    };
    if let Some(previous) = previous.filter(is_unchanged) {
        return Ok((previous.did.clone(), previous.handle.clone()));
    }
    let identity = resolver.resolve(account).await.with_context(|| format!("cannot resolve --account {account}"))?;
    ensure_same_account(previous, &identity.did)?;
    Ok((identity.did, identity.handle))
}

fn ensure_same_account(previous: Option<&Status>, did: &Did) -> Result<()> {
    let owner = previous.map_or(did, |previous| &previous.did);
    ensure!(owner == did, "the state directory belongs to the account {owner}; use another --state-dir for {did}");
    Ok(())
}

/// Returns the error at the first start, and only logs it at later ones.
fn require_at_first_start(previous: Option<&Status>, result: Result<()>) -> Result<()> {
    match result {
        Err(error) if previous.is_some() => tracing::warn!("{error:#}"),
        result => result?,
    }
    Ok(())
}

/// Reads the first line of a file.
fn read_password(file: &Path) -> Result<Secret> {
    let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    let password = text.trim_start_matches('\u{feff}').lines().next().filter(|line| !line.is_empty());
    password.map(Secret::new).with_context(|| format!("the first line of {} must be the password", file.display()))
}

/// If `config.operator` is set, publishes that the bidder acts for that account. `resolver` looks up the operator, and
/// `own_resolver` looks up the bidder.
///
/// A failure is only logged, because most account servers require an emailed token for this change.
async fn declare_operator(
    config: &IdentityConfig,
    resolver: &Resolver,
    own_resolver: &Resolver,
    repository: &Repository,
) {
    let Some(operator) = &config.operator else { return };
    let declare = async {
        let (did, network) = (resolver.resolve(operator).await?.did, Network::new(own_resolver.clone(), None));
        anyhow::Ok(market::trust::set_agent_of(&network, repository, &did, true, None).await?)
    };
    match declare.await {
        Ok(()) => {
            tracing::info!("to confirm this bidder, {operator} runs `market identity associate {}`", repository.did())
        }
        Err(error) => {
            tracing::warn!("cannot declare the operator: {error:#}; use `market identity agent-of add {operator}`")
        }
    }
}
