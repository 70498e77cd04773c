//! Named policies, association chains and workflows.

use crate::support::*;
use market_protocol::ErrorKind::{Forbidden, Unavailable};
use market_protocol::policy::{Perspective, Request, Terms};
use market_protocol::records::*;
use market_protocol::{Record, RecordType, RecordUri, Result, StrongRef, association, rkey};
use serde_json::{Value, json};

/// An arbitrary record reference, for fields whose value does not matter.
fn reference() -> StrongRef {
    Record::new(&did("bidder"), rkey::singleton(), &vm(), START).unwrap().reference()
}

/// Evaluates `policy` as the bidder, for a free VM with 8 CPUs.
fn evaluate(network: &Network, policy: &Policy) -> Result<()> {
    let terms = Terms { rfp: &reference(), bid: None, accept: None, cpus: 8, bid_payload: FreeBid::NSID };
    let request = Request {
        perspective: Perspective::Bidder,
        requester: &did("requester"),
        bidder: &did("bidder"),
        terms: Some(terms),
        now: START,
    };
    policy.evaluate(network, &request)
}

/// Evaluates the built-in policy `name`.
fn named(network: &Network, name: &str) -> Result<()> {
    evaluate(network, &Policy::named(name).unwrap())
}

fn run(workflow: impl Into<Value>) -> Result<()> {
    evaluate(&Network::default(), &Policy { workflow: workflow.into(), ..Policy::named("open").unwrap() })
}

/// Publishes all three parts of a link from `agent` to `principal`.
fn associate(network: &mut Network, agent: &str, principal: &str) {
    let (agent, principal) = (did(agent), did(principal));
    network.document_mut(&agent).also_known_as.push(format!("{}{principal}", association::AGENT_OF_PREFIX));
    network.put_about(&principal, &agent, &Endorsement { agent: agent.clone() });
    network.put_about(&principal, &agent, &Association { agent: agent.clone(), expires_at: None, contract: None });
}

#[test]
fn vouches_are_directed_and_not_transitive_but_cover_agents() {
    let mut network = Network::default();
    for (author, subject) in [("requester", "bidder"), ("bidder", "peer"), ("peer", "requester"), ("operator", "owner")]
    {
        network.vouch(&did(author), &did(subject));
    }
    network.put_about(&did("bidder"), &did("requester"), &Vouch { kind: "denounce".into() });
    assert_error(
        named(&network, "bidder-tangled-vouch"),
        Forbidden,
        "did:plc:bidder has not vouched for did:plc:requester",
    );
    for (agent, principal) in [("bidder", "operator"), ("requester", "gateway"), ("gateway", "owner")] {
        associate(&mut network, agent, principal);
    }
    named(&network, "bidder-tangled-vouch").unwrap();
    assert_error(named(&network, "bidder-only-me"), Forbidden, "does not share an operator");
    network.offline.insert(did("owner"));
    assert_error(named(&network, "bidder-tangled-vouch"), Unavailable, "offline");
}

#[test]
fn association_requires_alias_endorsement_and_association_record() {
    let removals: [fn(&mut Network); 3] =
        [|network| network.documents.clear(), Network::remove_all::<Endorsement>, Network::remove_all::<Association>];
    for remove in removals {
        let mut network = Network::default();
        associate(&mut network, "bidder", "requester");
        named(&network, "bidder-only-me").unwrap();
        remove(&mut network);
        assert_error(named(&network, "bidder-only-me"), Forbidden, "does not share an operator");
    }
}

/// An association that is tied to a VM contract (contract) needs an expiry in the future. It also ends when the bidder
/// publishes a termination event, or the requester deletes the `Accept` record that began the contract.
#[test]
fn association_ends_at_expiry_or_with_its_contract() {
    let mut network = Network::default();
    associate(&mut network, "guest", "owner");
    let accept = Accept { rfp: reference(), bid: reference(), submit_event: None };
    let accept = network.put(Record::new(&did("owner"), rkey::singleton(), &accept, START).unwrap()).reference();
    let is_linked = |network: &mut Network, expires_at| {
        network.put_about(
            &did("owner"),
            &did("guest"),
            &Association { agent: did("guest"), expires_at, contract: Some(accept.clone()) },
        );
        association::resolve(network, &did("guest"), START).unwrap().operators == [did("owner")].into()
    };
    let future = Some(START + seconds(1));
    assert_eq!([None, Some(START), future].map(|expiry| is_linked(&mut network, expiry)), [false, false, true]);

    let key = rkey::terminated(&RecordUri::new::<Receipt>(&did("bidder"), rkey::receipt(&accept))).event;
    network
        .put(Record::new(&did("bidder"), key, &Event { receipt: reference(), payload: reference() }, START).unwrap());
    assert!(!is_linked(&mut network, future));
    network.remove_all::<Event>();
    network.remove_all::<Accept>();
    assert!(!is_linked(&mut network, future));
}

