//! Decides which accounts may use the gateway, the public API and web console.
//!
//! The operator lists AT Protocol accounts by permanent ID (DID) or by user name (handle).
//!
//! Accounts that are listed as *vouchers* may also invite other users. An invitation (a *vouch*) is a public record on
//! the inviter's data server (PDS). The gateway fetches that record and briefly caches the result.

use crate::{ErrorKind, Result};
use atproto::{AtIdentifier, Did, Handle, ResolveError, Resolver, xrpc};
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// A record in this collection vouches for the DID that is its key.
const VOUCH_COLLECTION: &str = "sh.tangled.graph.vouch";
const MAX_VOUCH_BYTES: usize = 64 << 10;
const VOUCHED_TTL: Duration = Duration::from_secs(30);
const NOT_VOUCHED_TTL: Duration = Duration::from_secs(2);
const MAX_CACHED_DECISIONS: usize = 4096;

/// The accounts that may use the gateway. The default admits none.
#[derive(Clone, Debug, Default)]
pub struct SignInPolicy {
    /// Admits every account.
    pub anyone: bool,
    /// Admits these accounts.
    pub accounts: Vec<AtIdentifier>,
    /// Admits these accounts and those that they vouch for. Vouches are not transitive.
    pub vouchers: Vec<AtIdentifier>,
}

impl SignInPolicy {
    fn listed(&self) -> impl Iterator<Item = &AtIdentifier> {
        self.accounts.iter().chain(&self.vouchers)
    }

    fn lists(&self, did: &Did, handle: Option<&Handle>) -> bool {
        self.listed().any(|listed| match listed {
            AtIdentifier::Did(listed) => listed == did,
            AtIdentifier::Handle(listed) => Some(listed) == handle,
        })
    }
}

pub(crate) struct PolicyChecker {
    policy: SignInPolicy,
    resolver: Resolver,
    /// Whether a DID has a vouch, and when that result expires.
    vouched: Mutex<HashMap<Did, (bool, Instant)>>,
}

impl PolicyChecker {
    pub(crate) fn new(policy: SignInPolicy, resolver: Resolver) -> Self {
        Self { policy, resolver, vouched: Mutex::default() }
    }

    /// Fails unless the account is admitted. A listed `verified_handle` is accepted without a lookup.
    pub(crate) async fn check(&self, did: &Did, verified_handle: Option<&Handle>) -> Result<()> {
        if self.policy.anyone || self.policy.lists(did, verified_handle) {
            return Ok(());
        }
        let listed = self.has_listed_handle(did).await;
        if listed == Ok(true) || self.is_vouched(did).await? {
            return Ok(());
        }
        Err(match listed {
            Err(error @ ResolveError::Unavailable { .. }) => ErrorKind::ClusterUnavailable.with(error),
            _ => ErrorKind::Forbidden
                .with(format!("{did} is not allowed to use this gateway; ask its operator for access")),
        })
    }

    /// Whether the DID claims a handle that the policy lists, and that handle resolves back to the DID.
    async fn has_listed_handle(&self, did: &Did) -> Result<bool, ResolveError> {
        if !self.policy.listed().any(|listed| matches!(listed, AtIdentifier::Handle(_))) {
            return Ok(false);
        }
        match self.resolver.resolve_did(did).await?.claimed_handle() {
            Some(handle) if self.policy.lists(did, Some(&handle)) => {
                Ok(self.resolver.resolve(&handle.into()).await?.did == *did)
            }
            _ => Ok(false),
        }
    }

    async fn is_vouched(&self, did: &Did) -> Result<bool> {
        if let Some((vouched, _)) = self.vouched.lock().get(did).filter(|(_, expiry)| *expiry > Instant::now()) {
            return Ok(*vouched);
        }
        let vouched = self.find_vouch(did).await?;
        let mut cache = self.vouched.lock();
        if cache.len() < MAX_CACHED_DECISIONS {
            cache.insert(did.clone(), (vouched, Instant::now() + if vouched { VOUCHED_TTL } else { NOT_VOUCHED_TTL }));
        }
        Ok(vouched)
    }

    /// A failed lookup is an error only if no other voucher admits the account.
    async fn find_vouch(&self, did: &Did) -> Result<bool> {
        let mut result = Ok(false);
        for voucher in &self.policy.vouchers {
            match self.fetch_vouch(voucher, did).await {
                Ok(true) => return Ok(true),
                Ok(false) => {}
                Err(error) => {
                    result =
                        Err(ErrorKind::ClusterUnavailable
                            .with(format!("cannot read the vouches of {voucher}: {error}")));
                }
            }
        }
        result
    }

    async fn fetch_vouch(&self, voucher: &AtIdentifier, subject: &Did) -> Result<bool, runtime::BoxError> {
        let voucher = self.resolver.resolve(voucher).await?;
        let Some(pds) = voucher.document.pds() else { return Ok(false) };
        let call = xrpc::Call::query("com.atproto.repo.getRecord")
            .param("repo", &voucher.did)
            .param("collection", VOUCH_COLLECTION)
            .param("rkey", subject)
            .max_response_bytes(MAX_VOUCH_BYTES);
        match xrpc::Client::new(self.resolver.http().clone(), pds).call::<Value>(&call).await {
            Ok(record) => Ok(record["value"].is_object() && record["value"]["kind"] != "denounce"),
            Err(xrpc::Error::Status { status, .. }) if matches!(status.as_u16(), 400 | 404) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) fn expire(&self, now: Instant) {
        self.vouched.lock().retain(|_, (_, expiry)| *expiry > now);
    }
}
