//! Tests the list of rentals in a Cluster's status.

use super::*;

fn time(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

/// Returns a rental that is named after its start time. If it has an outcome, it ended at once.
fn rental(start: i64, outcome: Option<&str>) -> Rental {
    let mut steps = vec![step("Requested", time(start))];
    steps.extend(outcome.map(|_| step(RELEASING, time(start))));
    let winner = Some(format!("did:web:{start}.test"));
    Rental { contract: start.to_string(), winner, steps, outcome: outcome.map(str::to_owned), ..Rental::default() }
}

fn names(rentals: &[Rental]) -> Vec<&str> {
    rentals.iter().map(|rental| rental.contract.as_str()).collect()
}

#[test]
fn failed_attempts_do_not_displace_active_or_lost_rentals() {
    let mut rentals = vec![rental(1, None), rental(2, Some(BIDDER_LOST))];
    // Only the five newest of the rentals that ended for other reasons are kept.
    (3..100).for_each(|start| insert(&mut rentals, rental(start, Some("NoBids"))));
    assert_eq!(names(&rentals), ["1", "2", "95", "96", "97", "98", "99"]);

    let mut oldest = rental(1, None);
    finish(&mut oldest, time(100));
    insert(&mut rentals, oldest);
    assert_eq!(names(&rentals), ["1", "2", "96", "97", "98", "99"]);
    assert_eq!(rentals[0].outcome.as_deref(), Some(COMPLETE));
}

/// A contract first queues the writes of its RFP. The test fails the first one.
#[test]
fn a_refused_write_fails_the_rental_at_once_but_an_outage_does_not() {
    use market_protocol::requester::{Context, Options, Spec};
    use market_protocol::{Signer, facts::Snapshot, records::Vm};

    let key = atproto::SigningKey::generate(atproto::Curve::P256);
    let (signer, options) = (&Signer { did: "did:web:owner.test".parse().unwrap(), key }, &Options::default());
    let vm = Vm { role: "node".into(), user_data: "#cloud-config".into(), ..Vm::default() };
    for (kind, outcome) in [(ErrorKind::Forbidden, Some("SignInRequired")), (ErrorKind::Unavailable, None)] {
        let contract = Snapshot::default().run(|facts| {
            let context = Context { facts, signer, options, discovered_bidders: &[], now: Timestamp::now() };
            let mut contract = Contract::new(&context, Spec::new("node".into(), vm.clone())).unwrap();
            contract.complete(&context, contract.outbox.entries()[0].id, &Err(kind.error("the write failed")));
            contract
        });
        let object = market::Object { name: "node".into(), annotations: [].into(), state: contract.unwrap() };
        assert_eq!(summarize(&NodeContract(object.into())).outcome.as_deref(), outcome);
    }
}

#[test]
fn a_bidder_is_avoided_from_the_time_of_its_loss() {
    let mut rentals = [rental(10, Some(BIDDER_LOST)), rental(20, Some(BIDDER_LOST)), rental(30, Some(COMPLETE))];
    // The first rental was lost at 10 s, and its release finishes only at 600 s. The cooldown still counts from 10 s.
    finish(&mut rentals[0], time(600));
    assert_eq!(bidders_lost_since(&rentals, time(15)), ["did:web:20.test"]);
    assert_eq!(bidders_lost_since(&rentals, time(25)), [""; 0]);
}

#[test]
fn a_bidder_whose_node_never_joined_is_avoided_until_a_later_one_does() {
    let from_bidder = |start, outcome, has_joined: bool| {
        let mut rental = Rental { winner: Some("did:web:bidder.test".into()), ..rental(start, outcome) };
        rental.steps.extend(has_joined.then(|| step(JOINED, time(start))));
        rental
    };
    let is_avoided = |rentals: &[Rental]| bidders_that_failed_to_join(rentals).contains("did:web:bidder.test");
    let mut rentals = vec![from_bidder(1, Some(BIDDER_LOST), true)];
    assert!(!is_avoided(&rentals), "only the cooldown follows the loss of a node that has joined");
    insert(&mut rentals, from_bidder(2, Some(BIDDER_LOST), false));
    (3..20).for_each(|start| insert(&mut rentals, rental(start, Some(COMPLETE))));
    insert(&mut rentals, from_bidder(20, None, false));
    assert!(is_avoided(&rentals));

    insert(&mut rentals, from_bidder(20, Some(COMPLETE), true));
    assert!(!is_avoided(&rentals) && names(&rentals).contains(&"2"));
    (21..40).for_each(|start| insert(&mut rentals, rental(start, Some(COMPLETE))));
    assert!(!is_avoided(&rentals) && !names(&rentals).contains(&"20"));
}
