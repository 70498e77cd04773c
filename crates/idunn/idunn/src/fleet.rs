//! The fleet documents, with which a daemon tells other hosts which targets it should run (desired) and which processes
//! it has published (expected).
//!
//! The documents are CultCache records. They travel as a CultCache file, or in the snapshot messages of CultNet, the
//! protocol that CultMesh is built on. A seal among them carries the daemon's signature over the others.

pub(crate) mod claims;
pub(crate) mod client;
pub(crate) mod config;
pub(crate) mod follower;
pub(crate) mod hosts;
pub(crate) mod server;
pub(crate) mod status;
pub(crate) mod wire;

use crate::config::binding::Binding;
use crate::util::http::Result;
use cultcache::{Record, Snapshot};
use idunn_runtime::{
    Digest, IdentityId, InstanceCertificate, Lease, Name, ProcessSpec, PublicKey, Role, SigningKey, TrustAnchor,
};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use status::HostStatus;
use std::collections::BTreeMap;

const SIGNATURE_PURPOSE: &str = "idunn.fleet_seal.v1";
const SEAL_KEY: &str = "seal";

/// A target that the operator has bound to the host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DesiredTarget {
    target: Name,
    /// `service` or `site`.
    kind: String,
    /// False after `idunn down`.
    should_run: bool,
    profiles: Vec<Name>,
    repository: String,
    branch: String,
    pinned_revision: Option<String>,
    stable_endpoint: Option<String>,
    public_url: Option<String>,
    /// The digest of the binding's text.
    binding: Digest,
}

impl Record for DesiredTarget {
    const TYPE: &'static str = "idunn.desired_target";
    const SCHEMA: &'static str = "idunn.desired_target.v1";
}

impl DesiredTarget {
    pub(crate) fn new(binding: &crate::config::document::Document<Binding>, should_run: bool) -> Self {
        let (repository, route) = (&binding.repository, binding.route.as_ref());
        Self {
            target: binding.target.clone(),
            kind: if binding.is_site() { "site" } else { "service" }.to_owned(),
            should_run,
            profiles: binding.profiles.clone(),
            repository: repository.origin.to_string(),
            branch: repository.admitted_ref.to_string(),
            pinned_revision: repository.pinned_revision.as_ref().map(ToString::to_string),
            stable_endpoint: route.map(|route| route.stable_endpoint.to_string()),
            public_url: route.and_then(|route| route.public_url.as_ref()).map(ToString::to_string),
            binding: Digest::of(binding.text()),
        }
    }
}

/// The daemon's signature over the other documents of one response.
#[derive(Serialize, Deserialize)]
struct Seal {
    node: String,
    /// The ID of the request, so that an earlier response cannot be replayed. It is empty in a file.
    message_id: String,
    public_key: PublicKey,
    signature: ByteBuf,
}

impl Record for Seal {
    const TYPE: &'static str = "idunn.fleet_seal";
    const SCHEMA: &'static str = "idunn.fleet_seal.v1";
}

/// An encoded record.
#[derive(Clone, Debug)]
pub(crate) struct Document {
    schema: String,
    key: String,
    payload: Vec<u8>,
}

impl Document {
    fn of<R: Record>(key: &str, record: &R) -> Result<Self> {
        Ok(Self { schema: R::SCHEMA.to_owned(), key: key.to_owned(), payload: cultcache::encode(record)? })
    }
}

/// The documents of one host.
#[derive(Clone, Debug)]
pub(crate) struct Fleet {
    node: String,
    documents: Vec<Document>,
}

/// The readable form of a [`Fleet`].
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Summary {
    node: String,
    /// The identity of the daemon's key, which followers pin.
    identity: String,
    desired: Vec<DesiredTarget>,
    expected: Vec<ExpectedInstance>,
    /// `None` if the daemon is older, or cannot read all of its records.
    pub(crate) status: Option<HostStatus>,
}

#[derive(Clone, Debug, Serialize)]
struct ExpectedInstance {
    /// The process, once it has started.
    instance: Option<Digest>,
    has_write_lease: bool,
    spec: ProcessSpec,
}

impl Fleet {
    /// Combines the desired targets with the records of the daemon's registry.
    pub(crate) fn new(node: String, desired: &[DesiredTarget], registry: &Snapshot) -> Result<Self> {
        fn encode_all<R: Record>(registry: &Snapshot) -> Result<Vec<Document>> {
            registry.list::<R>().records.iter().map(|(key, record)| Document::of(key, record)).collect()
        }
        let documents = [
            desired.iter().map(|desired| Document::of(desired.target.as_str(), desired)).collect::<Result<_>>()?,
            encode_all::<ProcessSpec>(registry)?,
            encode_all::<InstanceCertificate>(registry)?,
            encode_all::<Lease>(registry)?,
            encode_all::<TrustAnchor>(registry)?,
        ];
        Ok(Self { node, documents: documents.concat() })
    }

