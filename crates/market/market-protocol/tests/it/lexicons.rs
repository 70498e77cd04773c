//! Checks that the lexicons declare the fields of every record and call of one complete contract.

use crate::contracts::fixture::Fixture;
use market_protocol::outbox::Action;
use market_protocol::records::{Grant, Vouch};
use serde_json::Value;

pub(crate) fn main_definition(nsid: &str) -> Value {
    let path = format!("{}/../../../lexicons/{}.json", env!("CARGO_MANIFEST_DIR"), nsid.replace('.', "/"));
    let mut lexicon: Value = serde_json::from_str(&std::fs::read_to_string(&path).expect(&path)).unwrap();
    assert_eq!(lexicon["id"], nsid);
    lexicon["defs"]["main"].take()
}

pub(crate) fn assert_matches(schema: &Value, value: &Value) {
    for name in schema["required"].as_array().unwrap() {
        assert!(value.get(name.as_str().unwrap()).is_some(), "{name} is missing from {value}");
    }
    for (name, field) in value.as_object().unwrap().iter().filter(|(name, _)| *name != "$type") {
        let has_type = match schema["properties"][name]["type"].as_str() {
            Some("string") => field.is_string(),
            Some("integer") => field.is_i64(),
            Some("boolean") => field.is_boolean(),
            Some("array") => field.is_array(),
            Some("ref" | "unknown") => field.is_object(),
            _ => false,
        };
        assert!(has_type, "{name} is undeclared or has the wrong type in {value}");
    }
}

#[test]
fn records_and_calls_match_their_lexicons() {
    let mut fixture = Fixture::held();
    fixture.exchange_every_type_of_event();
    fixture.contract.release(&fixture.env.requester());
    fixture.advance(1);
    let mut records = fixture.env.network.records;
    for action in fixture.actions {
        if let Action::Call(call) = action {
            let procedure = main_definition(call.message.kind.method().unwrap());
            assert_matches(&procedure["input"]["schema"], &call.message.body());
            assert_matches(&procedure["output"]["schema"], &call.message.response(None).1);
        } else if let Action::CreateRecord(record) = action {
            records.insert(record.uri.clone(), record);
        }
    }
    // Other applications define the vouch and grant collections.
    for record in records.values().filter(|record| !record.uri.is::<Vouch>() && !record.uri.is::<Grant>()) {
        assert_matches(&main_definition(&record.uri.collection)["record"], &record.value);
    }
}
