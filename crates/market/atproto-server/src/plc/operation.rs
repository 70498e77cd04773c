//! Signed PLC operations, and the DID document that they describe.

use crate::error::{Error, Result};
use atproto::identity::{Service, VerificationMethod};
use atproto::{Did, DidDocument, Handle, PublicKey, SigningKey, Url, data};
use data_encoding::{BASE32_NOPAD, BASE64URL_NOPAD};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const MAX_OPERATION_BYTES: usize = 4000;
const MAX_ROTATION_KEYS: usize = 5;

/// The keys, names and services of a DID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DidData {
    /// The keys that may sign the next operation, highest priority first.
    pub rotation_keys: Vec<PublicKey>,
    /// `did:key` values by name.
    pub verification_methods: BTreeMap<String, String>,
    /// Other names of the account, as URIs.
    pub also_known_as: Vec<String>,
    /// Services by name.
    pub services: BTreeMap<String, Endpoint>,
}

/// A service of a DID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// The service type.
    #[serde(rename = "type")]
    pub kind: String,
    /// The URL.
    pub endpoint: String,
}

impl DidData {
    /// Describes an ordinary account.
    pub fn for_account(handle: &Handle, pds: &Url, signing_key: &PublicKey, rotation_keys: Vec<PublicKey>) -> Self {
        let pds = Endpoint { kind: "AtprotoPersonalDataServer".into(), endpoint: atproto::http::origin(pds) };
        Self {
            rotation_keys,
            verification_methods: [("atproto".into(), signing_key.to_string())].into(),
            also_known_as: vec![format!("at://{handle}")],
            services: [("atproto_pds".into(), pds)].into(),
        }
    }

    /// Renders the DID document.
    pub fn into_document(self, did: &Did) -> DidDocument {
        let methods = self.verification_methods.into_iter().map(|(name, key)| VerificationMethod {
            id: format!("{did}#{name}"),
            kind: "Multikey".into(),
            controller: did.to_string(),
            public_key_multibase: key.trim_start_matches("did:key:").into(),
        });
        let services = self.services.into_iter().map(|(name, service)| Service {
            id: format!("#{name}"),
            kind: service.kind,
            service_endpoint: service.endpoint,
        });
        DidDocument {
            id: did.clone(),
            also_known_as: self.also_known_as,
            verification_method: methods.collect(),
            service: services.collect(),
        }
    }
}

/// The effect of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type")]
pub enum Change {
    /// Creates the DID or replaces its data.
    #[serde(rename = "plc_operation")]
    Set(DidData),
    /// Deletes the DID.
    #[serde(rename = "plc_tombstone")]
    Tombstone,
}

/// A signed entry of a DID's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// The effect.
    #[serde(flatten)]
    pub change: Change,
    /// The CID of the preceding operation, or `None` in a genesis operation.
    pub prev: Option<String>,
    /// Empty while the signing input is encoded.
    #[serde(skip_serializing_if = "String::is_empty")]
    sig: String,
}

impl Operation {
    /// Signs an operation that follows `previous`.
    pub fn sign(change: Change, previous: Option<&Self>, rotation_key: &SigningKey) -> Self {
        let unsigned = Self { change, prev: previous.map(Self::cid), sig: String::new() };
        Self { sig: BASE64URL_NOPAD.encode(&rotation_key.sign(&unsigned.encode())), ..unsigned }
    }

    /// Returns the operation's CID.
    pub fn cid(&self) -> String {
        data::block_cid(&self.encode()).to_string()
    }

    /// Returns the DID that this genesis operation creates.
    pub fn did(&self) -> Did {
        let hash = BASE32_NOPAD.encode(&atproto::sha256(self.encode())).to_ascii_lowercase();
        format!("did:plc:{}", &hash[..24]).parse().expect("base32 is valid in a DID")
    }

    /// Returns the DID's data after this operation, or `None` for a tombstone.
    pub fn data(&self) -> Option<&DidData> {
        match &self.change {
            Change::Set(data) => Some(data),
            Change::Tombstone => None,
        }
    }

    /// Returns the index of the rotation key of `authority` that signed this operation.
    pub(super) fn signer_index(&self, authority: &Self) -> Result<usize> {
        let keys = &authority.data().ok_or_else(|| Error::invalid("a tombstone can only end a log"))?.rotation_keys;
        let signature = BASE64URL_NOPAD.decode(self.sig.as_bytes()).unwrap_or_default();
        let unsigned = Self { sig: String::new(), ..self.clone() }.encode();
        keys.iter()
            .position(|key| key.verify(&unsigned, &signature))
            .ok_or_else(|| Error::invalid("the operation is not signed by a rotation key"))
    }

    pub(super) fn validate(&self) -> Result<()> {
        if self.encode().len() > MAX_OPERATION_BYTES {
            return Err(Error::invalid(format!("an operation must be at most {MAX_OPERATION_BYTES} bytes")));
        }
        let Some(data) = self.data() else { return Ok(()) };
        if !(1..=MAX_ROTATION_KEYS).contains(&data.rotation_keys.len()) {
            return Err(Error::invalid(format!("an operation needs 1 to {MAX_ROTATION_KEYS} rotation keys")));
        }
        if !data.verification_methods.values().all(|key| key.starts_with("did:key:z")) {
            return Err(Error::invalid("each verification method must be a did:key"));
        }
        Ok(())
    }

    fn encode(&self) -> Vec<u8> {
        data::encode(self).expect("an operation contains only strings, lists and maps")
    }
}
