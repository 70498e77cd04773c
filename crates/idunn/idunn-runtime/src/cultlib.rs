//! The key files and trust anchors of CultLib, the library on which GameCult's services are built.
//!
//! A key file holds a seed that is masked with a hash of the host's machine ID. The mask only detects a file that was
//! copied from another host. The file's mode protects the key.

mod anchor;
#[cfg(test)]
mod tests;

pub use anchor::{PublishedAnchor, anchor_file, parse_service_anchor};

use crate::{Digest, IdentityId, Role, SigningKey, new_seed};
use durable_files::AtomicFile;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::path::Path;
use std::{fs, io};

const PROTECTOR: &str = "linux_file_mode_machine_id_binding";
const PROTECTOR_VERSION: &str = "v1";
const ASSURANCE: &str = "os_installation_file_bound_cloneable_baseline";

/// The names that CultLib uses for the keys of one role.
struct RoleNames {
    schema_prefix: &'static str,
    record_key: &'static str,
}

impl RoleNames {
    fn of(role: Role) -> io::Result<Self> {
        let (schema_prefix, record_key) = match role {
            Role::Service => ("gamecult.provider_health_identity", "gamecult-provider-health-identity"),
            Role::Idunn => ("idunn.service_identity", "idunn-service-identity"),
            Role::Odin => ("odin.topology_identity", "odin-topology-identity"),
            Role::Instance => return Err(io::Error::other("an instance key has no key file")),
        };
        Ok(Self { schema_prefix, record_key })
    }

    fn key_schema(&self) -> String {
        format!("{}.private.v1", self.schema_prefix)
    }

    fn host_label(&self, machine_id: &str) -> String {
        format!("{}-v1:machine-id-sha256:{}", self.record_key, Digest::of(machine_id).hex())
    }

    /// Masks a seed, or unmasks a masked one.
    fn apply_mask(&self, seed: &[u8; 32], machine_id: &str) -> [u8; 32] {
        let host_label = self.host_label(machine_id);
        let mask = Digest::of(format!("gamecult-linux-service-seed-v1\0{}-v1{host_label}", self.record_key));
        std::array::from_fn(|index| seed[index] ^ mask.as_bytes()[index])
    }
}

/// The only element of the array that makes up a key file.
#[derive(Serialize, Deserialize)]
struct Envelope {
    key: String,
    record_type: String,
    payload: ByteBuf,
    stored_at: String,
    schema: String,
}

impl Envelope {
    fn parse(file: &[u8]) -> Option<Self> {
        let [envelope]: [Self; 1] = rmp_serde::from_slice(file).ok()?;
        Some(envelope)
    }
}

/// The payload of a key file. Its bytes are encoded as arrays of integers.
#[derive(Serialize, Deserialize)]
struct MaskedKey {
    schema: String,
    id: IdentityId,
    public_key: [u8; 32],
    masked_seed: [u8; 32],
    protector: String,
    host_label: String,
    protector_version: String,
    assurance: String,
    created_at: String,
    nonce: [u8; 32],
}

/// Returns whether a key file has CultLib's format.
#[must_use]
pub fn is_key_file(file: &[u8]) -> bool {
    Envelope::parse(file).is_some()
}

/// Generates a key and stores it in a new private file, which [`SigningKey::open`] can load on this host only.
///
/// # Errors
/// If the host has no machine ID, or the file exists or cannot be written.
pub fn create_key(path: &Path, role: Role) -> io::Result<SigningKey> {
    let seed = new_seed()?;
    let file = encode_key(role, &seed, &machine_id()?)?;
    let staged = AtomicFile::new(path).mode(0o600).stage()?;
    staged.append(&file)?;
    staged.commit_new()?;
    Ok(SigningKey::from_seed(role, &seed))
}

/// Parses a key file of this host.
pub(crate) fn parse_key(file: &[u8], role: Role) -> io::Result<SigningKey> {
    decode_key(file, role, &machine_id()?)
}

fn encode_key(role: Role, seed: &[u8; 32], machine_id: &str) -> io::Result<Vec<u8>> {
    let names = RoleNames::of(role)?;
    let key = SigningKey::from_seed(role, seed);
    let masked = MaskedKey {
        schema: names.key_schema(),
        id: key.id(),
        public_key: key.public_key().to_bytes(),
        masked_seed: names.apply_mask(seed, machine_id),
        protector: PROTECTOR.to_owned(),
        host_label: names.host_label(machine_id),
        protector_version: PROTECTOR_VERSION.to_owned(),
        assurance: ASSURANCE.to_owned(),
        created_at: jiff::Timestamp::now().to_string(),
        nonce: new_seed()?,
    };
    let envelope = Envelope {
        key: names.record_key.to_owned(),
        record_type: names.key_schema(),
        payload: ByteBuf::from(rmp_serde::to_vec(&masked).map_err(io::Error::other)?),
        stored_at: masked.created_at,
        schema: names.key_schema(),
    };
    rmp_serde::to_vec(&[envelope]).map_err(io::Error::other)
}

fn decode_key(file: &[u8], role: Role, machine_id: &str) -> io::Result<SigningKey> {
    let names = RoleNames::of(role)?;
    let damaged =
        || io::Error::other("the key is damaged or was not enrolled on Linux; restore it or enroll a new one");
    let envelope = Envelope::parse(file).ok_or_else(damaged)?;
    if envelope.schema != names.key_schema() || envelope.key != names.record_key {
        return Err(io::Error::other(format!("the key has another role; use a file with {}", names.key_schema())));
    }
    let masked: MaskedKey = rmp_serde::from_slice(&envelope.payload).map_err(|_| damaged())?;
    if masked.host_label != names.host_label(machine_id) {
        return Err(io::Error::other("the key is bound to another /etc/machine-id; enroll a new one on this host"));
    }
    let key = SigningKey::from_seed(role, &names.apply_mask(&masked.masked_seed, machine_id));
    if key.id() != masked.id || key.public_key().to_bytes() != masked.public_key {
        return Err(damaged());
    }
    Ok(key)
}

fn machine_id() -> io::Result<String> {
    match fs::read_to_string("/etc/machine-id").or_else(|_| fs::read_to_string("/var/lib/dbus/machine-id")) {
        Ok(text) if !text.trim().is_empty() => Ok(text.trim().to_owned()),
        _ => Err(io::Error::other(
            "a CultLib key needs /etc/machine-id, which is empty or unreadable; run `systemd-machine-id-setup`",
        )),
    }
}
