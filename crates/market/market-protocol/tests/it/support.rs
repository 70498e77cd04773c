//! In-memory repositories and fixtures.

use atproto::{Curve, Did, DidDocument, SigningKey};
use jiff::{SignedDuration, Timestamp};
use market_protocol::records::{HostKey, HostKeys, KeyBinding, OnNetwork, Resources, Vm, Vouch};
use market_protocol::{ErrorKind, Facts, Record, RecordType, RecordUri, Result, Signer, bidder, rkey};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const START: Timestamp = Timestamp::constant(1_800_000_000, 0);

#[derive(Clone, Default)]
pub(crate) struct Network {
    pub(crate) records: BTreeMap<RecordUri, Record>,
    pub(crate) documents: BTreeMap<Did, DidDocument>,
    pub(crate) follows: BTreeSet<(Did, Did)>,
    /// The accounts whose PDS is unreachable.
    pub(crate) offline: BTreeSet<Did>,
}

impl Facts for Network {
    fn record(&self, uri: &RecordUri) -> Result<Option<Record>> {
        self.check_online(&uri.repo).map(|()| self.records.get(uri).cloned())
    }

    fn document(&self, did: &Did) -> Result<Option<DidDocument>> {
        Ok(self.documents.get(did).cloned())
    }

    fn follows(&self, follower: &Did, subject: &Did) -> Result<bool> {
        Ok(self.follows.contains(&(follower.clone(), subject.clone())))
    }
}

impl Network {
    pub(crate) fn check_online(&self, repo: &Did) -> Result<()> {
        if self.offline.contains(repo) { Err(ErrorKind::Unavailable.error("the PDS is offline")) } else { Ok(()) }
    }

    pub(crate) fn put(&mut self, record: Record) -> Record {
        self.records.insert(record.uri.clone(), record.clone());
        record
    }

    /// Writes a record whose key is the DID `subject`.
    pub(crate) fn put_about<T: RecordType>(&mut self, author: &Did, subject: &Did, fields: &T) -> Record {
        self.put(Record::new(author, rkey::subject(subject).unwrap(), fields, START).unwrap())
    }

    pub(crate) fn vouch(&mut self, author: &Did, subject: &Did) {
        self.put_about(author, subject, &Vouch { kind: "vouch".into() });
    }

    /// Returns the signer of a new account, with its key binding published.
    pub(crate) fn add_account(&mut self, name: &str) -> Signer {
        let signer =
            Signer { did: did(name), key: SigningKey::from_bytes(Curve::K256, &atproto::sha256(name)).unwrap() };
        self.put(signer.key_binding(KeyBinding::REQUESTER, START).unwrap());
        signer
    }

    pub(crate) fn document_mut(&mut self, did: &Did) -> &mut DidDocument {
        self.documents.entry(did.clone()).or_insert_with(|| serde_json::from_value(json!({"id": did})).unwrap())
    }

    pub(crate) fn first<T: RecordType>(&self) -> Record {
        self.records.values().find(|record| record.uri.is::<T>()).expect(T::NSID).clone()
    }

    pub(crate) fn remove_all<T: RecordType>(&mut self) {
        self.records.retain(|uri, _| !uri.is::<T>());
    }
}

pub(crate) fn did(name: &str) -> Did {
    format!("did:plc:{name}").parse().unwrap()
}

pub(crate) fn seconds(count: i64) -> SignedDuration {
    SignedDuration::from_secs(count)
}

pub(crate) fn vm() -> Vm {
    Vm { role: "node-1".into(), user_data: "#cloud-config\n{}".into(), ..Vm::default() }
}

/// Returns the options of a bidder with capacity for one default VM.
pub(crate) fn bidder_options() -> bidder::Options {
    bidder::Options::new(Resources { cpus: 2, memory_mib: 4096, disk_mib: 10240 }, "https://bidder.test".into())
}

pub(crate) fn address() -> OnNetwork {
    OnNetwork { address: "iroh://ticket".into(), ..OnNetwork::default() }
}

pub(crate) fn host_keys() -> HostKeys {
    let blob = [b"\0\0\0\x0bssh-ed25519\0\0\0\x20".as_slice(), &[7; 32]].concat();
    HostKeys { keys: vec![HostKey::from_base64(&data_encoding::BASE64.encode(&blob)).unwrap()], observed_at: START }
}

#[track_caller]
pub(crate) fn assert_error<T: std::fmt::Debug>(result: Result<T>, kind: ErrorKind, fragment: &str) {
    let error = result.expect_err(fragment);
    assert!(error.kind == kind && error.message.contains(fragment), "expected {kind:?} with {fragment:?}: {error:?}");
}
