//! Decides which accounts may use the gateway, the public API and web console.
//!
//! The operator lists AT Protocol accounts by permanent ID (DID) or by user name (handle).
//!
//! Accounts that are listed as *vouchers* may also invite other users. An invitation (a *vouch*) is a public record on
//! the inviter's data server (PDS). The gateway fetches that record and briefly caches the result.

use crate::{ErrorKind, Options, Result};
use atproto::{AtIdentifier, Did, Handle, ResolveError, Resolver, xrpc};
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// A record in this collection vouches for the DID that is its key.
const VOUCH_COLLECTION: &str = "sh.tangled.graph.vouch";
const MAX_VOUCH_BYTES: usize = 64 << 10;
const VOUCHED_TTL: Duration = Duration::from_secs(30);
const NOT_VOUCHED_TTL: Duration = Duration::from_secs(2);
const MAX_CACHED_DECISIONS: usize = 4096;

/// The accounts that may use the gateway. The default admits none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SignInPolicy {
    /// Admits every account.
    pub anyone: bool,
    /// Admits these accounts.
    pub accounts: Vec<AtIdentifier>,
    /// Admits these accounts and those that they vouch for. Vouches are not transitive.
    pub vouchers: Vec<AtIdentifier>,
}

/// The rules for accounts that can change while the gateway runs. The default admits none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AccessRules {
    /// The accounts that may use the gateway.
    pub policy: SignInPolicy,
    /// The accounts that may manage all accounts. They may use the gateway regardless of `policy`.
    pub operators: Vec<AtIdentifier>,
    /// The maximum number of accounts.
    pub max_accounts: usize,
    /// The value of `spec.nodes.cpus` that an account can set.
    pub max_node_cpus: u32,
    /// The value of `spec.nodes.memoryMiB` that an account can set.
    pub max_node_memory_mib: u32,
}

impl AccessRules {
    fn of(options: &Options) -> Self {
        Self {
            policy: options.policy.clone(),
            operators: options.operators.clone(),
            max_accounts: options.limits.accounts,
            max_node_cpus: options.limits.node_cpus,
            max_node_memory_mib: options.limits.node_memory_mib,
        }
    }

    fn listed(&self) -> impl Iterator<Item = &AtIdentifier> {
        self.policy.accounts.iter().chain(&self.policy.vouchers).chain(&self.operators)
    }

    fn lists(&self, did: &Did, handle: Option<&Handle>) -> bool {
        self.listed().any(|listed| match listed {
            AtIdentifier::Did(listed) => listed == did,
            AtIdentifier::Handle(listed) => Some(listed) == handle,
        })
    }
}

/// The cached result of a search for a vouch.
struct Decision {
    is_vouched: bool,
    expiry: Instant,
    /// The rules whose vouchers were searched. The result is void under others.
    rules: Arc<AccessRules>,
}

pub(crate) struct PolicyChecker {
    rules: watch::Receiver<Arc<AccessRules>>,
    resolver: Resolver,
    vouched: Mutex<HashMap<Did, Decision>>,
}

impl PolicyChecker {
    pub(crate) fn new(options: &Options, resolver: Resolver) -> Self {
        let fixed = || watch::channel(Arc::new(AccessRules::of(options))).1;
        Self { rules: options.access_updates.clone().unwrap_or_else(fixed), resolver, vouched: Mutex::default() }
    }

    /// Returns the current rules.
    pub(crate) fn rules(&self) -> Arc<AccessRules> {
        self.rules.borrow().clone()
    }

    /// Fails unless the account is admitted. A listed `verified_handle` is accepted without a lookup.
    pub(crate) async fn check(&self, did: &Did, verified_handle: Option<&Handle>) -> Result<()> {
        let rules = self.rules();
        if rules.policy.anyone || rules.lists(did, verified_handle) {
            return Ok(());
        }
        let listed = self.has_listed_handle(&rules, did).await;
        if listed == Ok(true) || self.is_vouched(&rules, did).await? {
            return Ok(());
        }
        Err(match listed {
            Err(error @ ResolveError::Unavailable { .. }) => ErrorKind::ClusterUnavailable.with(error),
            _ => ErrorKind::Forbidden
                .with(format!("{did} is not allowed to use this gateway; ask its operator for access")),
        })
    }

    /// Whether the DID claims a handle that the policy lists, and that handle resolves back to the DID.
    async fn has_listed_handle(&self, rules: &AccessRules, did: &Did) -> Result<bool, ResolveError> {
        if !rules.listed().any(|listed| matches!(listed, AtIdentifier::Handle(_))) {
            return Ok(false);
        }
        match self.resolver.resolve_did(did).await?.claimed_handle() {
            Some(handle) if rules.lists(did, Some(&handle)) => {
                Ok(self.resolver.resolve(&handle.into()).await?.did == *did)
            }
            _ => Ok(false),
        }
    }

    async fn is_vouched(&self, rules: &Arc<AccessRules>, did: &Did) -> Result<bool> {
        let is_valid = |decision: &&Decision| decision.expiry > Instant::now() && Arc::ptr_eq(&decision.rules, rules);
        if let Some(decision) = self.vouched.lock().get(did).filter(is_valid) {
            return Ok(decision.is_vouched);
        }
        let is_vouched = self.find_vouch(rules, did).await?;
        let mut cache = self.vouched.lock();
        if cache.len() < MAX_CACHED_DECISIONS {
            let expiry = Instant::now() + if is_vouched { VOUCHED_TTL } else { NOT_VOUCHED_TTL };
            cache.insert(did.clone(), Decision { is_vouched, expiry, rules: rules.clone() });
        }
        Ok(is_vouched)
    }

    /// A failed lookup is an error only if no other voucher admits the account.
    async fn find_vouch(&self, rules: &AccessRules, did: &Did) -> Result<bool> {
        let mut result = Ok(false);
        for voucher in &rules.policy.vouchers {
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
        self.vouched.lock().retain(|_, decision| decision.expiry > now);
    }
}
