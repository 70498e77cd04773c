//! Inline record signatures (`network.attested.signature`), key bindings and receipt bindings.
//!
//! A signature covers the record's CID and its repository's DID, so a copy in another repository does not verify. A key
//! is *bound* if the signature's issuer lists it in its DID document, or the repository has a key binding for it. The
//! *receipt binding* is a hash in the receipt that ties it to the exact content of the accept.

use crate::error::{ensure, invalid};
use crate::record::compute_cid;
use crate::records::{Event, KeyBinding, Receipt};
use crate::rkey::{self, EventKeys};
use crate::{Facts, Record, RecordType, Result, StrongRef};
use atproto::data::Cid;
use atproto::{Did, PublicKey, RecordKey, SigningKey};
use data_encoding::BASE64_NOPAD;
use jiff::Timestamp;
use serde_json::{Value, json};

const SIGNATURE_TYPE: &str = "network.attested.signature";
const MAX_SIGNATURES: usize = 8;

/// A party's DID and attestation key.
#[derive(Clone, Debug)]
pub struct Signer {
    /// The repository that holds the signed records.
    pub did: Did,
    /// The key. Other implementations expect secp256k1.
    pub key: SigningKey,
}

impl Signer {
    /// Creates the record that authorizes the key. `service` is one of the constants of [`KeyBinding`].
    pub fn key_binding(&self, service: &str, now: Timestamp) -> Result<Record> {
        let key = self.key.public_key();
        let binding = KeyBinding { key_id: key.to_string(), challenge: self.did.clone(), service: service.into() };
        Record::new(&self.did, rkey::key_binding(&self.did, &key), &binding, now)
    }

    /// Creates a signed record.
    pub fn sign<T: RecordType>(&self, rkey: RecordKey, fields: &T, now: Timestamp) -> Result<Record> {
        self.add_signature(Record::new(&self.did, rkey, fields, now)?, T::MAX_BYTES)
    }

    /// Creates a signed receipt that is bound to the content of `accept`.
    pub fn sign_receipt(&self, receipt: &Receipt, accept: &Record, now: Timestamp) -> Result<Record> {
        let mut record = Record::new(&self.did, rkey::receipt(&receipt.accept), receipt, now)?;
        record.value["cid"] = json!(receipt_binding(&record, accept)?);
        self.add_signature(record, Receipt::MAX_BYTES)
    }

    /// Creates a signed payload and its signed envelope, in that order.
    pub fn sign_event<T: RecordType>(
        &self,
        keys: EventKeys,
        receipt: &StrongRef,
        payload: &T,
        now: Timestamp,
    ) -> Result<[Record; 2]> {
        let payload = self.sign(keys.payload, payload, now)?;
        let envelope = self.sign(keys.event, &Event { receipt: receipt.clone(), payload: payload.reference() }, now)?;
        Ok([payload, envelope])
    }

    fn add_signature(&self, mut record: Record, max_bytes: usize) -> Result<Record> {
        let mut entry = json!({"$type": SIGNATURE_TYPE, "key": self.key.public_key(), "issuer": self.did});
        let cid = attested_cid(&record, entry.clone())?;
        entry["cid"] = json!(cid.to_string());
        entry["signature"] = json!({"$bytes": BASE64_NOPAD.encode(&self.key.sign(&cid.to_bytes()))});
        record.value["signatures"] = json!([entry]);
        record.check_size(max_bytes)?;
        Record::from_value(record.uri, record.value)
    }
}

/// Decodes a record that has at least one valid signature by a bound key.
///
/// This does not establish authorship, because the protocol lets a signature name any issuer. The record must come from
/// its author's PDS, or from a call that its author authenticated.
pub fn verify<T: RecordType>(facts: &dyn Facts, record: &Record) -> Result<T> {
    let fields = record.parse()?;
    let entries = record.value["signatures"].as_array().map(Vec::as_slice).unwrap_or_default();
    ensure!(
        entries.len() <= MAX_SIGNATURES,
        InvalidRequest,
        "{} has more than {MAX_SIGNATURES} signatures",
        record.uri
    );
    let mut failure = invalid(format!("{} is not signed", record.uri));
    for entry in entries.iter().filter(|entry| entry["$type"] == SIGNATURE_TYPE) {
        match verify_entry(facts, record, entry) {
            Ok(()) => return Ok(fields),
            Err(error) if !failure.is_retryable() => failure = error,
            Err(_) => {}
        }
    }
    Err(failure)
}

