//! The exchange of guest events.
//!
//! `Fixture::advance` delivers no calls, so the requester depends on polling unless a test passes it an event.

use super::fixture::Fixture;
use crate::support::*;
use market_protocol::ErrorKind::{CapacityExceeded, Forbidden, InvalidRequest, Unavailable};
use market_protocol::guest_events::{GuestEvent, Sender, Topic};
use market_protocol::outbox::Action;
use market_protocol::records::guest::*;
use market_protocol::records::{Event, KeyBinding, OnNetwork, Terminated, Vouch};
use market_protocol::requester::{Contract, Delivery, Outcome, Step};
use market_protocol::sealing::{self, Identity};
use market_protocol::{Record, RecordType, RecordUri, Result, StrongRef, rkey};
use serde_json::{Value, json};

fn untyped<T: RecordType>(payload: &T) -> Value {
    let mut record = json!(payload);
    record["$type"] = T::NSID.into();
    record
}

fn signal(kind: SignalKind, sdp_bytes: usize) -> SignalWebRtc {
    let signal = Signal { sdp: "x".repeat(sdp_bytes), reply_to: None };
    SignalWebRtc::seal(kind, "shell", &Identity::generate().recipient(), &signal).unwrap()
}

impl Fixture {
    fn receipt(&self) -> StrongRef {
        self.contract.winner.as_ref().unwrap().receipt.clone().unwrap()
    }

    fn send<T: RecordType>(&mut self, payload: &T) -> Result<u64> {
        self.contract.send_guest_event(&self.env.requester(), payload)
    }

    fn publish(&mut self, record: Value) -> Result<()> {
        self.bid.as_mut().unwrap().publish_guest_event(&self.env.bidder(), &record)
    }

    /// Returns the envelope that either party wrote last.
    fn last_envelope(&self) -> Record {
        let envelope = |action: &Action| match action {
            Action::CreateRecord(record) if record.uri.is::<Event>() => Some(record.clone()),
            _ => None,
        };
        self.actions.iter().rev().find_map(envelope).unwrap()
    }

    fn records_of_requester(&self) -> usize {
        let uris = self.env.network.records.keys().filter(|uri| uri.repo == self.env.requester.did);
        uris.filter(|uri| !uri.is::<Vouch>() && !uri.is::<KeyBinding>()).count()
    }

    fn events_for_guest(&self) -> &[GuestEvent] {
        self.bid.as_ref().unwrap().requester_events().unwrap().after(0)
    }

    /// Publishes one event of every type, from each side that may send it.
    pub(crate) fn exchange_every_type_of_event(&mut self) {
        let (identity, now) = (Identity::generate(), self.env.now);
        self.send(&PublicKey::new("shell", &identity)).unwrap();
        self.send(&signal(SignalKind::Offer, 10)).unwrap();
        self.send(&Secrets { ciphertext: sealing::seal(&identity.recipient(), b"[]", 1024).unwrap() }).unwrap();
        self.send(&SecretsUpdated {}).unwrap();
        self.send(&AgentStart {}).unwrap();
        self.send(&R2Start { name: "nested".into(), agent: Some(true), hold: Some(true) }).unwrap();
        self.send(&R2Release {}).unwrap();
        let pressure = json!({
            "$type": MemoryPressure::NSID,
            "kind": "psi", "threshold": 1, "swapUsed": 0, "swapTotal": 0, "psiSomeAvg10": 2, "observedAt": now,
        });
        for record in [
            untyped(&PublicKey::new("shell", &identity)),
            untyped(&signal(SignalKind::Answer, 10)),
            untyped(&SecretsRequested {}),
            untyped(&SecretsApplied { via: SecretsSource::GetSecrets, count: Some(1) }),
            untyped(&RequesterDid { did: did("guest") }),
            untyped(&R2Released { ok: false, message: Some("timeout".into()) }),
            untyped(&Image { marker: "debian".into() }),
            pressure,
            untyped(&OomKill { kills: 1, total: 1, observed_at: now }),
        ] {
            self.publish(record).unwrap();
        }
        self.advance(1);
        for nsid in Sender::Requester.collections().chain(Sender::Guest.collections()) {
            assert!(self.env.network.records.keys().any(|uri| uri.collection == nsid), "{nsid} was not published");
        }
    }
}

