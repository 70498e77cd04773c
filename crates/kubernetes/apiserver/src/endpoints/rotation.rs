//! `/pki/...`: shows and rotates the token signing key, the serving CA and the client CA of each hosted cluster.
//!
//! Only the operator's cluster `root` serves these paths, where `<key>` is `token-key`, `serving-ca` or
//! `client-ca/<logical cluster>`:
//!
//! | Request | Effect |
//! | --- | --- |
//! | `GET /pki/<key>` | None |
//! | `POST /pki/<key>/rotate` | Adds a new key. The old one stays trusted |
//! | `POST /pki/<key>/retire` | Deletes the old key. Fails while it has known dependents, unless `force=true` is set |
//!
//! Each responds with the key's [`Status`].

mod dependents;

use crate::concurrency::sessions::Revocation;
use crate::http_util::respond;
use crate::pki::{Authority, KeySet, ServerKeys};
use crate::request::{ROOT_CLUSTER, RequestInfo};
use crate::storage::logical_clusters::new_authority;
use crate::storage::{LogicalClusterRecord, Storage, keys, no_such_cluster, privacy, store_error};
use apimachinery::status::ApiError;
use controller_runtime::Body;
use dependents::Dependents;
use http::{Response, StatusCode};
use jiff::Timestamp;
use serde::Serialize;
use std::sync::Arc;
use std::time::Duration;
use store::{Commit, Condition, Op, Revision, Txn};

/// The prefix of all paths of this module.
pub(crate) const PATH_PREFIX: &str = "/pki/";

/// Serves the paths below [`PATH_PREFIX`].
pub(crate) struct Rotation {
    pub(crate) storage: Storage,
    pub(crate) keys: Arc<ServerKeys>,
    pub(crate) node_certificate_lifetime: Duration,
}

/// The state of one key.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    /// The ID of the key that signs: a token key's `kid`, or the SHA-256 fingerprint of a CA certificate.
    signing: String,
    /// The IDs of all trusted keys.
    trusted: Vec<String>,
    /// The start of an unfinished rotation.
    rotating_since: Option<Timestamp>,
    #[serde(flatten)]
    dependents: Dependents,
}

/// A key as it is stored.
enum Key {
    Token(Arc<KeySet>),
    ServingCa(Arc<KeySet>),
    /// The cluster's record, and the revision of its last change.
    ClientCa(Arc<LogicalClusterRecord>, Revision),
}

impl Rotation {
    pub(super) async fn serve(&self, info: &RequestInfo) -> Result<Response<Body>, ApiError> {
        let path = info.path.strip_prefix(PATH_PREFIX).ok_or_else(ApiError::no_such_path)?;
        let (name, action) = match info.verb.as_str() {
            "get" => (path, None),
            "post" => path.rsplit_once('/').map(|(name, action)| (name, Some(action))).unwrap_or_default(),
            _ => return Err(ApiError::new(405, "MethodNotAllowed", "use GET or POST")),
        };
        if action.is_some() && info.query("dryRun").is_some() {
            return Err(ApiError::bad_request("key rotation does not support dryRun"));
        }
        match action {
            None => {}
            Some("rotate") => self.rotate(name).await?,
            Some("retire") => self.retire(name, info.query("force") == Some("true")).await?,
            Some(_) => return Err(ApiError::no_such_path()),
        }
        let key = self.load(name).await?;
        let trusted = key.trusted_ids();
        let status = Status {
            signing: trusted.first().cloned().unwrap_or_default(),
            trusted,
            rotating_since: key.rotating_since(),
            dependents: self.dependents(&key).await?,
        };
        Ok(respond::json(StatusCode::OK, &status))
    }

    async fn rotate(&self, name: &str) -> Result<(), ApiError> {
        let (key, now) = (self.load(name).await?, Timestamp::now());
        if let Some(since) = key.rotating_since() {
            return Err(conflict(format!(
                "the rotation that began at {since:.0} is unfinished; retire the old key first"
            )));
        }
        let txn = match &key {
            Key::Token(keys) => keys.rotate_token_key(now).map_err(ApiError::internal)?,
            Key::ServingCa(keys) => keys.rotate_serving_ca(now).map_err(ApiError::internal)?,
            Key::ClientCa(record, modified) => {
                let authority = new_authority(&record.name)?.succeeding(&record.authority, now);
                replace_client_ca(&self.storage, record, *modified, authority).await?
            }
        };
        self.commit(txn).await?;
        tracing::info!(key = name, "began a key rotation");
        Ok(())
    }

