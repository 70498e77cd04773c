//! VMs whose requester is itself a rented VM. That requester is an *agent* of the account `owner`, under an association
//! that is limited to the contract of its own VM.

use super::fixture::Fixture;
use crate::support::*;
use market_protocol::association::AGENT_OF_PREFIX;
use market_protocol::bidder::Phase;
use market_protocol::records::{Accept, Association, Endorsement, Terminated, TerminationReason};
use market_protocol::{Record, RecordUri, rkey};

const LIFETIME_SECONDS: i64 = 3600;

fn associate(fixture: &mut Fixture, lifetime_seconds: i64) {
    let (owner, agent, network) = (did("owner"), did("requester"), &mut fixture.env.network);
    let accept: Accept = fixture.contract.winner.as_ref().unwrap().accept.parse().unwrap();
    let contract = Some(network.put(Record::new(&owner, rkey::singleton(), &accept, START).unwrap()).reference());
    let expires_at = Some(START + seconds(lifetime_seconds));
    network.put_about(&owner, &agent, &Endorsement { agent: agent.clone() });
    network.put_about(&owner, &agent, &Association { agent: agent.clone(), expires_at, contract });
}

/// Returns a running VM whose requester has disappeared without releasing it.
fn abandoned_vm() -> Fixture {
    let mut fixture = Fixture::accepted();
    fixture
        .env
        .network
        .document_mut(&did("requester"))
        .also_known_as
        .push(format!("{AGENT_OF_PREFIX}{}", did("owner")));
    associate(&mut fixture, LIFETIME_SECONDS);
    let accept = fixture.contract.winner.as_ref().unwrap().accept.clone();
    fixture.send_to_bidder(accept).unwrap();
    fixture.advance(1);
    fixture.env.network.offline.insert(did("requester"));
    fixture.advance(60);
    assert_eq!(fixture.bid_phase(), Phase::Running);
    fixture
}

#[track_caller]
fn assert_expired(fixture: &Fixture) {
    assert_eq!(
        fixture.env.network.first::<Terminated>().parse::<Terminated>().unwrap().reason,
        TerminationReason::Expired
    );
}

#[test]
fn the_vm_ends_with_the_agents_contract_or_association() {
    let accept = RecordUri::new::<Accept>(&did("owner"), rkey::singleton());
    let association = RecordUri::new::<Association>(&did("owner"), rkey::subject(&did("requester")).unwrap());
    for uri in [accept, association] {
        let mut fixture = abandoned_vm();
        fixture.env.network.records.remove(&uri).unwrap();
        fixture.advance(60);
        assert_expired(&fixture);
    }
}

#[test]
fn the_vm_ends_ten_minutes_after_the_last_known_expiry() {
    let mut fixture = abandoned_vm();
    associate(&mut fixture, 2 * LIFETIME_SECONDS);
    fixture.advance(1);
    fixture.env.network.offline.insert(did("owner"));
    fixture.advance(2 * LIFETIME_SECONDS);
    assert_eq!(fixture.bid_phase(), Phase::Running);
    fixture.advance(600);
    assert_expired(&fixture);
}