#[test]
fn record_keys_follow_the_protocols_formulas() {
    let receipt = RecordUri::try_from("at://did:plc:bidder/a.b.receipt/receipt-1".to_owned()).unwrap();
    let id = format!("guest:{}:shell:age-x25519:3:{receipt}", PublicKey::NSID);
    let hash = |text: &str| data_encoding::HEXLOWER.encode(&atproto::sha256(text)[..16]);
    let keys = rkey::guest_event(&receipt, &Topic::public_key("shell"), 3);
    assert_eq!(keys.payload.as_str(), format!("guest-payload-{}", hash(&id)));
    assert_eq!(keys.event.as_str(), format!("guest-event-{}", hash(&format!("event:{id}"))));
    assert_eq!(Topic::of::<Image>().to_string(), format!("{}::", Image::NSID));
}

#[test]
fn an_offer_reaches_the_guest_once_and_its_answer_is_polled_eagerly() {
    let mut fixture = Fixture::held();
    let (offer, answer) = (signal(SignalKind::Offer, 10), signal(SignalKind::Answer, 10));
    let id = fixture.send(&offer).unwrap();
    fixture.advance(0);
    assert_eq!((fixture.contract.delivery(id), fixture.contract.step()), (Some(&Delivery::Acknowledged), Step::Held));
    for _ in 0..2 {
        fixture.send_to_bidder(fixture.last_envelope()).unwrap();
    }
    let received: Vec<_> = fixture.events_for_guest().iter().map(|event| (event.seq, event.parse())).collect();
    assert_eq!(received, [(1, Some(offer))]);

    let delay = |fixture: &mut Fixture| {
        fixture.env.now.duration_until(fixture.contract.reconcile(&fixture.env.requester()).unwrap())
    };
    assert!(delay(&mut fixture) < seconds(1));
    fixture.publish(untyped(&answer)).unwrap();
    fixture.advance(0);
    assert_eq!(fixture.contract.guest_events().latest(), Some(answer));
    assert_eq!(delay(&mut fixture), seconds(30));

    fixture.send(&R2Release {}).unwrap();
    fixture.advance(121);
    assert_eq!(delay(&mut fixture), seconds(30), "a reply that never comes is not awaited forever");
}

#[test]
fn reordered_notifications_do_not_restore_an_older_key() {
    let (mut fixture, mut envelopes) = (Fixture::held(), Vec::new());
    let identities = [(); 3].map(|()| Identity::generate());
    for identity in &identities {
        fixture.publish(untyped(&PublicKey::new("shell", identity))).unwrap();
        fixture.advance(1);
        envelopes.push(fixture.last_envelope());
    }
    for index in [2, 0, 1] {
        fixture.send_to_requester(envelopes[index].clone()).unwrap();
    }
    let log = fixture.contract.guest_events();
    assert_eq!((log.last_seq(), log.public_key("shell")), (3, Some(identities[2].recipient())));
}

#[test]
fn each_side_can_send_only_its_own_types() {
    let mut fixture = Fixture::held();
    let (receipt, now) = (fixture.receipt(), fixture.env.now);
    assert_error(fixture.send(&SecretsRequested {}), InvalidRequest, "a requester cannot send");
    assert_error(fixture.send(&address()), InvalidRequest, "not a type of guest event");
    assert_error(fixture.publish(untyped(&R2Release {})), InvalidRequest, "a guest cannot send");
    assert_error(fixture.publish(json!({"$type": Terminated::NSID})), InvalidRequest, "not a type of guest event");

    let keys = rkey::requester_event("1");
    let [payload, envelope] =
        fixture.env.requester.sign_event(keys.clone(), &receipt, &SecretsRequested {}, now).unwrap();
    fixture.env.network.put(payload);
    assert_error(fixture.send_to_bidder(envelope), InvalidRequest, "a requester cannot send");
    let [payload, envelope] = fixture.env.bidder.sign_event(keys.clone(), &receipt, &R2Release {}, now).unwrap();
    fixture.env.network.put(payload);
    assert_error(fixture.send_to_requester(envelope), InvalidRequest, "a guest cannot send");
    let [payload, envelope] =
        fixture.env.network.add_account("stranger").sign_event(keys, &receipt, &R2Release {}, now).unwrap();
    fixture.env.network.put(payload);
    assert_error(fixture.send_to_bidder(envelope), Forbidden, "only the requester");

    fixture.publish(untyped(&RequesterDid { did: fixture.env.requester.did.clone() })).unwrap();
    fixture.advance(1);
    assert_error(fixture.send_to_requester(fixture.last_envelope()), InvalidRequest, "account of its requester");
    assert_eq!((fixture.events_for_guest().len(), fixture.contract.guest_events().last_seq()), (0, 0));
}