/// Checks that `receipt` is bound to the content of `accept`.
pub fn verify_receipt_binding(receipt: &Record, accept: &Record) -> Result<()> {
    ensure!(
        receipt.value["cid"] == receipt_binding(receipt, accept)?,
        InvalidRequest,
        "{} is not bound to {}",
        receipt.uri,
        accept.uri
    );
    Ok(())
}

/// Reads the record that a verified parent refers to as its payload, such as a bid's price. Older peers do not sign
/// payloads, which is safe because the parent's signature covers the payload's CID.
pub(crate) fn read_payload<T: RecordType>(facts: &dyn Facts, author: &Did, payload: &StrongRef) -> Result<T> {
    ensure!(payload.uri.repo == *author, Forbidden, "{} is not in the repository of {author}", payload.uri);
    let record = facts.resolve(payload)?;
    if record.value["signatures"][0].is_null() { record.parse() } else { verify(facts, &record) }
}

fn verify_entry(facts: &dyn Facts, record: &Record, entry: &Value) -> Result<()> {
    let invalid_signature = || invalid(format!("{} has an invalid signature", record.uri));
    let key: PublicKey = entry["key"].as_str().and_then(|key| key.parse().ok()).ok_or_else(invalid_signature)?;
    let base64 = entry["signature"]["$bytes"].as_str().unwrap_or_default().trim_end_matches('=');
    let signature = BASE64_NOPAD.decode(base64.as_bytes()).map_err(|_| invalid_signature())?;
    let cid = attested_cid(record, without_fields(entry, &["cid", "signature"])?)?;
    if entry["cid"].as_str() != Some(&cid.to_string()) || !key.verify(&cid.to_bytes(), &signature) {
        return Err(invalid_signature());
    }
    let repo = &record.uri.repo;
    let issuer = entry["issuer"].as_str().unwrap_or(repo.as_str()).parse().map_err(|_| invalid_signature())?;
    // Either source is sufficient, so an outage of one matters only if the other does not list the key.
    let in_document = is_in_document(facts, &issuer, &key);
    let is_bound = in_document == Ok(true) || has_binding(facts, repo, &key)? || in_document?;
    ensure!(
        is_bound,
        InvalidRequest,
        "the signing key {key} is not bound to {repo}; publish a {} record",
        KeyBinding::NSID
    );
    Ok(())
}

fn is_in_document(facts: &dyn Facts, did: &Did, key: &PublicKey) -> Result<bool> {
    let methods = facts.document(did)?.map(|document| document.verification_method).unwrap_or_default();
    Ok(methods.iter().any(|method| method.public_key().as_ref() == Some(key)))
}

fn has_binding(facts: &dyn Facts, repo: &Did, key: &PublicKey) -> Result<bool> {
    Ok(facts.find::<KeyBinding>(repo, rkey::key_binding(repo, key))?.is_some_and(|binding| {
        binding.key_id == key.to_string()
            && binding.challenge == *repo
            && [KeyBinding::BIDDER, KeyBinding::REQUESTER].contains(&binding.service.as_str())
    }))
}

fn receipt_binding(receipt: &Record, accept: &Record) -> Result<String> {
    Ok(attested_cid(accept, without_fields(&receipt.value, &["cid", "signatures"])?)?.to_string())
}

/// Computes the hash that is signed: that of the record with `metadata` and its repository in place of its signatures.
fn attested_cid(record: &Record, mut metadata: Value) -> Result<Cid> {
    metadata["repository"] = json!(record.uri.repo);
    let mut content = without_fields(&record.value, &["signatures"])?;
    content["$sig"] = metadata;
    compute_cid(&content)
}

fn without_fields(object: &Value, names: &[&str]) -> Result<Value> {
    let mut fields = object.as_object().ok_or_else(|| invalid("a record must be an object"))?.clone();
    fields.retain(|name, _| !names.contains(&name.as_str()));
    Ok(fields.into())
}