#[test]
fn long_and_cyclic_chains_terminate() {
    let mut network = Network::default();
    for index in 0..101 {
        associate(&mut network, &index.to_string(), &(index + 1).to_string());
    }
    assert_eq!(association::resolve(&network, &did("1"), START).unwrap().operators, [did("101")].into());
    assert_error(association::resolve(&network, &did("0"), START), Forbidden, "more than 100 links");
    associate(&mut network, "101", "100");
    assert!(association::resolve(&network, &did("100"), START).unwrap().operators.is_empty());
}

#[test]
fn mutuals_requires_both_follows() {
    let mut network = Network::default();
    network.follows.insert((did("bidder"), did("requester")));
    assert_error(named(&network, "bidder-mutuals"), Forbidden, "mutual follower");
    network.follows.insert((did("requester"), did("bidder")));
    named(&network, "bidder-mutuals").unwrap();
}

#[test]
fn workload_policies_use_their_arguments() {
    let with_args = |name, args| {
        evaluate(
            &Network::default(),
            &Policy { args: serde_json::from_value(args).unwrap(), ..Policy::named(name).unwrap() },
        )
    };
    assert_error(with_args("under-4-cpus", json!({})), Forbidden, "8 CPUs; the limit is 4");
    assert_error(with_args("under-4-cpus", json!({"maxCpus": "many"})), Forbidden, "must be an integer");
    with_args("under-4-cpus", json!({"maxCpus": "8"})).unwrap();
    with_args("bid-payload", json!({"allowedPayloadNsids": [FreeBid::NSID]})).unwrap();
    assert_error(with_args("bid-payload", json!({"allowedPayloadNsids": PaidBid::NSID})), Forbidden, "not allowed");
}

#[test]
fn workflows_combine_steps_with_expressions() {
    const WORKFLOW: &str = r#"
on:
  workflow_dispatch:
    inputs:
      limit: {default: 8}
jobs:
  decide:
    steps:
      - {id: own, uses: tangy/policy-bidder-only-me@v1}
      - {id: skipped, if: inputs.mode == 'scope', uses: tangy/policy-open@v1}
      - id: size
        uses: tangy/policy-under-4-cpus@v1
        with:
          policy-args: '{"maxCpus": ${{ inputs.limit }}}'
    outputs:
      allow: ${{ EXPRESSION }}
"#;
    let allow = |expression: &str| run(WORKFLOW.replace("EXPRESSION", expression));
    allow("steps.own.outputs.allow == 'true' || steps.size.outputs.allow").unwrap();
    allow("!(steps.skipped.outputs.allow || false) && 'a''}}' != inputs.perspective").unwrap();
    for (expression, message) in [
        ("steps.own.outputs.allow && steps.size.outputs.allow", "returned false"),
        ("steps.skipped.outputs.allow", "must output true or false"),
        ("!steps.typo.outputs.allow", "is not defined"),
        ("secrets.token", "unsupported expression"),
        ("'open", "unterminated"),
        (&"(".repeat(5000), "nested"),
        (&"inputs.rfp||".repeat(9000), "expand to more than"),
    ] {
        assert_error(allow(expression), Forbidden, message);
    }
}

#[test]
fn every_workflow_error_denies() {
    let with_steps = |steps: &str| format!("jobs: {{a: {{outputs: {{allow: true}}, steps: [{steps}]}}}}");
    run(with_steps("")).unwrap();
    run(json!({"jobs": {"a": {"outputs": {"allow": true}}}})).unwrap();
    for (workflow, message) in [
        (with_steps("{run: 'true'}"), "unknown field `run`"),
        (with_steps("{uses: actions/checkout@v4}"), "not a built-in action"),
        (with_steps("{uses: tangy/policy-other@v1}"), "unknown policy"),
        (with_steps("{uses: tangy/policy-bid-payload@v1}"), "is required"),
        (with_steps(&"{uses: tangy/policy-open@v1},".repeat(17)), "more than 16 steps"),
        (with_steps("") + "\n---\njobs: {}", "single YAML document"),
        ("jobs: {a: {outputs: {allow: true}}, b: {outputs: {allow: false}}}".into(), "\"b\" returned false"),
        ("jobs: {a: {outputs: {allow: false, allow: true}}}".into(), "duplicate key"),
        ("jobs: {a: {outputs: {}}}".into(), "missing field `allow`"),
        ("jobs: {}".into(), "no jobs"),
        ("a: &a []\njobs: *a".into(), "aliases"),
        ("- ".repeat(100), "nested"),
        ("jobs: {".into(), "invalid YAML"),
        (String::new(), "empty"),
    ] {
        assert_error(run(workflow), Forbidden, message);
    }
}