#[test]
fn invalid_payloads_and_unknown_fields_of_a_guest_are_not_published() {
    let mut fixture = Fixture::held();
    let key = PublicKey::new("shell", &Identity::generate());
    for (record, expected) in [
        (untyped(&PublicKey { tag: "a:b".into(), ..key.clone() }), "DNS label"),
        (untyped(&PublicKey { kind: "rsa".into(), ..key.clone() }), "must be age-x25519"),
        (untyped(&PublicKey { key: "age1".into(), ..key }), "age X25519 recipient"),
        (untyped(&SignalWebRtc { ciphertext: "v=0".into(), ..signal(SignalKind::Answer, 1) }), "ASCII-armored"),
        (untyped(&Image { marker: "x".repeat(257) }), "1 to 256 bytes"),
        (untyped(&RequesterDid { did: "did:web:guest.test".parse().unwrap() }), "did:plc"),
        (json!({"$type": SecretsApplied::NSID}), "missing field `via`"),
    ] {
        assert_error(fixture.publish(record), InvalidRequest, expected);
    }
    fixture.publish(json!({"$type": Image::NSID, "marker": "debian", "tag": "advertisement"})).unwrap();
    fixture.advance(1);
    let published = fixture.env.network.first::<Image>();
    assert_eq!(published.value.get("tag"), None);
    assert_eq!(published.uri.rkey, rkey::guest_event(&fixture.receipt().uri, &Topic::of::<Image>(), 0).payload);
}

#[test]
fn a_guests_rate_topics_and_total_are_limited() {
    let (mut fixture, identity) = (Fixture::held(), Identity::generate());
    let key = |index: usize| untyped(&PublicKey::new(format!("tag-{index}"), &identity));
    (0..20).for_each(|index| fixture.publish(key(index)).unwrap());
    assert_error(fixture.publish(key(20)), CapacityExceeded, "20 events at once");
    fixture.env.now += seconds(60);
    assert_error(fixture.publish(key(20)), CapacityExceeded, "not published yet");
    fixture.advance(0);
    (20..32).for_each(|index| fixture.publish(key(index)).unwrap());
    assert_error(fixture.publish(key(32)), InvalidRequest, "at most 32 combinations");

    let mut stored = json!(fixture.bid);
    stored["contract"]["guest"]["published"][Topic::public_key("tag-0").to_string()] = json!(4096 - 32);
    fixture.bid = serde_json::from_value(stored).unwrap();
    fixture.publish(key(0)).unwrap();
    assert_error(fixture.publish(key(0)), InvalidRequest, "at most 4096 events");
}

#[test]
fn a_long_contract_keeps_bounded_state_and_leaves_no_records() {
    let (mut fixture, identity) = (Fixture::held(), Identity::generate());
    let records_before = fixture.records_of_requester();
    fixture.contract.spec.guest_topics.push(Topic::public_key("shell"));
    fixture.publish(untyped(&PublicKey::new("shell", &identity))).unwrap();
    fixture.advance(1);
    let (offer, answer) = (signal(SignalKind::Offer, 11_000), signal(SignalKind::Answer, 11_000));
    for _ in 0..20 {
        fixture.send(&offer).unwrap();
        fixture.advance(1);
        fixture.send_to_bidder(fixture.last_envelope()).unwrap();
        fixture.publish(untyped(&answer)).unwrap();
        fixture.advance(1);
    }
    assert_eq!(fixture.records_of_requester(), records_before + 2 * 16);
    let log = fixture.contract.guest_events();
    assert_eq!((log.last_seq(), log.public_key("shell")), (21, Some(identity.recipient())));
    assert_eq!(fixture.events_for_guest().last().unwrap().seq, 20);
    for state in [json!(fixture.contract), json!(fixture.bid)] {
        assert!(state.to_string().len() < 220 << 10);
    }

    fixture.contract.release(&fixture.env.requester());
    assert_error(fixture.send(&offer), InvalidRequest, "not running");
    fixture.advance(1);
    assert_eq!((fixture.contract.is_finished(), fixture.records_of_requester()), (true, 0));
}

