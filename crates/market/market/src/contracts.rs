//! The requester's [`Role`]. It keeps one [`Contract`] per VM, for any number of accounts.
//!
//! Keys and sessions are loaded on demand, so an account without contracts uses no memory, task or socket.

use crate::network::{Reads, Search};
use crate::{
    Driver, ErrorKind, Inputs, Kind, Object, ReleaseRequest, Repository, Result, Role, Sources, name_hash, scopes,
    secrets, unavailable,
};
use async_trait::async_trait;
use atproto::{Did, Url, oauth};
use jiff::Timestamp;
use market_protocol::outbox::{Action, Outbox};
use market_protocol::records::KeyBinding;
use market_protocol::requester::{Context, Contract, Options, Spec, Step};
use market_protocol::{Facts, Message, MessageKind, Signer, StrongRef, rkey};
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use vault::{Expected, Vault};

/// Marks a contract whose outcome is no longer needed.
const RELEASED_ANNOTATION: &str = "market.socialweb.computer/released";
/// Marks a contract whose object the operator has deleted.
const DELETION_ANNOTATION: &str = "market.socialweb.computer/deletion-requested";

/// A requester's contracts. Each is named after [`Spec::name`].
pub type Contracts = Driver<Requester>;

/// Provides access to the accounts for which a requester acts.
#[async_trait]
pub trait Accounts: Send + Sync + 'static {
    /// Returns write access to an account's records.
    async fn repository(&self, did: &Did) -> Result<Repository>;
}

#[async_trait]
impl Accounts for oauth::Client {
    async fn repository(&self, did: &Did) -> Result<Repository> {
        Ok(Repository::oauth(self.clone(), did.clone()))
    }
}

#[async_trait]
impl Accounts for Repository {
    async fn repository(&self, did: &Did) -> Result<Repository> {
        if did != self.did() {
            return Err(ErrorKind::Forbidden.error(format!("{did} is not signed in")));
        }
        Ok(self.clone())
    }
}

/// A requester's accounts and configuration.
pub struct Requester {
    /// The accounts.
    pub accounts: Arc<dyn Accounts>,
    /// Holds one signing key per account.
    pub vault: Arc<dyn Vault>,
    /// The callback and the timeouts.
    pub options: Options,
    /// The AT Protocol relays on which to search for bidders.
    pub relays: Vec<Url>,
    /// Bidders to consider even if no AT Protocol relay lists them.
    pub bidders: Vec<Did>,
}

/// The status of the MarketIdentity of an account for which a requester acts.
#[derive(Serialize)]
struct IdentityStatus<'a> {
    did: &'a Did,
    /// Empty if the account has none.
    handle: String,
    role: &'static str,
    phase: IdentityPhase,
    message: &'a str,
}

#[derive(Serialize)]
enum IdentityPhase {
    Ready,
    SignInRequired,
    /// The account has reached a rate limit, or is deactivated or taken down.
    Unavailable,
}

impl Contracts {
    /// Stores a new contract, unless one of that name exists. Fails with `Forbidden` if the account must sign in again.
    pub async fn request(&self, account: &Did, spec: Spec, mut annotations: BTreeMap<String, String>) -> Result<()> {
        if self.get(&spec.name).is_some() {
            return Ok(());
        }
        annotations.extend(self.shard_annotation(account).await?);
        let mut reads = Reads::new(self.network());
        let (signer, bidders) = tokio::try_join!(
            Box::pin(self.check_account(account)),
            Box::pin(self.discover(account, &spec, &mut reads))
        )?;
        let create = |facts: &dyn Facts, object: &mut Option<Object<Contract>>| {
            if object.is_none() {
                let context = context(Inputs { driver: self, facts, signer: &signer }, &bidders);
                let state = Contract::new(&context, spec.clone())?;
                *object = Some(Object { name: spec.name.clone(), annotations: annotations.clone(), state });
            }
            Ok(())
        };
        self.transition(&spec.name, reads, create).await?
    }

    /// Releases a contract's VM, and then deletes the contract, both in the background. Ignores an unknown name.
    ///
    /// A contract that ends for another reason remains readable until this call.
    pub async fn release(&self, name: &str) -> Result<()> {
        let Some(account) = self.get(name).and_then(|object| account_of(&object.state).cloned()) else { return Ok(()) };
        self.modify(name, &self.role().signer(&account).await?, |inputs, object| {
            object.annotations.insert(RELEASED_ANNOTATION.into(), "true".into());
            object.state.release(&context(inputs, &[]));
            Ok(())
        })
        .await
    }

    /// Like [`release`](Self::release), but the contract remains readable. Stores `annotation` in the same write.
    ///
    /// Has no effect on a contract that is already ending.
    pub async fn end(&self, name: &str, annotation: Option<(&str, &str)>) -> Result<()> {
        let Some(account) = self.get(name).and_then(|object| account_of(&object.state).cloned()) else { return Ok(()) };
        self.modify(name, &self.role().signer(&account).await?, |inputs, object| {
            if object.state.outcome.is_none() {
                object.annotations.extend(annotation.map(|(key, value)| (key.into(), value.into())));
                object.state.release(&context(inputs, &[]));
            }
            Ok(())
        })
        .await
    }

