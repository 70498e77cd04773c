//! Starts and administers a local AT Protocol network, for development and tests.

use crate::db::Db;
use crate::error::{Error, Result};
use crate::pds::Pds;
use crate::relay::Relay;
use crate::{AccountState, Listeners, Options, RateLimitUsage, RateLimits, pds, plc, relay, web};
use atproto::http::Request;
use atproto::oauth::schedule::Lifetimes;
use atproto::service_auth::Claims;
use atproto::{Did, Handle, HandleResolution, HttpClient, Resolver, ResolverOptions, Secret, SigningKey, Url};
use runtime::Shutdown;
use std::sync::Arc;
use std::time::Duration;
use store::Store;
use tokio::sync::mpsc;

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
const SERVICE_TOKEN_LIFETIME: Duration = Duration::from_secs(240);

/// An account on the local PDS.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Account {
    /// The `did:plc`.
    pub did: Did,
    /// The handle.
    pub handle: Handle,
}

/// A running PLC directory, PDS and relay. Dropping it stops them.
pub struct LocalNetwork {
    pds: Arc<Pds>,
    relay_url: Url,
    resolver_options: ResolverOptions,
    stop: StopOnDrop,
    /// Closes when the last task has released the store.
    store_released: mpsc::Receiver<()>,
}

struct StopOnDrop(Shutdown);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.trigger();
    }
}

impl LocalNetwork {
    /// Starts the services on the current tokio runtime. They use only keys under [`KEY_PREFIX`](crate::KEY_PREFIX).
    pub async fn start(store: Arc<dyn Store>, listeners: Listeners, options: Options) -> Result<Self> {
        let (db, store_released) = Db::open(store).await?;
        let stop = StopOnDrop(Shutdown::new());
        let resolver_options =
            ResolverOptions::new(listeners.plc.url, HandleResolution::Service(listeners.pds.url.clone()));
        let pds = Pds::start(db.clone(), listeners.pds.url, options, &stop.0).await?;
        web::serve(listeners.plc.socket, plc::router(pds.directory.clone()), &stop.0);
        web::serve(listeners.pds.socket, pds::router(pds.clone()), &stop.0);
        let resolver = Resolver::new(pds.http.clone(), resolver_options.clone());
        let relay = Relay::start(db, resolver, pds.url.clone(), &pds.options, &stop.0).await?;
        web::serve(listeners.relay.socket, relay::router(relay), &stop.0);
        Ok(Self { pds, relay_url: listeners.relay.url, resolver_options, stop, store_released })
    }

    /// Starts a network in memory on free loopback ports, usually with [`Options::for_tests`].
    pub async fn in_memory(options: Options) -> Result<Self> {
        let listeners = Listeners::loopback().await.map_err(Error::internal)?;
        Self::start(Arc::new(store::Memory::new(Default::default())), listeners, options).await
    }

    /// Returns the URL of the PLC directory.
    pub fn plc_url(&self) -> &Url {
        &self.resolver_options.plc_url
    }

    /// Returns the URL of the PDS, which also resolves handles.
    pub fn pds_url(&self) -> &Url {
        &self.pds.url
    }

    /// Returns the URL of the relay.
    pub fn relay_url(&self) -> &Url {
        &self.relay_url
    }

    /// Creates a resolver for this network, with an empty cache.
    pub fn resolver(&self) -> Resolver {
        Resolver::new(self.pds.http.clone(), self.resolver_options.clone())
    }

    /// Replaces the rate limits of the PDS, which starts without any, and resets their counters.
    pub fn set_rate_limits(&self, limits: RateLimits) {
        self.pds.rate_limits.reset(limits);
    }

    /// Returns the totals that the rate limits have counted. The PDS counts even without limits.
    pub fn rate_limit_usage(&self) -> RateLimitUsage {
        self.pds.rate_limits.usage()
    }

    /// Creates an account such as `first.test`. If the handle exists, returns its account and keeps its password.
    pub async fn ensure_account(&self, handle: &str, password: &str) -> Result<Account> {
        let handle = Handle::from_input(handle)?;
        let did = match self.pds.create_account(&handle, Secret::new(password)).await? {
            Some(did) => did,
            None => self.pds.account(&handle.clone().into()).await?.did,
        };
        Ok(Account { did, handle })
    }

    /// Limits the OAuth sessions of public and of confidential clients, from their next refresh on. Pass
    /// [`Lifetimes::reference`] for the limits of the reference PDS. By default, only
    /// [`Options::refresh_token_lifetime`] applies.
    pub fn set_session_lifetimes(&self, public: Lifetimes, confidential: Lifetimes) {
        self.pds.set_session_lifetimes(public, confidential);
    }

    /// Lists the accounts that are not tombstoned, ordered by handle.
    pub async fn accounts(&self) -> Result<Vec<Account>> {
        self.pds.active_accounts().await
    }

    /// Signs a JWT with which the account can call `method` of the service `audience`. It is valid for four minutes.
    pub async fn service_token(&self, did: &Did, audience: &str, method: &str) -> Result<Secret> {
        Ok(Claims::new(did.clone(), audience, method, SERVICE_TOKEN_LIFETIME).sign(&self.signing_key(did).await?))
    }

    /// Returns an account's signing key, for example to sign a token with other [`Claims`].
    pub async fn signing_key(&self, did: &Did) -> Result<SigningKey> {
        Ok(self.pds.credentials(did).await?.signing_key)
    }

    /// Tombstones a DID, deletes its repository and keys, ends its sessions and frees its handle. Idempotent.
    pub async fn tombstone(&self, did: &Did) -> Result<()> {
        self.pds.tombstone(did).await
    }

    /// Deactivates, bans, deletes or restores an account. Its DID and its stored data remain.
    pub async fn set_account_state(&self, did: &Did, state: AccountState) -> Result<()> {
        self.pds.set_account_state(did, state).await
    }

    /// Moves an account to the PDS of `target`, with its records and password but without its sessions.
    ///
    /// The DID then points at that PDS in both directories, and the account's state here is [`AccountState::Migrated`].
    pub async fn migrate_account(&self, did: &Did, target: &Self) -> Result<()> {
        self.pds.migrate_account(did, &target.pds).await
    }

    /// Stops the services, and waits up to ten seconds until they have released the store and the sockets.
    pub async fn shutdown(mut self) {
        drop((self.stop, self.pds));
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, self.store_released.recv()).await.is_err() {
            tracing::warn!("the local atproto network still has open requests after its shutdown timeout");
        }
    }
}

/// Submits the local PDS's sign-in form without a browser, and approves the request.
///
/// Returns the client's callback URL without requesting it.
pub async fn submit_sign_in_form(
    http: &HttpClient,
    authorization_url: &Url,
    handle: &str,
    password: &str,
) -> Result<Url> {
    let fields = [("username", handle), ("password", password), ("decision", "approve")];
    let response = http.send(Request::form(authorization_url.clone(), &fields)).await.map_err(Error::unavailable)?;
    let callback = response.header("location").and_then(|location| location.parse().ok());
    callback.ok_or_else(|| {
        Error::new(response.status, "SignInFailed", format!("the sign-in form returned {}", response.status))
    })
}