    pub(crate) fn with_status(mut self, status: &HostStatus) -> Result<Self> {
        self.documents.push(Document::of(HostStatus::KEY, status)?);
        Ok(self)
    }

    /// Returns the documents, followed by their seal.
    fn seal(mut self, message_id: &str, key: &SigningKey) -> Result<Vec<Document>> {
        let signature = key.sign(SIGNATURE_PURPOSE, self.signed_text(message_id).as_bytes());
        let seal = Seal {
            node: self.node,
            message_id: message_id.to_owned(),
            public_key: key.public_key(),
            signature: ByteBuf::from(signature),
        };
        self.documents.push(Document::of(SEAL_KEY, &seal)?);
        Ok(self.documents)
    }

    /// Checks that the daemon with this identity sealed exactly these documents for this request.
    fn verify(mut documents: Vec<Document>, message_id: &str, identity: IdentityId) -> Result<Self> {
        let position = documents.iter().position(|document| document.schema == Seal::SCHEMA);
        let seal: Seal = cultcache::decode(&documents.remove(position.ok_or("the response has no seal")?).payload)?;
        if IdentityId::of(Role::Idunn, &seal.public_key) != identity {
            return Err(
                "the response is from a daemon with another identity: compare it with that host's /fleet.json".into()
            );
        }
        let fleet = Self { node: seal.node, documents };
        let text = fleet.signed_text(message_id);
        if !seal.public_key.verifies(Role::Idunn, SIGNATURE_PURPOSE, text.as_bytes(), &seal.signature) {
            return Err("the seal does not match the documents or the request".into());
        }
        Ok(fleet)
    }

    /// Returns the text that the seal signs. It consists of digests, so that no value can imitate a separator.
    fn signed_text(&self, message_id: &str) -> String {
        let line = |Document { schema, key, payload }: &Document| {
            format!("{} {} {}\n", Digest::of(schema), Digest::of(key), Digest::of(payload))
        };
        let mut lines: Vec<String> = self.documents.iter().map(line).collect();
        lines.sort();
        format!("{} {}\n{}", Digest::of(&self.node), Digest::of(message_id), lines.concat())
    }

    /// Returns the sealed documents as a CultCache file.
    pub(crate) fn into_file(self, key: &SigningKey) -> Result<Vec<u8>> {
        let documents = self.seal("", key)?;
        let records = documents.iter().map(|Document { schema, key, payload }| {
            // The name of each of these schemas is its type followed by a version.
            let kind = schema.rsplit_once('.').map_or(schema.as_str(), |(kind, _)| kind);
            (cultcache::Id { kind: kind.to_owned(), key: key.clone() }, schema.as_str(), payload.as_slice())
        });
        Ok(cultcache::encode_file(records))
    }

    /// Decodes the documents. Those of unknown schemas are ignored.
    pub(crate) fn summary(&self, identity: IdentityId) -> Result<Summary> {
        let (certificates, leases) = (self.decode::<InstanceCertificate>()?, self.decode::<Lease>()?);
        let expected = self.decode::<ProcessSpec>()?.into_iter().map(|(key, spec)| ExpectedInstance {
            instance: certificates.get(key).map(|certificate| certificate.instance),
            has_write_lease: leases.contains_key(key),
            spec,
        });
        Ok(Summary {
            node: self.node.clone(),
            identity: identity.to_string(),
            desired: self.decode()?.into_values().collect(),
            expected: expected.collect(),
            status: self.decode::<HostStatus>()?.remove(HostStatus::KEY),
        })
    }

    fn decode<R: Record>(&self) -> Result<BTreeMap<&str, R>> {
        let documents = self.documents.iter().filter(|document| document.schema == R::SCHEMA);
        documents.map(|document| Ok((document.key.as_str(), cultcache::decode(&document.payload)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seal_is_bound_to_its_key_request_and_documents() {
        let [key, other_key] = [1, 2].map(|seed| SigningKey::from_seed(Role::Idunn, &[seed; 32]));
        let document = Document { schema: "lamp.v1".to_owned(), key: "hall".to_owned(), payload: vec![1] };
        let sealed = Fleet { node: "north".to_owned(), documents: vec![document] }.seal("1", &key).unwrap();
        assert_eq!(Fleet::verify(sealed.clone(), "1", key.id()).unwrap().documents.len(), 1);
        assert!(Fleet::verify(sealed.clone(), "2", key.id()).is_err());
        assert!(Fleet::verify(sealed.clone(), "1", other_key.id()).is_err());
        assert!(Fleet::verify(sealed[1..].to_vec(), "1", key.id()).is_err());
        let mut changed = sealed;
        changed[0].payload[0] = 2;
        assert!(Fleet::verify(changed, "1", key.id()).is_err());
    }
}
