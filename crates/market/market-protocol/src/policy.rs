//! The policy engine. A policy is a gha-lite workflow: a subset of GitHub Actions whose steps are built-in actions.
//!
//! Bidders evaluate workflows that requesters wrote, so a workflow cannot run code and its cost is bounded.

mod actions;
mod expression;
mod file;
mod lint;
mod source;
mod workflow;
mod yaml;

pub use file::load;
pub(crate) use source::{MAX_WORKFLOW_BYTES, check_size};
pub use source::{from_workflow, parse};

use crate::records::Policy;
use crate::{ErrorKind, Facts, Result, StrongRef};
use atproto::Did;
use jiff::Timestamp;
use serde_json::{Map, Value, json};

const INPUT_NAMES: [&str; 10] = [
    "self-did",
    "counterparty-did",
    "subject-did",
    "root-requester-did",
    "perspective",
    "mode",
    "rfp",
    "bid",
    "accept",
    "policy-args",
];

/// The party that evaluates a policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Perspective {
    /// The bidder.
    Bidder,
    /// The requester.
    Requester,
}

/// The input of an evaluation.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The evaluating party.
    pub perspective: Perspective,
    /// The requester.
    pub requester: &'a Did,
    /// The bidder.
    pub bidder: &'a Did,
    /// The proposed contract. `None` selects `scope` mode, which checks only the parties.
    pub terms: Option<Terms<'a>>,
    /// The current time.
    pub now: Timestamp,
}

/// The terms of a proposed contract.
#[derive(Clone, Copy, Debug)]
pub struct Terms<'a> {
    /// The RFP.
    pub rfp: &'a StrongRef,
    /// The bid, if it exists yet.
    pub bid: Option<&'a StrongRef>,
    /// The accept, if it exists yet.
    pub accept: Option<&'a StrongRef>,
    /// The number of CPUs of the VM.
    pub cpus: u32,
    /// The type name of the bid's price record, which is either free or paid.
    pub bid_payload: &'a str,
}

impl Policy {
    /// Returns a workflow that runs one built-in action, such as `open` or `bidder-only-me`.
    pub fn named(name: &str) -> Result<Self> {
        actions::Action::from_name(name)?;
        let per_input =
            |value: fn(&str) -> Value| INPUT_NAMES.into_iter().map(|input| (input, value(input))).collect::<Value>();
        let workflow = json!({
            "name": name,
            "on": {"workflow_dispatch": {"inputs": per_input(|_| json!({"required": false}))}},
            "jobs": {"decide": {
                "runs-on": "self-hosted",
                "steps": [{
                    "id": "check",
                    "uses": format!("tangy/policy-{name}@v1"),
                    "with": per_input(|input| json!(format!("${{{{ inputs.{input} || '' }}}}"))),
                }],
                "outputs": {
                    "allow": "${{ steps.check.outputs.allow }}",
                    "violations": "${{ steps.check.outputs.violations }}",
                },
            }},
        });
        // JSON text is valid YAML.
        Ok(Self { name: name.into(), workflow: workflow.to_string().into(), args: Map::new(), policies: Vec::new() })
    }

    /// Returns the default policy, which requires a vouch unless both accounts act for the same operator. Tangled is
    /// the application that defines vouch records.
    pub fn default_for(perspective: Perspective) -> Self {
        let name = match perspective {
            Perspective::Bidder => "bidder-tangled-vouch",
            Perspective::Requester => "requester-tangled-vouch",
        };
        Self::named(name).expect("the default policies are built in")
    }

    /// Checks the workflow's structure and actions without running it.
    pub fn check(&self) -> Result<()> {
        workflow::Workflow::parse(&self.workflow).map(drop)
    }

    /// Returns `Ok` only if the workflow allows the request.
    ///
    /// Every error denies. Its kind is `Unavailable` if a read failed, and `Forbidden` otherwise.
    pub fn evaluate(&self, facts: &dyn Facts, request: &Request<'_>) -> Result<()> {
        let result = workflow::Workflow::parse(&self.workflow)
            .and_then(|workflow| workflow.run(facts, request, self.inputs(request)));
        result.map_err(|error| {
            let kind = if error.is_retryable() { ErrorKind::Unavailable } else { ErrorKind::Forbidden };
            kind.error(format!("denied by policy {:?}: {error}", self.name))
        })
    }

    fn inputs(&self, request: &Request<'_>) -> Value {
        let (perspective, own, peer) = match request.perspective {
            Perspective::Bidder => ("bidder", request.bidder, request.requester),
            Perspective::Requester => ("requester", request.requester, request.bidder),
        };
        let args: Map<_, _> =
            self.policies.iter().filter_map(|policy| policy.args.clone()).flatten().chain(self.args.clone()).collect();
        let encode = |reference: &StrongRef| json!({"uri": reference.uri, "cid": reference.cid}).to_string();
        json!({
            "self-did": own,
            "counterparty-did": peer,
            "subject-did": request.bidder,
            "root-requester-did": request.requester,
            "perspective": perspective,
            "mode": if request.terms.is_some() { "full" } else { "scope" },
            "rfp": request.terms.map(|terms| encode(terms.rfp)),
            "bid": request.terms.and_then(|terms| terms.bid).map(encode),
            "accept": request.terms.and_then(|terms| terms.accept).map(encode),
            "policy-args": (!args.is_empty()).then(|| json!(args).to_string()),
            "cache-key": null,
        })
    }
}
