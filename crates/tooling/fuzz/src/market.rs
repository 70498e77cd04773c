//! Parses the records and messages of the compute market, and the cloud-configs and policies in them.

use atproto::{Curve, Did, SigningKey};
use market_protocol::cloud_config::CloudConfig;
use market_protocol::facts::Snapshot;
use market_protocol::records::{self, Policy, Vm, guest};
use market_protocol::{Message, MessageKind, Record, RecordType, RecordUri, Signer, attestation, rkey};
use serde_json::{Value, json};

const AUTHOR: &str = "did:plc:author";

/// Returns the seed file with its placeholders replaced, a built-in policy, and a signed record.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let key = SigningKey::from_bytes(Curve::K256, &[1; 32]).expect("the key is valid");
    let signer = Signer { did: author(), key };
    let now = "2026-01-01T00:00:00Z".parse().expect("the time is valid");
    let policy = Policy::named("bidder-tangled-vouch").expect("the policy is built in");
    let policy = Record::new(&signer.did, rkey::singleton(), &policy, now).expect("the policy is valid");
    let signed = signer.sign(rkey::singleton(), &records::Delete { reason: "done".into() }, now);
    let signed = signed.expect("the record is valid");
    let file = include_str!("../seeds/market.txt")
        .replace("REFERENCE", &json!(signed.reference()).to_string())
        .replace("CID", &signed.cid)
        .replace("TEMP", "com.publicdomainrelay.temp");
    let mut seeds = crate::text_seeds(&file);
    seeds.extend([policy.value, signed.value].map(|value| value.to_string().into_bytes()));
    seeds
}

/// Reads JSON as a record and as the body of a call, and other text as a cloud-config and as a workflow.
pub(crate) fn run(input: &[u8]) {
    let Ok(value) = serde_json::from_slice::<Value>(input) else {
        let text = String::from_utf8_lossy(input);
        check_cloud_config(&text);
        let policy = Policy { name: "a".into(), workflow: text.into(), args: Default::default(), policies: Vec::new() };
        let _ = policy.lint();
        return;
    };
    for kind in [MessageKind::Rfp, MessageKind::Bid, MessageKind::Accept, MessageKind::Receipt, MessageKind::Event] {
        if let Ok(message) = Message::from_call(kind, &author(), input) {
            let _ = (message.id(), message.body(), Snapshot::default().run(|facts| message.rfp(facts)));
        }
    }
    let _ = Message::parse_response(400, &value);
    let collection = value["$type"].as_str().unwrap_or_default().to_owned();
    if let Ok(record) = Record::from_value(RecordUri { repo: author(), collection, rkey: rkey::singleton() }, value) {
        check_record(&record);
    }
}

fn author() -> Did {
    AUTHOR.parse().expect("the DID is valid")
}

fn check_record(record: &Record) {
    macro_rules! verify_as {
        ($module:ident: $($type_:ident)*) => { $(verify::<$module::$type_>(record);)* };
    }
    verify_as!(records: Accept Association AssociationRequest Bid Delete Endorsement Event FreeBid Heartbeat HostKeys);
    verify_as!(records: KeyBinding OnNetwork PaidBid Receipt Relays Rfp Terminated Vouch);
    verify_as!(guest: AgentStart Image MemoryPressure OomKill PublicKey R2Release R2Released R2Start RequesterDid);
    verify_as!(guest: Secrets SecretsApplied SecretsRequested SecretsUpdated SignalWebRtc);
    let _ = record.created_at();
    let _ = verify::<Vm>(record).map(|vm| check_cloud_config(&vm.user_data));
    let _ = verify::<Policy>(record).map(|policy| policy.lint());
    let _ = verify::<records::Offering>(record).map(|offering| offering.preferred_endpoints());
    let _ = verify::<records::Grant>(record).map(|grant| grant.allows("issuer", "subject", "audience"));
    let _ = verify::<records::WorkloadIdentity>(record).map(|identity| identity.subject_for(&author(), "role"));
    if record.uri.is::<records::Receipt>() {
        let _ = attestation::verify_receipt_binding(record, record);
    }
}

/// Checks the signatures of a record of type `T`, and returns its fields whether or not they are signed.
fn verify<T: RecordType>(record: &Record) -> Option<T> {
    if !record.uri.is::<T>() {
        return None;
    }
    let _ = Snapshot::default().run(|facts| attestation::verify::<T>(facts, record));
    record.parse().ok()
}

/// A bidder validates a cloud-config and passes the rendered text to the VM, so both must have the same meaning.
fn check_cloud_config(text: &str) {
    let Ok(mut config) = CloudConfig::parse(text) else { return };
    let rendered = config.render();
    match CloudConfig::parse(&rendered) {
        Ok(reparsed) => assert_eq!(reparsed.render(), rendered),
        Err(error) => assert!(error.message.contains("is larger than"), "{error}\n{rendered}"),
    }
    config.merge(config.clone());
    config.add_file("/a", 0o600, "text");
    config.prepend_command(&["true"]);
    config.remove_packages(&["a"]);
    let _ = config.render();
}
