//! The SSH public keys of an account.
//!
//! Each key is a public record in the account's AT Protocol repository, on the account's own server (PDS). The same
//! collection also holds the account's market signing keys, which this module neither lists nor deletes.

use atproto::xrpc::{self, Call};
use atproto::{Did, RecordKey, ResolveError, Resolver};
use jiff::Timestamp;
use market::{ErrorKind, Repository, Result};
use market_protocol::records::KeyBinding;
use market_protocol::{Record, RecordType, RecordUri};
use russh::keys::HashAlg;
use serde::{Deserialize, Serialize};
use std::time::Duration;

pub use russh::keys::PublicKey;

/// The `service` values that mark a record as an SSH key. New records use the first.
const SERVICES: [&str; 2] = ["requester_associate", "ssh"];
const MAX_KEYS: usize = 64;
const MAX_NAME_CHARS: usize = 128;
const RECORDS_PER_PAGE: usize = 100;
const MAX_PAGES: usize = 5;
const MAX_PAGE_BYTES: usize = 512 << 10;
const LIST_TIMEOUT: Duration = Duration::from_secs(20);

/// A registered key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Key {
    /// The key of the record.
    pub rkey: RecordKey,
    /// The user's label for the key.
    pub name: String,
    /// The public key as `ALGORITHM BASE64`.
    pub key_id: String,
    /// The SHA-256 fingerprint, as OpenSSH prints it.
    pub fingerprint: String,
    /// The parsed key.
    #[serde(skip)]
    pub public_key: PublicKey,
}

/// The fields of a key's record.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Claim {
    key_id: String,
    /// The DID of the repository, so that a copy of the record is invalid in another repository.
    challenge: Did,
    service: String,
    #[serde(default)]
    name: String,
}

impl RecordType for Claim {
    const NSID: &'static str = KeyBinding::NSID;
}

impl Key {
    /// Returns `None` unless the record is an SSH key of `owner` that the gateway accepts.
    fn from_record(owner: &Did, record: &Record) -> Option<Self> {
        let Claim { key_id, challenge, service, name } = record.parse().ok()?;
        if challenge != *owner || !SERVICES.contains(&service.as_str()) {
            return None;
        }
        let public_key = parse(&key_id).ok()?;
        Some(Self {
            rkey: record.uri.rkey.clone(),
            name: name.chars().filter(|character| !character.is_control()).take(MAX_NAME_CHARS).collect(),
            key_id: key_id_of(&public_key).ok()?,
            fingerprint: public_key.fingerprint(HashAlg::Sha256).to_string(),
            public_key,
        })
    }
}

/// Reads the account's keys from its repository, without a cache.
///
/// # Errors
/// Fails with `Unavailable` if the account's server does not respond.
pub async fn list(resolver: &Resolver, owner: &Did) -> Result<Vec<Key>> {
    let timed_out = |_| ErrorKind::Unavailable.error(format!("the server of {owner} did not list its keys in time"));
    tokio::time::timeout(LIST_TIMEOUT, read_pages(resolver, owner)).await.map_err(timed_out)?
}

async fn read_pages(resolver: &Resolver, owner: &Did) -> Result<Vec<Key>> {
    #[derive(Deserialize)]
    struct Page {
        records: Vec<Record>,
        cursor: Option<String>,
    }
    let pds = resolver.resolve_did(owner).await.map_err(resolve_error)?.pds();
    let pds = pds.ok_or_else(|| invalid(format!("the DID document of {owner} names no PDS")))?;
    let client = xrpc::Client::new(resolver.http().clone(), pds);
    let first_page = Call::query("com.atproto.repo.listRecords")
        .param("repo", owner)
        .param("collection", Claim::NSID)
        .param("limit", RECORDS_PER_PAGE)
        .max_response_bytes(MAX_PAGE_BYTES);
    let (mut call, mut keys) = (first_page.clone(), Vec::new());
    for _ in 0..MAX_PAGES {
        let failed = |error| ErrorKind::Unavailable.error(format!("cannot read the keys of {owner}: {error}"));
        let Page { records, cursor } = client.call(&call).await.map_err(failed)?;
        keys.extend(records.iter().take(RECORDS_PER_PAGE).filter_map(|record| Key::from_record(owner, record)));
        match cursor {
            Some(cursor) if !records.is_empty() => call = first_page.clone().param("cursor", cursor),
            _ => break,
        }
    }
    Ok(keys)
}

/// Converts a failure to resolve an account. Only an outage is retryable.
pub fn resolve_error(error: ResolveError) -> market::Error {
    match error {
        ResolveError::Unavailable { .. } => ErrorKind::Unavailable.error(error),
        _ => invalid(error),
    }
}

/// Registers the content of an OpenSSH `.pub` file, or renames the key if it is registered. An empty `name` selects
/// the key's comment. Returns the key of the record.
///
/// # Errors
/// Fails with `InvalidRequest` for an unsupported key or at the limit, and with `Forbidden` if the account must sign in.
pub async fn add(resolver: &Resolver, repository: &Repository, public_key: &str, name: &str) -> Result<RecordKey> {
    let (owner, public_key) = (repository.did(), parse(public_key)?);
    let name = Some(name.trim()).filter(|name| !name.is_empty()).unwrap_or(public_key.comment().as_str_lossy());
    if name.chars().count() > MAX_NAME_CHARS || name.contains(char::is_control) {
        return Err(invalid(format!("a key's name must be one line of at most {MAX_NAME_CHARS} characters")));
    }
    let (key_id, existing) = (key_id_of(&public_key)?, list(resolver, owner).await?);
    // Another application may have registered the key under a different record key.
    let rkey = match existing.iter().find(|key| key.key_id == key_id) {
        Some(key) => key.rkey.clone(),
        None if existing.len() < MAX_KEYS => record_key(owner, &key_id),
        None => return Err(invalid(format!("an account can have at most {MAX_KEYS} SSH keys; delete one first"))),
    };
    let claim = Claim { key_id, challenge: owner.clone(), service: SERVICES[0].into(), name: name.into() };
    repository.put(&Record::new(owner, rkey.clone(), &claim, Timestamp::now())?).await?;
    Ok(rkey)
}

