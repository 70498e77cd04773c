//! Decides which accounts may use the gateway, the public API and web console.
//!
//! The operator lists AT Protocol accounts by permanent ID (DID) or by user name (handle). A listed handle stands for
//! the account that first used it here, also after that account has changed its handle.
//!
//! Accounts that are listed as *vouchers* may also invite other users. An invitation (a *vouch*) is a public record on
//! the inviter's data server (PDS). The gateway fetches that record and briefly caches the result.
//!
//! None of this admits a person who signs in through an issuer. Only the rules of that issuer do; see `people`. The
//! operator account is always admitted.

mod holders;
mod people;

use self::holders::Holders;
use self::people::People;
use crate::issuers::AccessLevel;
use crate::{ErrorKind, Options, Result};
use atproto::{AtIdentifier, Did, Handle, ResolveError, Resolver, xrpc};
use market::{AccountStatus, Network};
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use vault::Vault;

/// A record in this collection vouches for the DID that is its key.
const VOUCH_COLLECTION: &str = "sh.tangled.graph.vouch";
const ABSENT_RECORD_ERRORS: [&str; 3] = ["RecordNotFound", "RepoNotFound", "RepoTakendown"];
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

    /// Whether the rules admit any account besides the operator account.
    pub fn admits_accounts(&self) -> bool {
        self.policy.anyone || self.listed().next().is_some()
    }

    pub(crate) fn admits_atproto_accounts(&self) -> bool {
        self.policy.anyone
            || self.listed().any(|listed| !matches!(listed, AtIdentifier::Did(did) if !did.is_atproto_account()))
    }

    fn listed(&self) -> impl Iterator<Item = &AtIdentifier> {
        self.policy.accounts.iter().chain(&self.policy.vouchers).chain(&self.operators)
    }

    fn lists_handle(&self, handle: &Handle) -> bool {
        self.listed().any(|listed| matches!(listed, AtIdentifier::Handle(listed) if listed == handle))
    }
}

/// The relation of an account to the listed handles.
enum HandleMatch {
    /// It holds one of them.
    Holder,
    /// It has a listed handle now, but another account is the holder.
    Successor(Handle),
    /// Its current handle cannot be resolved at the moment.
    Unresolved(ResolveError),
    None,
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
    holders: Holders,
    pub(crate) people: People,
    vouched: Mutex<HashMap<Did, Decision>>,
}

impl PolicyChecker {
    pub(crate) fn new(options: &Options, resolver: Resolver, vault: Arc<dyn Vault>) -> Self {
        let fixed = || watch::channel(Arc::new(AccessRules::of(options))).1;
        Self {
            rules: options.access_updates.clone().unwrap_or_else(fixed),
            resolver,
            holders: Holders::new(vault.clone()),
            people: People::new(vault, options.issuers.clone()),
            vouched: Mutex::default(),
        }
    }

    /// Returns the current rules.
    pub(crate) fn rules(&self) -> Arc<AccessRules> {
        self.rules.borrow().clone()
    }

    /// Returns a receiver that is notified of each later change of the rules.
    pub(crate) fn watch_rules(&self) -> watch::Receiver<Arc<AccessRules>> {
        let mut receiver = self.rules.clone();
        receiver.mark_unchanged();
        receiver
    }

    /// Fails unless the account is admitted. `verified_handle` is the one from its last sign-in.
    pub(crate) async fn check(&self, did: &Did, verified_handle: Option<&Handle>) -> Result<()> {
        self.check_level(did, verified_handle, AccessLevel::Sessions).await
    }

    /// Like [`Self::check`], for a use of the account that does not need a recent sign-in at its issuer.
    pub(crate) async fn check_level(
        &self,
        did: &Did,
        verified_handle: Option<&Handle>,
        level: AccessLevel,
    ) -> Result<()> {
        if did.is_operator() {
            return Ok(());
        }
        if did.is_from_issuer() {
            return self.people.check(did, level).await;
        }
        let rules = self.rules();
        if rules.policy.anyone || rules.listed().any(|listed| is_did(listed, did)) {
            return Ok(());
        }
        let handle_match = self.match_handles(&rules, did, verified_handle).await?;
        if matches!(handle_match, HandleMatch::Holder) || self.is_vouched(&rules, did).await? {
            return Ok(());
        }
        Err(match handle_match {
            HandleMatch::Unresolved(error) => ErrorKind::ClusterUnavailable.with(error),
            HandleMatch::Successor(handle) => ErrorKind::Forbidden.with(format!(
                "this gateway has admitted an earlier holder of the handle {handle}; ask its operator to admit {did}"
            )),
            HandleMatch::Holder | HandleMatch::None => ErrorKind::Forbidden
                .with(format!("{did} is not allowed to use this gateway; ask its operator for access")),
        })
    }