    /// Returns whether the operator has deleted a contract's object. That ends the contract, but the deletion waits until
    /// the contract's user has removed its own data and called [`release`](Self::release) or [`discard`](Self::discard).
    pub fn is_deletion_requested(&self, name: &str) -> bool {
        self.get(name).is_some_and(|object| object.annotations.contains_key(DELETION_ANNOTATION))
    }

    /// Sets an annotation of a contract. Ignores an unknown name.
    pub async fn annotate(&self, name: &str, key: &str, value: String) -> Result<()> {
        let annotate = |_: &dyn Facts, object: &mut Option<Object<Contract>>| {
            if let Some(object) = object {
                object.annotations.insert(key.into(), value.clone());
            }
        };
        self.transition(name, Reads::new(self.network()), annotate).await
    }

    /// Deletes a contract without releasing its VM or deleting its records, for an account that no longer signs in.
    pub async fn discard(&self, name: &str) -> Result<()> {
        self.transition(name, Reads::new(self.network()), |_, object| *object = None).await
    }

    /// Deletes the object that shows an account's sign-in state (its MarketIdentity), and its signing key unless a
    /// contract still needs it.
    pub async fn forget_account(&self, account: &Did) -> Result<()> {
        if self.list().iter().all(|object| account_of(&object.state) != Some(account)) {
            self.role().vault.delete(&secrets::signer_path(account), Expected::Any).await.map_err(unavailable)?;
        }
        self.table::<Value>(Kind::MarketIdentity).delete(&identity_name(account)).await
    }

    /// Returns whether another process runs a contract of the account that has yet to finish. It reads all contracts.
    pub async fn has_unfinished_elsewhere(&self, account: &Did) -> Result<bool> {
        if !self.is_sharded() {
            return Ok(false);
        }
        let stored = self.table::<Contract>(Requester::KIND).list().await?;
        let mut of_account = stored.iter().filter(|object| account_of(&object.state) == Some(account));
        Ok(of_account.any(|object| !self.holds(object) && !object.state.is_finished()))
    }

    /// Checks the account's session, records the result in its MarketIdentity, and returns its signing key.
    async fn check_account(&self, account: &Did) -> Result<Signer> {
        let access = self.repository(account).await?.check_access(&scopes::renting()).await;
        let (phase, message) = match &access {
            Ok(()) => (IdentityPhase::Ready, ""),
            Err(error) if atproto::rate_limit::retry_time(&error.message).is_some() => {
                (IdentityPhase::Unavailable, error.message.as_str())
            }
            Err(error) if error.is_retryable() => return Err(error.clone()),
            Err(error) => (IdentityPhase::SignInRequired, error.message.as_str()),
        };
        let handle =
            self.network().resolver().resolve_did(account).await.ok().and_then(|document| document.claimed_handle());
        let handle = handle.map(String::from).unwrap_or_default();
        let status = IdentityStatus { did: account, handle, role: "requester", phase, message };
        // The stored status is compared as JSON, so that one in any other form is replaced.
        let identity = Object::new(identity_name(account), json!(status));
        let table = self.table(Kind::MarketIdentity);
        if table.get(&identity.name).await?.as_ref() != Some(&identity) {
            // The object is informational, and concurrent requests for one account may race to create it.
            match table.put(&identity).await {
                Ok(()) => self.spawn(self.clone().register_with_relays(account.clone())),
                Err(error) => tracing::debug!(%account, %error, "cannot update a MarketIdentity"),
            }
        }
        access?;
        self.role().signer(account).await
    }

    /// Returns the relays and bidders of the role, unless [`Network::set_sources`](crate::Network::set_sources) has
    /// replaced them.
    pub(crate) fn sources(&self) -> Sources {
        let configured = || Sources::new(self.role().relays.clone(), Vec::new(), self.role().bidders.clone());
        self.network().sources().unwrap_or_else(configured)
    }

    /// Lets the bidders that only follow an AT Protocol relay see the account's RFPs.
    async fn register_with_relays(self, account: Did) {
        for relay in &self.sources().relays {
            if let Err(error) = self.network().request_crawl(relay, &account).await {
                tracing::info!(%relay, %account, %error, "an AT Protocol relay did not agree to crawl a PDS");
            }
        }
    }

    async fn discover(&self, requester: &Did, spec: &Spec, reads: &mut Reads) -> Result<Vec<Did>> {
        if spec.bidder_dids.is_empty() {
            let sources = self.sources();
            let search = Search { relays: &sources.relays, configured: &sources.bidders, requester };
            self.network().online_bidders(search, reads).await
        } else {
            Ok(spec.bidder_dids.clone())
        }
    }
}

fn identity_name(account: &Did) -> String {
    format!("requester-{}", name_hash(account.as_str()))
}

