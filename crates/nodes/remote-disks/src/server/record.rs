//! The stored form of an attachment.
//!
//! Each attachment has a random token, which the node presents to access the file. Its *ID* is the SHA-256 of the
//! token, so that the duration of a lookup reveals nothing about a token.

use compute_api::MachineId;
use data_encoding::HEXLOWER;
use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::PathBuf;

/// The number of hexadecimal digits in a token.
pub(super) const TOKEN_LENGTH: usize = 64;
const FORMAT_VERSION: u32 = 1;

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Record {
    version: u32,
    pub machine: MachineId,
    /// Relative to the state directory, so that the directory can be moved.
    pub path: PathBuf,
    pub read_only: bool,
    pub token: String,
    /// The machine's logical cluster. It is set if replicas share the record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
}

impl Record {
    /// Creates a record with a new token.
    pub(super) fn new(machine: MachineId, path: PathBuf, read_only: bool, cluster: Option<String>) -> io::Result<Self> {
        Ok(Self { version: FORMAT_VERSION, machine, path, read_only, token: random_hex()?, cluster })
    }

    pub(super) fn id(&self) -> String {
        id_of(self.token.as_bytes())
    }

    pub(super) fn decode(bytes: &[u8]) -> io::Result<Self> {
        let json: serde_json::Value = serde_json::from_slice(bytes)?;
        if json["version"] != FORMAT_VERSION {
            return Err(io::Error::other(format!("format version {} needs a newer release", json["version"])));
        }
        Ok(serde_json::from_value(json)?)
    }

    /// Encodes the record with an encrypted token.
    pub(super) fn seal(&self, key: &hmac::Key) -> io::Result<Vec<u8>> {
        let token = apply_key_stream(key, &self.id(), &self.token)?;
        Ok(serde_json::to_vec(&Self { token, ..self.clone() })?)
    }

    pub(super) fn unseal(key: &hmac::Key, id: &str, bytes: &[u8]) -> io::Result<Self> {
        let mut record = Self::decode(bytes)?;
        record.token = apply_key_stream(key, id, &record.token)?;
        if record.id() != id {
            return Err(io::Error::other("the record is damaged, or was written with another secret of the replicas"));
        }
        Ok(record)
    }
}

/// Returns as many random digits as a token has.
pub(super) fn random_hex() -> io::Result<String> {
    let mut bytes = [0; TOKEN_LENGTH / 2];
    SystemRandom::new().fill(&mut bytes).map_err(|_| io::Error::other("the random number generator failed"))?;
    Ok(HEXLOWER.encode(&bytes))
}

pub(super) fn id_of(token: &[u8]) -> String {
    HEXLOWER.encode(ring::digest::digest(&ring::digest::SHA256, token).as_ref())
}

/// Encrypts or decrypts a token. The ID is both the nonce and the checksum, because it belongs to only one token.
fn apply_key_stream(key: &hmac::Key, id: &str, hex: &str) -> io::Result<String> {
    let bytes = HEXLOWER.decode(hex.as_bytes()).map_err(io::Error::other)?;
    let key_stream = hmac::sign(key, format!("disk token {id}").as_bytes());
    let result: Vec<u8> = bytes.iter().zip(key_stream.as_ref()).map(|(byte, key_byte)| byte ^ key_byte).collect();
    Ok(HEXLOWER.encode(&result))
}
