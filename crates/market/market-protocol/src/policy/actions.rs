//! The built-in actions, which implement the named policies.
//!
//! Accounts with a common operator always trust each other. Otherwise, trust needs a vouch or mutual follows.

use super::Request;
use super::expression::to_text;
use crate::error::invalid;
use crate::records::Vouch;
use crate::{Error, Facts, Result, association, rkey};
use atproto::Did;
use serde::Deserialize;
use serde_json::{Map, Value};

const DEFAULT_MAX_CPUS: u32 = 4;

/// The arguments that actions read from their `policy-args` input.
pub(super) const ARGUMENT_NAMES: [&str; 2] = ["maxCpus", "allowedPayloadNsids"];

const ACTIONS: [(&str, Action); 9] = [
    ("open", Action::Open),
    ("bidder-tangled-vouch", Action::Vouch),
    ("requester-tangled-vouch", Action::Vouch),
    ("bidder-only-me", Action::OnlyMe),
    ("requester-only-me", Action::OnlyMe),
    ("bidder-mutuals", Action::Mutuals),
    ("requester-mutuals", Action::Mutuals),
    ("bid-payload", Action::BidPayload),
    ("under-4-cpus", Action::MaxCpus),
];

#[derive(Clone, Copy, Deserialize)]
#[serde(try_from = "String")]
pub(super) enum Action {
    /// Allows every request.
    Open,
    Vouch,
    /// Allows only accounts with a common operator.
    OnlyMe,
    Mutuals,
    /// Allows only the types of price record (free or paid) that `allowedPayloadNsids` lists.
    BidPayload,
    MaxCpus,
}

impl TryFrom<String> for Action {
    type Error = Error;

    fn try_from(uses: String) -> Result<Self> {
        let name = uses.strip_prefix("tangy/policy-").and_then(|rest| rest.strip_suffix("@v1"));
        Self::from_name(
            name.ok_or_else(|| invalid(format!("{uses:?} is not a built-in action; use tangy/policy-NAME@v1")))?,
        )
    }
}

impl Action {
    pub(super) fn from_name(name: &str) -> Result<Self> {
        let action = ACTIONS.into_iter().find_map(|(known, action)| (known == name).then_some(action));
        action.ok_or_else(|| {
            invalid(format!("unknown policy {name:?}; use one of {}", ACTIONS.map(|(name, _)| name).join(", ")))
        })
    }

    /// Returns the violation, or `None` if the action allows the request.
    pub(super) fn run(self, facts: &dyn Facts, request: &Request<'_>, inputs: &Value) -> Result<Option<String>> {
        let require = |violation: &str, relation: Relation| -> Result<Option<String>> {
            let did =
                |name: &str| to_text(&inputs[name]).parse::<Did>().map_err(|error| invalid(format!("{name}: {error}")));
            let own = did("self-did")?;
            let peer = did("counterparty-did")?;
            Ok((!are_related(facts, request, &own, &peer, relation)?).then(|| format!("{own} {violation} {peer}")))
        };
        match (self, request.terms) {
            (Self::Open, _) | (Self::BidPayload | Self::MaxCpus, None) => Ok(None),
            (Self::Vouch, _) => require(crate::wire_messages::MISSING_VOUCH, has_vouched),
            (Self::OnlyMe, _) => require("does not share an operator with", |_, _, _| Ok(false)),
            (Self::Mutuals, _) => require("is not a mutual follower of", |facts, own, peer| {
                Ok(facts.follows(own, peer)? && facts.follows(peer, own)?)
            }),
            (Self::BidPayload, Some(terms)) => {
                let list = argument(inputs, "allowedPayloadNsids")?
                    .ok_or_else(|| invalid("the argument allowedPayloadNsids is required"))?;
                let allowed: Vec<&str> =
                    serde_json::from_str(&list).unwrap_or_else(|_| list.split(',').map(str::trim).collect());
                Ok((!allowed.contains(&terms.bid_payload))
                    .then(|| format!("bids of type {} are not allowed", terms.bid_payload)))
            }
            (Self::MaxCpus, Some(terms)) => {
                let limit = argument(inputs, "maxCpus")?.map_or(Ok(DEFAULT_MAX_CPUS), |text| text.parse());
                let limit = limit.map_err(|_| invalid("the argument maxCpus must be an integer"))?;
                Ok((terms.cpus > limit).then(|| format!("the VM has {} CPUs; the limit is {limit}", terms.cpus)))
            }
        }
    }
}

fn argument(inputs: &Value, name: &str) -> Result<Option<String>> {
    let text = to_text(&inputs["policy-args"]);
    if text.is_empty() {
        return Ok(None);
    }
    let args: Map<String, Value> =
        serde_json::from_str(&text).map_err(|_| invalid("policy-args must be a JSON object"))?;
    Ok(args.get(name).map(to_text))
}

type Relation = fn(&dyn Facts, &Did, &Did) -> Result<bool>;

/// Returns whether the accounts share an operator, or `relation` holds between members of their association chains.
fn are_related(facts: &dyn Facts, request: &Request<'_>, own: &Did, peer: &Did, relation: Relation) -> Result<bool> {
    let own = association::resolve(facts, own, request.now)?;
    let peer = association::resolve(facts, peer, request.now)?;
    if !own.operators.is_disjoint(&peer.operators) {
        return Ok(true);
    }
    for from in &own.members {
        for to in &peer.members {
            if relation(facts, from, to)? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

fn has_vouched(facts: &dyn Facts, author: &Did, subject: &Did) -> Result<bool> {
    let Some(key) = rkey::subject(subject) else { return Ok(false) };
    Ok(facts.find::<Vouch>(author, key)?.is_some_and(|vouch| vouch.kind != "denounce"))
}
