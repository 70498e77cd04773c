//! Authenticates a client against the keys of the account that its user name identifies.
//!
//! SSH cannot attach an explanation to a failed authentication. If the problem is not a wrong key, the gateway
//! therefore reports success to the client, and its session only prints the explanation. Such a connection has no
//! identity, and remains subject to the limits for unauthenticated connections.

use crate::limits::Permit;
use crate::server::Gateway;
use async_trait::async_trait;
use atproto::{AtIdentifier, Did};
use controller_runtime::CallBudget;
use market::Result;
use russh::keys::{Algorithm, PublicKey};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The time limit for resolving an account and reading its keys, including the wait for a free slot.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

/// The accounts that can log in. The message of each error is shown to the client.
#[async_trait]
pub trait Accounts: Send + Sync + 'static {
    /// Resolves a handle or DID, and returns the account's current keys. Any client can cause this call.
    async fn keys(&self, account: &AtIdentifier) -> Result<(Did, Vec<PublicKey>)>;

    /// Fails unless the account may rent VMs. Running sessions call this periodically. They end at any error that is
    /// not retryable.
    async fn admit(&self, account: &Did) -> Result<()>;

    /// Returns the logical cluster whose [owner](crate::Options::owners) serves the account. With `None`, this replica
    /// does.
    async fn logical_cluster(&self, account: &Did) -> Result<Option<String>>;

    /// Returns the budget that pays for the queued input of one connection. With `None`, nothing is charged.
    async fn budget(&self, account: &Did) -> Result<Option<CallBudget>>;
}

/// The account of a connection, or the explanation of why it has none.
pub(crate) type Identity = Result<Did, String>;

/// An account and its keys, or the explanation of why a user name has none.
type Lookup = Result<(Did, Vec<PublicKey>), String>;

/// The authentication state of one connection.
pub(crate) struct Login {
    gateway: Arc<Gateway>,
    address: IpAddr,
    /// The first user name and its keys. Other names are rejected, so a connection causes one lookup.
    lookup: Option<(String, Lookup)>,
    /// Held once an admitted account has authenticated.
    permit: Option<Permit<Did>>,
}

impl Login {
    pub(crate) fn new(gateway: Arc<Gateway>, address: IpAddr) -> Self {
        Self { gateway, address, lookup: None, permit: None }
    }

    /// Returns the explanation if no key could authenticate this user name.
    pub(crate) async fn obstacle(&mut self, user: &str) -> Option<String> {
        if self.lookup.is_none() {
            let timed_out = |_| Err("looking up the account took too long; try again later".to_owned());
            let found = tokio::time::timeout(LOOKUP_TIMEOUT, self.look_up(user)).await.unwrap_or_else(timed_out);
            self.lookup = Some((user.to_owned(), found));
        }
        self.lookup.as_ref()?.1.as_ref().err().cloned()
    }

    /// Returns the account if it has registered `key`. Call [`Self::obstacle`] first.
    pub(crate) fn owner_of(&self, user: &str, key: &PublicKey, signature_algorithm: &Algorithm) -> Option<Did> {
        let (first_user, Ok((did, keys))) = self.lookup.as_ref()? else { return None };
        let uses_sha1 = *signature_algorithm == Algorithm::Rsa { hash: None };
        let is_registered = keys.iter().any(|registered| registered.key_data() == key.key_data());
        (first_user == user && is_registered && !uses_sha1).then(|| did.clone())
    }

    /// Admits an account whose key the client has proved to hold.
    pub(crate) async fn complete(&mut self, did: Did) -> Identity {
        self.gateway.accounts.admit(&did).await.map_err(|error| error.message)?;
        let limit = self.gateway.options.connections_per_account;
        let full = || format!("too many connections; an account can have {limit}. Close one, or try again later");
        self.permit = Some(self.gateway.connections.try_acquire(&did).ok_or_else(full)?);
        self.gateway.failed_lookups.refund(self.address);
        Ok(did)
    }

    async fn look_up(&self, user: &str) -> Lookup {
        const USAGE: &str = "log in with your atproto handle or DID, as in `ssh alice.example.com@HOST`";
        let gateway = &self.gateway;
        let account =
            AtIdentifier::from_input(user).map_err(|_| format!("the user name is not an account; {USAGE}"))?;
        if !gateway.failed_lookups.try_take(self.address, Instant::now()) {
            return Err("too many failed logins from your address; wait a minute and try again".into());
        }
        let _slot = gateway.lookups.acquire().await;
        let (did, keys) = gateway.accounts.keys(&account).await.map_err(|error| error.message)?;
        // A new user has neither a key nor a sign-in. The reason for the refusal stays private until a key is proved.
        if keys.is_empty() && gateway.accounts.admit(&did).await.is_err() {
            return Err(format!("{account} has no SSH key; sign in at {} and add one", gateway.options.console_url));
        }
        Ok((did, keys))
    }
}