    async fn retire(&self, name: &str, force: bool) -> Result<(), ApiError> {
        let key = self.load(name).await?;
        if key.rotating_since().is_none() {
            return Err(conflict("there is no old key to retire; rotate the key first".into()));
        }
        if !force && let Some(summary) = self.dependents(&key).await?.summary() {
            return Err(conflict(format!(
                "the old key is still in use:\n{summary}\nResolve these, or force the retirement"
            )));
        }
        let txn = match &key {
            Key::Token(keys) => keys.retire_token_key(),
            Key::ServingCa(keys) => keys.retire_serving_ca().map_err(ApiError::internal)?,
            Key::ClientCa(record, modified) => {
                let authority = record.authority.clone().without_predecessor();
                replace_client_ca(&self.storage, record, *modified, authority).await?
            }
        };
        self.commit(txn).await?;
        // Watches and streams authenticate only when they start. In `root`, this would cancel the current request.
        if let Key::ClientCa(record, _) = &key
            && record.name != ROOT_CLUSTER
        {
            self.storage.sessions().end(&Revocation::Cluster(record.name.clone()));
        }
        tracing::info!(key = name, force, "retired the old key");
        Ok(())
    }

    /// Reads a key from the store. This also updates the keys that this process uses.
    async fn load(&self, name: &str) -> Result<Key, ApiError> {
        match (name, name.strip_prefix("client-ca/")) {
            ("token-key", _) => self.keys.reload().await.map(Key::Token).map_err(ApiError::internal),
            ("serving-ca", _) => self.keys.reload().await.map(Key::ServingCa).map_err(ApiError::internal),
            (_, Some(cluster)) => {
                let found = self.storage.versioned_logical_cluster(cluster).await?;
                found.map(|(record, modified)| Key::ClientCa(record, modified)).ok_or_else(|| no_such_cluster(cluster))
            }
            _ => Err(ApiError::no_such_path()),
        }
    }

    async fn commit(&self, txn: Txn) -> Result<(), ApiError> {
        match self.storage.store().commit(txn).await.map_err(store_error)? {
            Commit::Done { .. } => Ok(()),
            Commit::Conflict { .. } => Err(conflict("another request changed the key; check its status".into())),
        }
    }
}

impl Key {
    fn rotating_since(&self) -> Option<Timestamp> {
        match self {
            Self::Token(keys) => keys.token_key_overlap(),
            Self::ServingCa(keys) => keys.serving_ca_overlap(),
            Self::ClientCa(record, _) => record.authority.overlap_start(),
        }
    }

    /// The IDs of the trusted keys, starting with the one that signs.
    fn trusted_ids(&self) -> Vec<String> {
        match self {
            Self::Token(keys) => keys.verifying_keys().map(|key| key.id.clone()).collect(),
            Self::ServingCa(keys) => {
                let authorities =
                    std::iter::once(&keys.authority).chain(keys.next_authority.iter().map(|next| &next.key));
                authorities.map(|authority| fingerprint(&authority.certificate())).collect()
            }
            Self::ClientCa(record, _) => record.authority.trusted_certificates().map(fingerprint).collect(),
        }
    }
}

/// The transaction that stores another CA in a cluster's record, unless the record changed after `modified`.
async fn replace_client_ca(
    storage: &Storage,
    record: &LogicalClusterRecord,
    modified: Revision,
    authority: Authority,
) -> Result<Txn, ApiError> {
    let key = keys::logical_cluster(&record.name);
    let mut value = LogicalClusterRecord { authority, ..record.clone() }.encode()?;
    let marks =
        privacy::Marks { is_private: storage.is_private(&record.name).await?, blocks_outbound: record.blocks_outbound };
    if marks != privacy::Marks::default() {
        value = marks.write(&value)?;
    }
    Ok(Txn { conditions: vec![(key.clone(), Condition::ModifiedAt(modified))], ops: vec![Op::Put { key, value }] })
}

fn fingerprint(certificate: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(ring::digest::digest(&ring::digest::SHA256, certificate).as_ref())
}

fn conflict(message: String) -> ApiError {
    ApiError::new(409, "Conflict", message)
}
