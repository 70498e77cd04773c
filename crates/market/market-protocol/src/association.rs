//! Resolves association chains, which link an agent to its principals.
//!
//! A link needs the consent of both sides. The agent's DID document names the principal, and the principal's repository
//! holds an [`Endorsement`] and an [`Association`] for the agent.

use crate::error::ensure;
use crate::records::{Accept, Association, Endorsement, Event, Receipt};
use crate::{Facts, RecordUri, Result, StrongRef, rkey};
use atproto::Did;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The prefix of the principal's DID in an agent's `alsoKnownAs`.
pub const AGENT_OF_PREFIX: &str = "https://ident.link/agent-of/";
const MAX_LINKS: usize = 100;
/// How long an agent's VMs outlive the expiry of its association. The principal may renew it during this time.
const EXPIRY_GRACE_PERIOD: SignedDuration = SignedDuration::from_mins(10);

/// The accounts on whose behalf an account acts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chain {
    /// The account and its direct and indirect principals.
    pub members: BTreeSet<Did>,
    /// The members that have no principal.
    pub operators: BTreeSet<Did>,
    /// The links that last only as long as a contract.
    pub contract_links: Vec<ContractLink>,
}

/// An association that lets a rented VM rent further VMs until its own contract ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ContractLink {
    /// The [`Association`] record.
    association: RecordUri,
    /// The accept of the contract.
    contract: StrongRef,
    /// The last known expiry time.
    expires_at: Timestamp,
}

impl ContractLink {
    /// Reads the current expiry time, and returns whether the VMs that were rented through this link must end.
    ///
    /// The agent's own repository is not read, because it disappears with the agent's VM. During an outage of the
    /// principal's PDS, the last known expiry time applies.
    pub(crate) fn poll_has_ended(&mut self, facts: &dyn Facts, now: Timestamp) -> bool {
        match facts.find::<Association>(&self.association.repo, self.association.rkey.clone()) {
            Ok(None) => return true,
            Ok(Some(Association { contract: None, .. })) => return false,
            Ok(Some(Association { contract: Some(contract), expires_at, .. })) => {
                self.contract = contract;
                self.expires_at = expires_at.unwrap_or(self.expires_at);
            }
            Err(_) => {}
        }
        now.duration_since(self.expires_at) >= EXPIRY_GRACE_PERIOD
            || is_contract_active(facts, &self.contract) == Ok(false)
    }
}

/// Follows the confirmed links from `account`. Fails if a link cannot be read or the chain claims more than 100 links.
pub fn resolve(facts: &dyn Facts, account: &Did, now: Timestamp) -> Result<Chain> {
    let mut chain =
        Chain { members: BTreeSet::from([account.clone()]), operators: BTreeSet::new(), contract_links: Vec::new() };
    let mut pending = vec![account.clone()];
    let mut links = 0;
    while let Some(agent) = pending.pop() {
        let aliases = facts.document(&agent)?.map(|document| document.also_known_as).unwrap_or_default();
        let mut has_principal = false;
        for principal in aliases.iter().filter_map(|alias| alias.strip_prefix(AGENT_OF_PREFIX)?.parse::<Did>().ok()) {
            links += 1;
            ensure!(
                links <= MAX_LINKS,
                Forbidden,
                "the association chain of {account} has more than {MAX_LINKS} links"
            );
            if let Some((uri, Association { contract, expires_at, .. })) = confirmation(facts, &agent, &principal, now)?
            {
                has_principal = true;
                if let (Some(contract), Some(expires_at)) = (contract, expires_at) {
                    chain.contract_links.push(ContractLink { association: uri, contract, expires_at });
                }
                if chain.members.insert(principal.clone()) {
                    pending.push(principal);
                }
            }
        }
        if !has_principal {
            chain.operators.insert(agent);
        }
    }
    Ok(chain)
}

/// Returns the principal's association with the agent, if it is valid and endorsed.
fn confirmation(
    facts: &dyn Facts,
    agent: &Did,
    principal: &Did,
    now: Timestamp,
) -> Result<Option<(RecordUri, Association)>> {
    let Some(key) = rkey::subject(agent) else { return Ok(None) };
    let endorsement = facts.find::<Endorsement>(principal, key.clone());
    let association = facts.find::<Association>(principal, key.clone());
    let (Some(endorsement), Some(association)) = (endorsement?, association?) else { return Ok(None) };
    if endorsement.agent != *agent
        || association.agent != *agent
        || association.expires_at.is_some_and(|time| time <= now)
    {
        return Ok(None);
    }
    let is_valid = match &association.contract {
        Some(accept) => association.expires_at.is_some() && is_contract_active(facts, accept)?,
        None => true,
    };
    Ok(is_valid.then(|| (RecordUri::new::<Association>(principal, key), association)))
}

/// Returns whether a contract's accept exists, and its bidder has published no termination.
fn is_contract_active(facts: &dyn Facts, accept: &StrongRef) -> Result<bool> {
    let record = facts.record(&accept.uri)?.filter(|record| record.cid == accept.cid);
    let Some(Accept { bid, .. }) = record.and_then(|record| record.parse().ok()) else { return Ok(false) };
    let receipt = RecordUri::new::<Receipt>(&bid.uri.repo, rkey::receipt(accept));
    Ok(facts.find::<Event>(&bid.uri.repo, rkey::terminated(&receipt).event)?.is_none())
}