#[test]
fn an_outage_delays_a_bounded_number_of_events() {
    let mut fixture = Fixture::held();
    fixture.env.network.offline.insert(fixture.env.requester.did.clone());
    (0..16).for_each(|id| assert_eq!(fixture.send(&AgentStart {}), Ok(id)));
    fixture.advance(1);
    assert!(matches!(fixture.contract.delivery(0), Some(Delivery::Pending { error: Some(_) })));
    assert_error(fixture.send(&AgentStart {}), Unavailable, "too many events");
    fixture.env.network.offline.clear();
    fixture.advance(60);
    assert_eq!(fixture.contract.delivery(15), Some(&Delivery::Acknowledged));
}

#[test]
fn a_refused_payload_blocks_neither_the_release_nor_later_events() {
    let mut fixture = Fixture::held();
    fixture.refused_collections = vec![AgentStart::NSID, Image::NSID];
    fixture.contract.spec.guest_topics.push(Topic::of::<Image>());
    let id = fixture.send(&AgentStart {}).unwrap();
    for marker in ["first", "second"] {
        fixture.publish(untyped(&Image { marker: marker.into() })).unwrap();
    }
    fixture.advance(1);
    assert!(matches!(fixture.contract.delivery(id), Some(Delivery::Failed(error)) if error.kind == Forbidden));

    fixture.refused_collections.pop();
    fixture.publish(untyped(&Image { marker: "third".into() })).unwrap();
    fixture.advance(1);
    assert_eq!(fixture.contract.guest_events().latest(), Some(Image { marker: "third".into() }));

    fixture.send(&AgentStart {}).unwrap();
    fixture.contract.release(&fixture.env.requester());
    fixture.advance(1);
    assert_eq!((fixture.contract.is_finished(), fixture.records_of_requester()), (true, 0));
}

#[test]
fn a_tagged_address_is_polled_after_the_vm_is_held() {
    let mut fixture = Fixture::held();
    fixture.contract.spec.address_tags.push("web".into());
    assert_eq!(fixture.contract.reconcile(&fixture.env.requester()), Some(fixture.env.now + seconds(2)));
    let report = OnNetwork { address: "https://web.test/".into(), kind: None, tag: Some("web".into()) };
    fixture.bid.as_mut().unwrap().report_address(&fixture.env.bidder(), &report).unwrap();
    fixture.advance(2);
    assert!(fixture.contract.winner.as_ref().unwrap().addresses.contains(&report));
    assert_eq!(fixture.contract.reconcile(&fixture.env.requester()), Some(fixture.env.now + seconds(30)));
}

#[test]
fn a_vm_with_secrets_is_held_only_after_it_has_written_them() {
    for is_applied in [true, false] {
        let mut fixture = Fixture::running();
        fixture.contract.spec.wait_for_secrets = true;
        fixture.contract.spec.guest_topics.push(Topic::of::<SecretsApplied>());
        let bid = fixture.bid.as_mut().unwrap();
        bid.report_address(&fixture.env.bidder(), &address()).unwrap();
        bid.report_host_keys(&fixture.env.bidder(), &host_keys()).unwrap();
        fixture.advance(1);
        assert_eq!(fixture.contract.step(), Step::Receipt);
        if is_applied {
            fixture.publish(untyped(&SecretsApplied { via: SecretsSource::Sealed, count: None })).unwrap();
            fixture.advance(1);
            assert_eq!(fixture.contract.step(), Step::Held);
        } else {
            fixture.advance(240);
            super::assert_outcome(&fixture, Outcome::NetworkTimeout, "has written its secrets within 4m");
        }
    }
}

#[test]
fn states_without_guest_events_keep_their_stored_form() {
    let fixture = Fixture::held();
    let (contract, bid) = (json!(fixture.contract), json!(fixture.bid));
    assert_eq!((contract.get("guest"), bid["contract"].get("guest")), (None, None));
    assert!(["waitForSecrets", "addressTags", "guestTopics"].iter().all(|name| contract["spec"].get(name).is_none()));
    assert_eq!(serde_json::from_value::<Contract>(contract).unwrap(), fixture.contract);
    assert_eq!(serde_json::from_value(bid).ok(), fixture.bid);
}