pub(crate) fn account_of(contract: &Contract) -> Option<&Did> {
    contract.rfp.as_ref().map(|rfp| &rfp.uri.repo)
}

/// `discovered_bidders` are invited if the transition publishes an RFP.
pub(crate) fn context<'a>(inputs: Inputs<'a, Requester>, discovered_bidders: &'a [Did]) -> Context<'a> {
    let Inputs { driver, facts, signer } = inputs;
    Context { facts, signer, options: &driver.role().options, discovered_bidders, now: Timestamp::now() }
}

#[async_trait]
impl Role for Requester {
    type State = Contract;

    const KIND: Kind = Kind::ComputeContract;
    const MESSAGES: [MessageKind; 3] = [MessageKind::Bid, MessageKind::Receipt, MessageKind::Event];
    const KEY_PURPOSE: &'static str = KeyBinding::REQUESTER;
    const CONCURRENT_TRANSITIONS: usize = 64;

    fn single_account(&self) -> Option<&Did> {
        None
    }

    async fn signer(&self, account: &Did) -> Result<Signer> {
        secrets::load_signer(&*self.vault, account).await
    }

    async fn repository(&self, account: &Did) -> Result<Repository> {
        self.accounts.repository(account).await
    }

    async fn control_vm(&self, _: &Contract, _: &Action) -> Result<()> {
        Err(ErrorKind::InvalidRequest.error("a requester runs no VMs"))
    }

    fn rfp(contract: &Contract) -> Option<&StrongRef> {
        contract.rfp.as_ref()
    }

    fn outbox(contract: &Contract) -> &Outbox {
        &contract.outbox
    }

    fn state_name(contracts: &Contracts, rfp: &StrongRef) -> Option<String> {
        contracts.list().iter().find(|object| object.state.rfp.as_ref() == Some(rfp)).map(|object| object.name.clone())
    }

    fn involves(contract: &Contract, peer: &Did) -> bool {
        match &contract.winner {
            Some(winner) => winner.bid.bidder() == peer,
            None => contract.invited.contains(peer),
        }
    }

    fn accepts_from_stranger(contracts: &Contracts, message: &Message) -> bool {
        let uri = &message.reference.uri;
        // A bid's record key is derived from its author and its RFP. Older bidders use other keys, without `bid-`, so
        // their bids could answer any RFP.
        let may_answer =
            |rfp: &StrongRef| !uri.rkey.as_str().starts_with("bid-") || uri.rkey == rkey::bid(&uri.repo, rfp);
        let is_awaited_by =
            |contract: &Contract| contract.winner.is_none() && contract.rfp.as_ref().is_some_and(may_answer);
        message.kind == MessageKind::Bid && contracts.list().iter().any(|object| is_awaited_by(&object.state))
    }

    fn receive(inputs: Inputs<'_, Self>, object: &mut Option<Object<Contract>>, message: &Message) -> Result<()> {
        object.as_mut().map_or(Ok(()), |object| object.state.receive(&context(inputs, &[]), message))
    }

    fn reconcile(inputs: Inputs<'_, Self>, contract: &mut Contract) -> Option<Timestamp> {
        contract.reconcile(&context(inputs, &contract.invited.clone()))
    }

    fn complete(inputs: Inputs<'_, Self>, contract: &mut Contract, id: u64, result: &Result<()>) -> Result<()> {
        contract.complete(&context(inputs, &contract.invited.clone()), id, result);
        Ok(())
    }

    fn expects_messages(contract: &Contract) -> bool {
        !contract.is_finished()
    }

    fn requires_streams(contract: &Contract) -> bool {
        // The records of an older bidder have keys that the requester cannot poll.
        let winning_bid = contract.winner.as_ref().map(|winner| &winner.bid.reference.uri);
        let can_poll = winning_bid.is_some_and(|bid| bid.rkey.as_str().starts_with("bid-"));
        match contract.step() {
            Step::Requested | Step::RfpSubmitted | Step::WinnerSelected | Step::Accepted => true,
            Step::Receipt => !can_poll,
            Step::Held | Step::Releasing | Step::Released => false,
        }
    }

    async fn run(contracts: Contracts) {
        contracts.spawn(contracts.clone().sweep_inherited_offers());
        let contracts = &contracts;
        let release = move |name: String, request| async move {
            contracts.end(&name, None).await?;
            if request == ReleaseRequest::Delete {
                contracts.annotate(&name, DELETION_ANNOTATION, "true".into()).await?;
            }
            Ok(())
        };
        let table = contracts.table::<Contract>(Self::KIND);
        loop {
            // The watch begins again, because it has ignored the requests for the contracts of other shards.
            let shards_changed = contracts.shards_changed();
            tokio::select! {
                () = table.follow_release_requests(release) => {}
                () = shards_changed => {}
            }
        }
    }

    fn is_finished(object: &Object<Contract>) -> bool {
        object.state.is_finished() && object.annotations.contains_key(RELEASED_ANNOTATION)
    }
}
