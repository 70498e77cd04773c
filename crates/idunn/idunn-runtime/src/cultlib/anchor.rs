//! CultLib's two encodings of a trusted public key: an anchor file, and the record that the daemon publishes.

use super::{ASSURANCE, Envelope, RoleNames};
use crate::{Digest, IdentityId, Name, PublicKey, Role, SigningKey, TrustAnchor};
use cultcache::{Id, Record, Snapshot};
use serde::{Deserialize, Serialize, Serializer};
use std::io;

/// The record in a service's anchor file. Unlike a [`TrustAnchor`], it does not name the service.
#[derive(Serialize, Deserialize)]
struct ServiceAnchor {
    id: IdentityId,
    public_key: [u8; 32],
    assurance: String,
    created_at: String,
    key_digest: Digest,
}

impl Record for ServiceAnchor {
    const TYPE: &'static str = "gamecult.provider_health_identity.trust_anchor.v1";
    const SCHEMA: &'static str = Self::TYPE;
}

/// Returns the contents of an anchor file for a key file of either format.
///
/// # Errors
/// If `key_file` holds no key of this role.
pub fn anchor_file(key_file: &[u8], role: Role) -> io::Result<Vec<u8>> {
    let names = RoleNames::of(role)?;
    let key = SigningKey::from_file_bytes(key_file, role).map_err(io::Error::other)?;
    let (created_at, key_digest) = match Envelope::parse(key_file) {
        Some(envelope) => (envelope.stored_at, Digest::of(envelope.payload)),
        None => (jiff::Timestamp::now().to_string(), Digest::of(key_file)),
    };
    let schema = format!("{}.trust_anchor.v1", names.schema_prefix);
    let fields = (&schema, key.id(), key.public_key().to_bytes(), ASSURANCE, created_at, key_digest);
    let payload = rmp_serde::to_vec(&fields).map_err(io::Error::other)?;
    let id = Id { kind: schema.clone(), key: format!("{}-public", names.record_key) };
    Ok(cultcache::encode_file([(id, schema.as_str(), payload.as_slice())]))
}

/// Converts an anchor file to the trust anchor of `target`. Returns `None` if it holds no valid anchor of a service.
#[must_use]
pub fn parse_service_anchor(file: &Snapshot, target: Name, runtime: Name) -> Option<TrustAnchor> {
    let anchor = file.get::<ServiceAnchor>("gamecult-provider-health-identity-public").ok()??;
    let key = PublicKey::from_bytes(anchor.public_key);
    if IdentityId::of(Role::Service, &key) != anchor.id {
        return None;
    }
    let created_at: jiff::Timestamp = anchor.created_at.parse().ok()?;
    Some(TrustAnchor::for_service(target, runtime, key, u64::try_from(created_at.as_millisecond()).ok()?))
}

/// A [`TrustAnchor`] whose key is encoded as an array of integers, as CultLib requires. Each of the two types can read
/// the records of the other.
#[derive(Debug, Deserialize)]
#[serde(transparent)]
pub struct PublishedAnchor(TrustAnchor);

impl From<TrustAnchor> for PublishedAnchor {
    fn from(anchor: TrustAnchor) -> Self {
        Self(anchor)
    }
}

impl Serialize for PublishedAnchor {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let anchor = &self.0;
        let fields = (
            &anchor.id,
            &anchor.service,
            &anchor.runtime,
            anchor.signer,
            anchor.public_key.to_bytes(),
            anchor.algorithm,
            &anchor.purpose,
            &anchor.signed_schema,
            &anchor.authority,
            anchor.bound_at,
            anchor.expires_at,
            anchor.private_state_exposed,
        );
        fields.serialize(serializer)
    }
}

impl Record for PublishedAnchor {
    const TYPE: &'static str = TrustAnchor::TYPE;
    const SCHEMA: &'static str = TrustAnchor::SCHEMA;

    fn alternative_encoding(&self) -> Option<Vec<u8>> {
        Some(self.0.bytes())
    }
}
