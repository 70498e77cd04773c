//! The credentials with which guests authenticate to the bidder.
//!
//! A guest boots with two credentials, which are stored in the vault. The *role* is its login name. The *bind secret*
//! lets it register one SSH key.
//!
//! Challenges and login tokens are kept only in memory. A guest logs in again after the bidder restarts.

use crate::unavailable;
use atproto::{Secret, random_bytes, sha256};
use data_encoding::HEXLOWER;
use market_protocol::{ErrorKind, Result, StrongRef};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{MappedMutexGuard, Mutex, MutexGuard};
use vault::{Expected, Vault};

const VAULT_PREFIX: &str = "bidder/guests/";
const MAX_TOKENS_PER_SET: usize = 8;
const RATE_WINDOW: Duration = Duration::from_secs(10);
const MAX_REQUESTS_PER_WINDOW: u32 = 100;

/// The durable credentials of a guest.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Guest {
    pub(crate) vm_id: String,
    pub(crate) bid_name: String,
    pub(crate) accept: StrongRef,
    /// Random, so that other guests cannot use up this guest's challenges or rate limit.
    pub(crate) role: String,
    pub(crate) bind_secret: Secret,
    /// The registered key, in OpenSSH format.
    pub(crate) host_key: Option<String>,
}

/// A guest and its in-memory login state.
pub(crate) struct Session {
    pub(crate) guest: Guest,
    pub(crate) challenges: TokenSet,
    pub(crate) login_tokens: TokenSet,
    window_start: Instant,
    requests_in_window: u32,
}

impl Session {
    fn new(guest: Guest) -> Self {
        Self {
            guest,
            challenges: TokenSet::default(),
            login_tokens: TokenSet::default(),
            window_start: Instant::now(),
            requests_in_window: 0,
        }
    }

    /// Counts a request, and returns whether it is within the rate limit.
    pub(crate) fn admit_request(&mut self) -> bool {
        if self.window_start.elapsed() >= RATE_WINDOW {
            self.window_start = Instant::now();
            self.requests_in_window = 0;
        }
        self.requests_in_window = self.requests_in_window.saturating_add(1);
        self.requests_in_window <= MAX_REQUESTS_PER_WINDOW
    }
}

/// The hashes and expiry times of the most recently issued random tokens.
#[derive(Default)]
pub(crate) struct TokenSet(VecDeque<([u8; 32], Instant)>);

impl TokenSet {
    pub(crate) fn issue(&mut self, lifetime: Duration) -> String {
        let token = atproto::random_token();
        self.0.push_front((sha256(&token), Instant::now() + lifetime));
        self.0.truncate(MAX_TOKENS_PER_SET);
        token
    }

    pub(crate) fn contains(&self, token: &str) -> bool {
        self.position(token).is_some()
    }

    /// Invalidates a token, and returns whether it was valid.
    pub(crate) fn consume(&mut self, token: &str) -> bool {
        self.position(token).and_then(|index| self.0.remove(index)).is_some()
    }

    fn position(&self, token: &str) -> Option<usize> {
        let wanted = sha256(token);
        let now = Instant::now();
        self.0.iter().position(|(hash, expires_at)| *hash == wanted && now < *expires_at)
    }
}

/// The credentials of all guests.
pub(crate) struct Guests {
    vault: Arc<dyn Vault>,
    /// Keyed by VM ID. The lock is held during vault writes, so that the two stay consistent.
    sessions: Mutex<BTreeMap<String, Session>>,
}

impl Guests {
    pub(crate) async fn load(vault: Arc<dyn Vault>) -> Result<Self> {
        let mut sessions = BTreeMap::new();
        for path in vault.list(VAULT_PREFIX).await.map_err(unavailable)? {
            let Some(stored) = vault.get(&path).await.map_err(unavailable)? else { continue };
            let guest: Guest = serde_json::from_slice(stored.value.expose())
                .map_err(|_| unavailable(format!("the vault entry {path} has an unknown format")))?;
            sessions.insert(guest.vm_id.clone(), Session::new(guest));
        }
        Ok(Self { vault, sessions: Mutex::new(sessions) })
    }

    /// Returns the credentials of a VM, and generates them on the first call.
    pub(crate) async fn register(&self, vm_id: &str, bid_name: &str, accept: &StrongRef) -> Result<Guest> {
        let mut sessions = self.sessions.lock().await;
        if let Some(session) = sessions.get(vm_id) {
            return Ok(session.guest.clone());
        }
        let guest = Guest {
            vm_id: vm_id.into(),
            bid_name: bid_name.into(),
            accept: accept.clone(),
            role: HEXLOWER.encode(&random_bytes::<16>()),
            bind_secret: Secret::new(HEXLOWER.encode(&random_bytes::<32>())),
            host_key: None,
        };
        self.store(&guest).await?;
        sessions.insert(vm_id.into(), Session::new(guest.clone()));
        Ok(guest)
    }

    /// Locks all sessions, and returns the one whose guest matches.
    pub(crate) async fn find(&self, matches: impl Fn(&Guest) -> bool) -> Option<MappedMutexGuard<'_, Session>> {
        let sessions = self.sessions.lock().await;
        MutexGuard::try_map(sessions, |sessions| sessions.values_mut().find(|session| matches(&session.guest))).ok()
    }

    /// Registers a guest's key. The same key can be registered again, because the first response may have been lost.
    pub(crate) async fn bind(&self, session: &mut Session, host_key: &str) -> Result<()> {
        match &session.guest.host_key {
            Some(bound) if bound == host_key => Ok(()),
            Some(_) => Err(ErrorKind::Forbidden.error("the bind secret has already been used for another key")),
            None => {
                let guest = Guest { host_key: Some(host_key.into()), ..session.guest.clone() };
                self.store(&guest).await?;
                session.guest = guest;
                Ok(())
            }
        }
    }

    /// Deletes the credentials of a VM, if it has any.
    pub(crate) async fn remove(&self, vm_id: &str) -> Result<()> {
        let mut sessions = self.sessions.lock().await;
        sessions.remove(vm_id);
        self.vault.delete(&format!("{VAULT_PREFIX}{vm_id}"), Expected::Any).await.map(drop).map_err(unavailable)
    }

    async fn store(&self, guest: &Guest) -> Result<()> {
        let path = format!("{VAULT_PREFIX}{}", guest.vm_id);
        let value = json!(guest).to_string();
        self.vault.put(&path, value.as_bytes(), Expected::Any).await.map(drop).map_err(unavailable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_expire_and_the_oldest_is_evicted() {
        let mut set = TokenSet::default();
        let expired = set.issue(Duration::ZERO);
        assert!(!set.contains(&expired));
        let tokens: Vec<_> = (0..=MAX_TOKENS_PER_SET).map(|_| set.issue(Duration::from_secs(3600))).collect();
        assert!(!set.contains(&tokens[0]));
        assert!(tokens[1..].iter().all(|token| set.consume(token) && !set.contains(token)));
    }
}
