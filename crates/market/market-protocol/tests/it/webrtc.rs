//! The signalling records of a bidder's WebRTC endpoint, and their cost.

use crate::lexicons::{assert_matches, main_definition};
use atproto::{Did, Tid};
use jiff::{SignedDuration, Timestamp};
use market_protocol::bidder::{Commitments, WriteBudget, WriteLimits};
use market_protocol::sealing::Identity;
use market_protocol::webrtc::{Address, Answer, Listen, Offer, Session};
use market_protocol::{ErrorKind, Record, RecordType, rkey};

const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);

fn did(name: &str) -> Did {
    format!("did:web:{name}.test").parse().unwrap()
}

/// Builds a record, and checks it against its lexicon.
fn record<T: RecordType>(fields: &T) -> Record {
    let record = Record::new(&did("author"), rkey::singleton(), fields, NOW).unwrap();
    assert_matches(&main_definition(T::NSID)["record"], &record.value);
    record
}

#[test]
fn an_address_may_have_padding() {
    let address = Address::of(&did("host"));
    let text = address.endpoint().address;
    assert_eq!(Address::parse(&text).as_ref(), Some(&address));
    assert_eq!(Address::parse(&format!("{text}==")), Some(address));
    assert_eq!(Address::parse("e30"), None);
}

#[test]
fn a_record_key_names_its_recipient() {
    let id: Tid = "3jzfcijpj2z2a".parse().unwrap();
    let session = Session::new(&did("tenant"), &did("host"), &id).unwrap();
    assert_eq!(session.answer.rkey.as_str(), "did:web:tenant.test.3jzfcijpj2z2a");
    assert_eq!(Session::of_offer(&session.offer, &did("other")), None);
    assert_eq!(Session::of_offer(&session.answer, &did("tenant")), None);
    assert_eq!(Session::of_offer(&session.offer, &did("host")), Some(session));
}

#[test]
fn an_offer_opens_for_two_minutes_with_the_bidders_key() {
    let bidder = Identity::generate();
    let requester = Identity::generate();
    let listen = record(&Listen::new(&bidder, "sha-256 0A:1B".into())).parse().unwrap();
    let offer = record(&Offer::seal(&Address::of(&did("host")), &listen, "v=0", &requester).unwrap());
    let open = |identity, seconds| {
        Offer::open(&offer, identity, NOW + SignedDuration::from_secs(seconds)).map(|content| content.reply_to)
    };
    assert_eq!(open(&bidder, 120), Ok(requester.recipient()));
    assert_eq!(open(&bidder, 121).unwrap_err().message, "the offer has expired");
    assert_eq!(open(&requester, 0).unwrap_err().message, "the message is sealed to another key");
}

#[test]
fn an_answer_must_name_only_the_published_certificate() {
    let identity = Identity::generate();
    let listen = Listen::new(&identity, "sha-256 0A:1B".into());
    let open =
        |sdp: &str| record(&Answer::seal(&identity.recipient(), sdp)?).parse::<Answer>()?.open(&identity, &listen);
    let published = "v=0\r\na=fingerprint:sha-256 0a:1b\r\n";
    let other = "a=fingerprint:sha-256 FF:FF\r\n";
    assert_eq!(open(published).unwrap(), published);
    for sdp in ["v=0\r\n", other, &format!("{published}{other}")] {
        assert_eq!(open(sdp).unwrap_err().kind, ErrorKind::Forbidden, "{sdp}");
    }
}

#[test]
fn a_day_of_constant_offers_leaves_points_for_bids() {
    let mut budget = WriteBudget::new(WriteLimits::REFERENCE);
    let mut points = 0;
    for minute in 0..24 * 60 {
        let now = NOW + SignedDuration::from_mins(minute);
        while budget.admit_webrtc_answer(Commitments::default(), now) {
            budget.spend(4, now);
            points += 4;
        }
        assert_eq!(budget.check_bid(Commitments::default(), now), Ok(()));
    }
    assert!((1..WriteLimits::REFERENCE.per_day).contains(&points), "{points}");
}
