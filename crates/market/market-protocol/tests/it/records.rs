//! Record validation, signatures and snapshots.

use crate::support::*;
use market_protocol::ErrorKind::{InvalidRequest, Unavailable};
use market_protocol::attestation::verify;
use market_protocol::facts::{Query, Snapshot};
use market_protocol::records::*;
use market_protocol::{Facts, Record, RecordType, Signer, rkey};
use serde_json::json;

fn signed_record(signer: &Signer) -> Record {
    signer.sign(rkey::singleton(), &address(), START).unwrap()
}

#[test]
fn modified_copied_and_unbound_signatures_are_rejected() {
    let mut network = Network::default();
    let (author, other) = (network.add_account("author"), network.add_account("other"));
    let record = signed_record(&author);
    assert_eq!(verify(&network, &record), Ok(address()));
    let check = |edit: &dyn Fn(&mut Record), message| {
        let mut record = record.clone();
        edit(&mut record);
        assert_error(verify::<OnNetwork>(&network, &record), InvalidRequest, message);
    };
    let other_signature = &signed_record(&other).value["signatures"][0]["signature"];
    check(&|record| record.value["address"] = json!("other"), "invalid signature");
    check(&|record| record.value["unknownField"] = json!(1), "invalid signature");
    check(&|record| record.uri.repo = other.did.clone(), "invalid signature");
    check(&|record| record.value["signatures"][0]["signature"] = other_signature.clone(), "invalid signature");
    check(&|record| record.value["signatures"] = json!([1, null, "text"]), "not signed");
    check(&|record| record.value["signatures"] = json!(vec![0; 9]), "more than 8 signatures");
    check(&|record| record.value = json!([]), "is not a");
    check(&|record| *record = signed_record(&Signer { did: author.did.clone(), key: other.key.clone() }), "not bound");

    // Replace the key's authorization with one for a purpose other than signing market records.
    network.put(author.key_binding("requester_associate", START).unwrap());
    assert_error(verify::<OnNetwork>(&network, &record), InvalidRequest, "not bound");
    network.offline.insert(author.did);
    assert_error(verify::<OnNetwork>(&network, &record), Unavailable, "offline");
}

#[test]
fn invalid_fields_are_rejected() {
    for size in ["", "4", "0G", "-1G", "1.5G", "4194304T", "é"] {
        assert_error(Vm { mem: Some(size.into()), ..vm() }.validate(), InvalidRequest, "is not a size");
    }
    assert_error(Vm { role: "a:role:b".into(), ..vm() }.validate(), InvalidRequest, "role must be");
    assert_error(Vm { cpus: Some(0), ..vm() }.validate(), InvalidRequest, "cpus");
    assert_error(Vm { user_data: "x".repeat(131_073), ..vm() }.validate(), InvalidRequest, "the limit is 131072");
    let url = OnNetwork { address: "https://guest.test".into(), ..address() };
    assert_error(url.validate(), InvalidRequest, "iroh ticket");
    assert_error(OnNetwork { tag: Some("a:b".into()), ..url.clone() }.validate(), InvalidRequest, "DNS label");
    OnNetwork { tag: Some("web".into()), ..url }.validate().unwrap();
    let mut keys = host_keys();
    keys.keys[0].fingerprint.pop();
    assert_error(keys.validate(), InvalidRequest, "does not match");
    keys.keys.clear();
    assert_error(keys.validate(), InvalidRequest, "ssh-ed25519");
}

#[test]
fn unknown_fields_nulls_and_unknown_reasons_are_tolerated() {
    let uri = format!("at://did:plc:bidder/{}/self", Terminated::NSID).try_into().unwrap();
    let value =
        json!({"$type": Terminated::NSID, "reason": "migrated", "observedAt": START, "request": null, "new": 1});
    assert_eq!(
        Record::from_value(uri, value).unwrap().parse::<Terminated>().unwrap().reason,
        TerminationReason::Unknown
    );
}

/// The protocol's schemas (lexicons) require RFC 3339 times and version 1 content hashes (CIDs). `Qm` starts version 0.
#[test]
fn datetimes_and_cids_must_have_the_lexicon_syntax() {
    let uri = format!("at://did:plc:bidder/{}/self", Terminated::NSID);
    let time = "2026-01-31 12:00Z";
    let value = json!({"$type": Terminated::NSID, "reason": "migrated", "observedAt": time, "createdAt": time});
    let mut record = Record::from_value(uri.clone().try_into().unwrap(), value).unwrap();
    assert_eq!(record.created_at(), None);
    assert_error(record.parse::<Terminated>(), InvalidRequest, "is not a datetime");
    record.value["observedAt"] = json!(START);
    record.value["request"] = json!({"uri": uri, "cid": format!("Qm{}", "a".repeat(44))});
    assert_error(record.parse::<Terminated>(), InvalidRequest, "is not a version 1 CID");
}

/// Two kinds of account ID that end in the same segment must give their VMs different OIDC subjects.
#[test]
fn did_web_cannot_obtain_the_token_subject_of_a_did_plc() {
    let identity = WorkloadIdentity::new(&did("bidder"), "https://bidder.test");
    let lookalike = "did:web:other.test:owner".parse().unwrap();
    assert_ne!(identity.subject_for(&lookalike, "node"), identity.subject_for(&did("owner"), "node"));
}

#[test]
fn snapshot_returns_output_only_after_all_reads_are_loaded() {
    let mut network = Network::default();
    let record = signed_record(&network.add_account("author"));
    let binding = network.first::<KeyBinding>().uri;
    let operation = |facts: &dyn Facts| verify::<OnNetwork>(facts, &record);
    let mut snapshot = Snapshot::default();
    assert_eq!(snapshot.run(operation), Err([Query::Record(binding.clone()), Query::Document(did("author"))].into()));
    snapshot.documents.insert(did("author"), Ok(None));
    snapshot.records.insert(binding.clone(), network.record(&binding));
    assert_eq!(snapshot.run(operation), Ok(Ok(address())));
    snapshot.records.insert(binding, Ok(Some(record.clone())));
    assert_error(snapshot.run(operation).unwrap(), Unavailable, "another record");
}
