//! Lists an account's vouches and associations for display.

use crate::{Network, Result, unavailable};
use atproto::{Did, Handle};
use futures_util::{StreamExt, stream};
use jiff::Timestamp;
use market_protocol::Facts;
use market_protocol::association;
use market_protocol::policy::{Perspective, Request};
use market_protocol::records::Policy;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

const CONCURRENT_LOOKUPS: usize = 8;
/// The time limit for looking up the other accounts. The remaining ones are listed without details.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);

/// An account and its relations.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Summary {
    /// The account.
    pub did: Did,
    /// Its verified handle.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub handle: Option<Handle>,
    /// The accounts that it vouches for.
    pub vouches: Vec<Related>,
    /// The accounts that it names as its agents.
    pub agents: Vec<Related>,
    /// The accounts that it names as its operators.
    pub operators: Vec<Related>,
}

/// The other account of a relation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Related {
    /// The account.
    pub did: Did,
    /// Its verified handle.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub handle: Option<Handle>,
    /// Whether it vouches in return, or agrees to the association. `None` if its PDS did not answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub confirmed: Option<bool>,
}

impl Summary {
    /// Reads the relations of `account`.
    pub async fn read(network: &Network, account: &Did) -> Result<Self> {
        let identity = network.resolver().refresh(&account.clone().into()).await.map_err(unavailable)?;
        let (vouches, agents) = tokio::try_join!(super::vouches(network, account), super::agents(network, account))?;
        let operators = super::claimed_operators(&identity.document);
        let (vouches, agents, operators) = tokio::join!(
            look_up(network, vouches, |facts, other| trusts(facts, other, account)),
            look_up(network, agents, |facts, agent| acts_for(facts, agent, account)),
            look_up(network, operators, |facts, operator| acts_for(facts, account, operator)),
        );
        Ok(Self { did: identity.did, handle: identity.handle, vouches, agents, operators })
    }
}

async fn look_up(
    network: &Network,
    accounts: Vec<Did>,
    confirms: impl Fn(&dyn Facts, &Did) -> Option<bool> + Sync,
) -> Vec<Related> {
    let deadline = Instant::now() + LOOKUP_TIMEOUT;
    let confirms = &confirms;
    let describe = |did: Did| async move {
        let mut related = Related { did: did.clone(), handle: None, confirmed: None };
        if Instant::now() >= deadline {
            return related;
        }
        let add_details = async {
            // The cached identity could hide an association that was just made.
            related.handle = network.resolver().refresh(&did.clone().into()).await.ok().and_then(|found| found.handle);
            related.confirmed = network.evaluate(|facts| confirms(facts, &did)).await;
        };
        let _ = timeout_at(deadline, add_details).await;
        related
    };
    stream::iter(accounts).map(describe).buffered(CONCURRENT_LOOKUPS).collect().await
}

/// Returns whether the default policy lets `account` trade with `peer`.
pub(crate) fn trusts(facts: &dyn Facts, account: &Did, peer: &Did) -> Option<bool> {
    let perspective = Perspective::Bidder;
    let request = Request { perspective, bidder: account, requester: peer, terms: None, now: Timestamp::now() };
    match Policy::default_for(perspective).evaluate(facts, &request) {
        Err(error) if error.is_retryable() => None,
        verdict => Some(verdict.is_ok()),
    }
}

fn acts_for(facts: &dyn Facts, agent: &Did, operator: &Did) -> Option<bool> {
    association::resolve(facts, agent, Timestamp::now()).ok().map(|chain| chain.members.contains(operator))
}