/// Deletes the key with this record key, and any other record of the same key. Returns whether it existed.
///
/// # Errors
/// Fails with `Forbidden` if the account must sign in.
pub async fn remove(resolver: &Resolver, repository: &Repository, rkey: &str) -> Result<bool> {
    let keys = list(resolver, repository.did()).await?;
    let Some(selected) = keys.iter().find(|key| key.rkey.as_str() == rkey) else { return Ok(false) };
    for key in keys.iter().filter(|key| key.key_id == selected.key_id) {
        repository.delete(&RecordUri::new::<Claim>(repository.did(), key.rkey.clone())).await?;
    }
    Ok(true)
}

/// Parses one line of the form `ALGORITHM BASE64 [COMMENT]`.
///
/// # Errors
/// Fails unless the gateway accepts the key. The message does not quote the input, which may be a private key.
pub(crate) fn parse(text: &str) -> Result<PublicKey> {
    gateway_protocol::ssh_keys::parse(text).map_err(invalid)
}

fn key_id_of(key: &PublicKey) -> Result<String> {
    Ok(format!("{} {}", key.algorithm(), data_encoding::BASE64.encode(&key.to_bytes().map_err(invalid)?)))
}

/// Returns the record key that the market protocol prescribes: 64 bits of a hash, as 13 base32 digits.
fn record_key(owner: &Did, key_id: &str) -> RecordKey {
    const DIGITS: &[u8; 32] = b"234567abcdefghijklmnopqrstuvwxyz";
    let hash = atproto::sha256(format!("sshtransport/badge-blue-key/v1\0{owner}\0{key_id}"));
    let number = u64::from_be_bytes(*hash.first_chunk().expect("a SHA-256 hash has 32 bytes"));
    let digit = |position: u32| char::from(DIGITS[(number >> (5 * position)) as usize % 32]);
    (0..13).rev().map(digit).collect::<String>().parse().expect("base32 digits are a valid record key")
}

fn invalid(message: impl ToString) -> market::Error {
    ErrorKind::InvalidRequest.error(message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGykg+5ACTjFxn++ncWAs9Hrn8K2xZ+Y6n35hPiSh34E";
    const SECURITY_KEY: &str = "sk-ssh-ed25519@openssh.com AAAAGnNrLXNzaC1lZDI1NTE5QG9wZW5zc2guY29tAAAAIGykg+5ACTjFxn\
        ++ncWAs9Hrn8K2xZ+Y6n35hPiSh34EAAAABHNzaDo=";
    const SHORT_RSA_KEY: &str = "ssh-rsa AAAAB3NzaC1yc2EAAAADAQABAAAAgQC2EtWjnZosaIFrctt7GmTu4XH8sDImZlztZTM0OFrCI79Nu\
        xgPKscTJ1r2OzqTzCk1qhF38NgFnjaKHIehmN1WjgSoHwy7oTR0o+i3b598nI5Uv25JuGkV7FC3cBIz4G/vxn\
        KhtWrnmv+fK0iP+5SwQ1KYPy3sTge59Cwohmfnkw==";

    fn owner() -> Did {
        "did:web:alice.test".parse().unwrap()
    }

    #[test]
    fn the_record_key_follows_the_protocol() {
        // Computed from the protocol's rule with Python's hashlib.
        assert_eq!(record_key(&owner(), KEY).as_str(), "4i6cgplk2tjze");
    }

    #[test]
    fn keys_are_normalized_and_mistakes_are_named() {
        let key = parse(&format!("\u{feff} {}\tmy laptop\r\n", KEY.replace(' ', "  "))).unwrap();
        assert_eq!((key_id_of(&key).unwrap().as_str(), key.comment().as_str_lossy()), (KEY, "my laptop"));
        assert_eq!(key_id_of(&parse(SECURITY_KEY).unwrap()).unwrap(), SECURITY_KEY);
        for (text, expected) in [
            ("", "expected one"),
            ("ssh-ed25519 AAAA", "expected one"),
            (&KEY.replace("ssh-ed25519", "ssh-rsa"), "expected one"),
            (&format!("{KEY}\n{KEY}"), "expected one"),
            (&format!("command=\"true\" {KEY}"), "expected one"),
            ("-----BEGIN OPENSSH PRIVATE KEY-----\nsecret", "private key"),
            (SHORT_RSA_KEY, "2048 to"),
        ] {
            let message = parse(text).unwrap_err().message;
            assert!(message.contains(expected) && !message.contains("\nsecret"), "{text}: {message}");
        }
    }

    #[test]
    fn only_the_owners_ssh_claims_count() {
        for (key_id, challenge, service, is_accepted) in [
            (KEY, "did:web:alice.test", "requester_associate", true),
            (KEY, "did:web:alice.test", "ssh", true),
            (KEY, "did:web:bob.test", "ssh", false),
            (KEY, "did:web:alice.test", KeyBinding::REQUESTER, false),
            ("did:plc:abc", "did:web:alice.test", "requester_associate", false),
        ] {
            let value = json!({"$type": Claim::NSID, "keyId": key_id, "challenge": challenge, "service": service});
            let record = Record::from_value(RecordUri::new::<Claim>(&owner(), "a".parse().unwrap()), value).unwrap();
            assert_eq!(Key::from_record(&owner(), &record).is_some(), is_accepted, "{key_id} {challenge} {service}");
        }
    }
}
