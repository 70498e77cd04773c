//! The deletion of a bidder's old records.

use super::fixture::Fixture;
use crate::support::*;
use market_protocol::bidder::Retention;
use market_protocol::records::{Accept, Rfp, TerminationReason};
use market_protocol::requester::Outcome;
use market_protocol::{ErrorKind, RecordType};

const HOUR_SECONDS: i64 = 3600;
const DAY_SECONDS: i64 = 24 * HOUR_SECONDS;

/// Advances the clock and sweeps. Returns the first word of the key of each of the bidder's remaining contract records.
fn sweep_after(fixture: &mut Fixture, elapsed_seconds: i64) -> Vec<String> {
    fixture.env.now += seconds(elapsed_seconds);
    let (network, bidder) = (&mut fixture.env.network, &fixture.env.bidder.did);
    let retention = Retention::new(&fixture.bid, fixture.env.now);
    for collection in Retention::COLLECTIONS {
        for record in network.records.clone().values() {
            if record.uri.repo == *bidder && record.uri.collection == collection {
                retention.expired(network, record).iter().for_each(|uri| drop(network.records.remove(uri)));
            }
        }
    }
    let own = network.records.keys().filter(|uri| uri.repo == *bidder);
    let mut words: Vec<_> = own.filter_map(|uri| Some(uri.rkey.as_str().split_once('-')?.0.to_owned())).collect();
    words.sort();
    words
}

/// Returns a fixture whose VM has ended while the requester was not reading.
fn ended_unnoticed() -> Fixture {
    let mut fixture = Fixture::held();
    assert_eq!(sweep_after(&mut fixture, 20 * DAY_SECONDS).len(), 8, "a running contract keeps its records");
    fixture.bid.as_mut().unwrap().terminate(TerminationReason::Oom, None, fixture.env.now);
    let (contract, accept) = (fixture.contract.clone(), fixture.env.network.first::<Accept>());
    fixture.advance(0);
    (fixture.contract, fixture.bid) = (contract, None);
    fixture.env.network.put(accept);
    fixture
}

#[test]
fn a_lost_bid_is_deleted_once_its_rfp_cannot_be_replayed() {
    let mut fixture = Fixture::accepted();
    fixture.bid = None;
    assert_eq!(sweep_after(&mut fixture, 500), ["bid"; 3]);
    assert_error(fixture.deliver::<Rfp>(), ErrorKind::RfpClosed, "already bid");
    assert_eq!(sweep_after(&mut fixture, HOUR_SECONDS), [""; 0]);
    assert_error(fixture.deliver::<Rfp>(), ErrorKind::RfpClosed, "older than");
}

#[test]
fn a_slow_requester_still_reads_the_termination() {
    let mut fixture = ended_unnoticed();
    assert_eq!(sweep_after(&mut fixture, 23 * HOUR_SECONDS).len(), 7);
    assert_eq!(sweep_after(&mut fixture, 5 * DAY_SECONDS), ["receipt", "termination", "termination"]);
    fixture.env.network.offline.insert(fixture.env.requester.did.clone());
    assert_eq!(sweep_after(&mut fixture, 0).len(), 3, "an outage does not count as a deleted accept");
    fixture.env.network.offline.clear();

    fixture.advance(0);
    assert_eq!(fixture.contract.outcome, Some(Outcome::Terminated));
    assert_eq!(fixture.contract.winner.clone().unwrap().termination.unwrap().reason, TerminationReason::Oom);
    assert_eq!(sweep_after(&mut fixture, 0), [""; 0]);
}

#[test]
fn a_requester_that_never_returns_keeps_no_records_alive() {
    let mut fixture = ended_unnoticed();
    assert_eq!(sweep_after(&mut fixture, 89 * DAY_SECONDS).len(), 3);
    assert_eq!(sweep_after(&mut fixture, DAY_SECONDS), [""; 0]);
}

#[test]
fn the_records_that_the_account_has_written_as_a_requester_are_kept() {
    let mut fixture = Fixture::held();
    fixture.bid = None;
    fixture.contract.release(&fixture.env.requester());
    fixture.advance(0);
    let (network, retention) = (&fixture.env.network, Retention::new([], START + seconds(400 * DAY_SECONDS)));
    let own: Vec<_> = network.records.values().filter(|record| record.uri.repo == fixture.env.requester.did).collect();
    assert!(own.iter().any(|record| record.uri.collection == market_protocol::records::Event::NSID));
    assert!(own.iter().all(|record| retention.expired(network, record).is_empty()));
}
