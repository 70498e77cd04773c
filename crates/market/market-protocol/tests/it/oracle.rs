//! Checks records that another implementation wrote, from `../shared/oracle`. Skipped without them.

use crate::support::{Network, assert_error};
use market_protocol::ErrorKind::InvalidRequest;
use market_protocol::attestation::{verify, verify_receipt_binding};
use market_protocol::records::{Accept, Bid, Offering, Receipt, Rfp, Vm};
use market_protocol::{Record, rkey};
use serde_json::json;

const ORACLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../../shared/oracle");

/// The sample has no DID documents, so this adds one that lists each issuer's key.
fn load() -> Option<Network> {
    if !std::path::Path::new(ORACLE).exists() {
        test_support::skip!("{ORACLE} is absent");
    }
    let text = std::fs::read_to_string(format!("{ORACLE}/market/atproto-records.json")).unwrap();
    let mut network = Network::default();
    for record in serde_json::from_str::<Vec<Record>>(&text).unwrap() {
        let entry = &record.value["signatures"][0];
        if let (Some(issuer), Some(key)) = (entry["issuer"].as_str(), entry["key"].as_str()) {
            let methods =
                json!([{"id": "#key", "type": "Multikey", "publicKeyMultibase": key.strip_prefix("did:key:")}]);
            network.document_mut(&issuer.parse().unwrap()).verification_method =
                serde_json::from_value(methods).unwrap();
        }
        network.put(record);
    }
    Some(network)
}

#[test]
fn signatures_and_receipt_binding_verify() {
    let Some(network) = load() else { return };
    let (mut accept, mut receipt) = (network.first::<Accept>(), network.first::<Receipt>());
    verify::<Rfp>(&network, &network.first::<Rfp>()).unwrap();
    verify::<Bid>(&network, &network.first::<Bid>()).unwrap();
    verify::<Accept>(&network, &accept).unwrap();
    verify::<Receipt>(&network, &receipt).unwrap();
    verify_receipt_binding(&receipt, &accept).unwrap();

    accept.value["submitEvent"] = json!("https://other.test");
    assert_error(verify_receipt_binding(&receipt, &accept), InvalidRequest, "not bound");
    // The signature covers the explicit null.
    receipt.value.as_object_mut().unwrap().remove("payload");
    assert_error(verify::<Receipt>(&network, &receipt), InvalidRequest, "invalid signature");
}

#[test]
fn older_record_shapes_parse() {
    let Some(network) = load() else { return };
    assert_eq!(network.first::<Bid>().parse::<Bid>().unwrap().config.unwrap().uri.rkey.as_str(), "3mq4ger7zlc23");
    assert_eq!(network.first::<Offering>().parse::<Offering>().unwrap().preferred_endpoints()[0].kind, "https");
    let mut vm = network.first::<Vm>();
    assert_eq!(vm.parse::<Vm>().unwrap().resources().unwrap().memory_mib, 4096);
    assert_eq!(Record::from_value(vm.uri.clone(), vm.value.clone()).unwrap().cid, vm.cid);
    let declared = vm.created_at().unwrap();
    vm.value["createdAt"].take();
    assert_eq!(vm.created_at().unwrap().as_second(), declared.as_second());
}

#[test]
fn record_keys_match_the_worked_examples() {
    let Some(network) = load() else { return };
    let receipt = network.first::<Receipt>().uri;
    assert_eq!(rkey::bid(&receipt.repo, &network.first::<Rfp>().reference()).as_str(), "bid-28530752cc64199cc786");
    assert_eq!(
        rkey::receipt(&network.first::<Accept>().reference()).as_str(),
        "receipt-1ddedd73c71266e7bc1c1ac0724c4793"
    );
    assert_eq!(rkey::terminated(&receipt).event.as_str(), "termination-event-e7e41747b01c749dcbdf37fbdffdb2bb");
    assert_eq!(rkey::delete(&receipt).payload.as_str(), "7xekabptpybmh");
}