    /// Whether it is the operator account, or the rules name it as an operator. `verified_handle` is the one from its
    /// last sign-in.
    pub(crate) async fn is_operator(&self, did: &Did, verified_handle: Option<&Handle>) -> Result<bool> {
        if did.is_operator() {
            return Ok(true);
        }
        for operator in &self.rules().operators {
            let is_match = match operator {
                AtIdentifier::Did(listed) => listed == did,
                AtIdentifier::Handle(handle) => match self.holders.all().await?.get(handle) {
                    Some(holder) => holder == did,
                    None if verified_handle == Some(handle) => {
                        self.claim_handle(handle, did).await?.as_ref() == Some(did)
                    }
                    None => false,
                },
            };
            if is_match {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Lets a handle that is listed again stand for the account that has it then.
    pub(crate) async fn release_unlisted_handles(&self) -> Result<()> {
        self.holders.retain(|handle| self.rules().lists_handle(handle)).await
    }

    async fn match_handles(
        &self,
        rules: &AccessRules,
        did: &Did,
        verified_handle: Option<&Handle>,
    ) -> Result<HandleMatch> {
        if !rules.listed().any(|listed| matches!(listed, AtIdentifier::Handle(_))) {
            return Ok(HandleMatch::None);
        }
        let holders = self.holders.all().await?;
        if holders.iter().any(|(handle, holder)| holder == did && rules.lists_handle(handle)) {
            return Ok(HandleMatch::Holder);
        }
        if let Some(handle) = verified_handle
            && rules.lists_handle(handle)
            && !holders.contains_key(handle)
        {
            // A session works during a resolver outage, and if the handle was given up before it got a holder.
            if self.claim_handle(handle, did).await?.is_none_or(|holder| holder == *did) {
                return Ok(HandleMatch::Holder);
            }
        }
        let handle = match self.current_listed_handle(rules, did).await {
            Ok(Some(handle)) => handle,
            Err(error @ ResolveError::Unavailable { .. }) => return Ok(HandleMatch::Unresolved(error)),
            Ok(None) | Err(_) => return Ok(HandleMatch::None),
        };
        let is_holder = self.holders.record(&handle, did).await? == *did;
        Ok(if is_holder { HandleMatch::Holder } else { HandleMatch::Successor(handle) })
    }

    /// Makes `did` the holder of a handle that has none. Returns the holder, or `None` if the handle does not resolve
    /// to `did` now.
    async fn claim_handle(&self, handle: &Handle, did: &Did) -> Result<Option<Did>> {
        match self.resolver.resolve(&handle.clone().into()).await {
            Ok(identity) if identity.did == *did => self.holders.record(handle, did).await.map(Some),
            _ => Ok(None),
        }
    }

    /// Returns the handle that the DID claims, if the rules list it and it resolves back to the DID.
    async fn current_listed_handle(&self, rules: &AccessRules, did: &Did) -> Result<Option<Handle>, ResolveError> {
        let claimed = self.resolver.resolve_did(did).await?.claimed_handle();
        let Some(handle) = claimed.filter(|handle| rules.lists_handle(handle)) else { return Ok(None) };
        let identity = self.resolver.resolve(&handle.clone().into()).await?;
        Ok((identity.did == *did).then_some(handle))
    }

    /// Returns the DID that an entry of the rules stands for.
    async fn listed_did(&self, listed: &AtIdentifier) -> Result<Did, runtime::BoxError> {
        match listed {
            AtIdentifier::Did(did) => Ok(did.clone()),
            AtIdentifier::Handle(handle) => match self.holders.all().await?.get(handle) {
                Some(holder) => Ok(holder.clone()),
                None => {
                    let identity = self.resolver.resolve(listed).await?;
                    Ok(self.holders.record(handle, &identity.did).await?)
                }
            },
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
        let voucher = self.listed_did(voucher).await?;
        if let Some(is_vouched) = self.read_vouch(&voucher, subject).await? {
            return Ok(is_vouched);
        }
        // A PDS that the voucher has left also reports an absent record. This call resolves the DID again.
        match Network::new(self.resolver.clone(), None).account_status(&voucher).await? {
            AccountStatus::Active => Ok(self.read_vouch(&voucher, subject).await? == Some(true)),
            AccountStatus::Deactivated => Err("the account is deactivated, or is moving to another PDS".into()),
            AccountStatus::TakenDown | AccountStatus::Deleted | AccountStatus::Tombstoned => Ok(false),
        }
    }

    /// Returns `None` if the PDS has no record about `subject`.
    async fn read_vouch(&self, voucher: &Did, subject: &Did) -> Result<Option<bool>, runtime::BoxError> {
        let Some(pds) = self.resolver.resolve_did(voucher).await?.pds() else { return Ok(Some(false)) };
        let call = xrpc::Call::query("com.atproto.repo.getRecord")
            .param("repo", voucher)
            .param("collection", VOUCH_COLLECTION)
            .param("rkey", subject)
            .max_response_bytes(MAX_VOUCH_BYTES);
        match xrpc::Client::new(self.resolver.http().clone(), pds).call::<Value>(&call).await {
            Ok(record) => Ok(Some(record["value"].is_object() && record["value"]["kind"] != "denounce")),
            // A deactivated repository or the 404 of a proxy is an outage, for which the sweep must revoke nothing.
            Err(xrpc::Error::Status { error, .. }) if ABSENT_RECORD_ERRORS.contains(&error.as_str()) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) fn expire(&self, now: Instant) {
        self.vouched.lock().retain(|_, decision| decision.expiry > now);
    }
}

fn is_did(listed: &AtIdentifier, did: &Did) -> bool {
    matches!(listed, AtIdentifier::Did(listed) if listed == did)
}
