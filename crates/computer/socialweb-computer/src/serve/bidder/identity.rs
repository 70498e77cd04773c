//! Opens the AT Protocol account of the *bidder*, the server that rents out this host's VMs. The bidder signs in with
//! OAuth or a password, or hosts the account itself.
//!
//! An account has a permanent ID (DID), a user name (handle) and a public *repository* of records. The first start binds
//! the state directory to one DID. Later starts succeed without the network, so that an outage does not leave running
//! VMs unmanaged.

use super::local_repository::LocalRepository;
use crate::arguments::bidder::IdentityFlags;
use crate::serve::relay_exposure;
use anyhow::{Context, Result, ensure};
use atproto::{
    AtIdentifier, Did, Handle, HandleResolution, HttpClient, HttpOptions, Resolver, ResolverOptions, Secret,
};
use atproto_server::LocalNetwork;
use bidder::{IDENTITY_NAME, SignIn, Status};
use controller_runtime::Client;
use market::{Kind, Network, Repository, Table};
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use store::Store;
use tokio::net::TcpListener;
use vault::Vault;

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
        flags: &IdentityFlags,
        client: &Client,
        store: Arc<dyn Store>,
        vault: &Arc<dyn Vault>,
        repository_port: &mut u16,
    ) -> Result<Self> {
        let http = HttpOptions { allowed_networks: flags.atproto_networks.clone(), ..HttpOptions::default() };
        let handles = flags.handle_resolver.clone().map_or(HandleResolution::DnsAndHttps, HandleResolution::Service);
        let resolver = Resolver::new(HttpClient::new(http), ResolverOptions::new(flags.plc_url.clone(), handles));
        let previous = Table::<Status>::new(client.clone(), Kind::MarketIdentity).get(IDENTITY_NAME).await?;
        let previous = previous.as_ref().map(|object| &object.state);

        let Some(account) = &flags.account else {
            let local = LocalRepository::start(flags, store, &**vault, repository_port).await?;
            let repository = local.repository.clone();
            ensure_same_account(previous, repository.did())?;
            if let Some(client) = &local.relay_client {
                require_at_first_start(previous, relay_exposure::first_registration(client).await)?;
            }
            declare_operator(flags, &resolver, &local.resolver, &repository).await;
            require_at_first_start(previous, local.register(resolver.http(), &flags.plc_url).await)?;
            return Ok(Self {
                resolver,
                repository,
                handle: None,
                sign_in: None,
                local_repository: Some(local.server),
                relay_client: local.relay_client,
            });
        };

        let (did, handle) = resolve(&resolver, account, previous).await?;
        let (repository, sign_in) = if let Some(file) = &flags.password_file {
            let repository = Repository::password(resolver.clone(), did, read_password(file)?);
            let access = repository.check_access(&market::scopes::bidder()).await;
            require_at_first_start(previous, access.with_context(|| format!("cannot use --account {account}")))?;
            (repository, None)
        } else {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, flags.sign_in_port.unwrap_or(0))).await;
            let listener = listener.context("cannot serve the sign-in page; change --sign-in-port")?;
            let sign_in = SignIn::new(listener, resolver.clone(), vault.clone()).map_err(anyhow::Error::from_boxed)?;
            (sign_in.repository(did), Some(sign_in))
        };
        declare_operator(flags, &resolver, &resolver, &repository).await;
        Ok(Self { resolver, repository, handle, sign_in, local_repository: None, relay_client: None })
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

/// If `flags.operator` is set, publishes that the bidder acts for that account. `resolver` looks up the operator, and
/// `own_resolver` looks up the bidder.
///
/// A failure is only logged, because most account servers require an emailed token for this change.
async fn declare_operator(
    flags: &IdentityFlags,
    resolver: &Resolver,
    own_resolver: &Resolver,
    repository: &Repository,
) {
    let Some(operator) = &flags.operator else { return };
    let declare = async {
        let (did, network) = (resolver.resolve(operator).await?.did, Network::new(own_resolver.clone(), None));
        anyhow::Ok(market::trust::set_agent_of(&network, repository, &did, true, None).await?)
    };
    match declare.await {
        Ok(()) => tracing::info!("to confirm this bidder, {operator} runs `identity associate {}`", repository.did()),
        Err(error) => tracing::warn!("cannot declare the operator: {error:#}; use `identity agent-of add {operator}`"),
    }
}
