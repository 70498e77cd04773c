//! The JSON API of a cluster's vault. The gateway serves it to accounts, and the API server to the operator.
//!
//! The schemas are the `*Secret*` files in `lexicons/computer/socialweb/gateway`. As in a ConfigMap, `data` holds the
//! values that are UTF-8 text, and `binaryData` holds the others in base64.

use super::{ClusterVaults, Error, VersionInfo};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};

pub use vault_protocol::encoding::MAX_REQUEST_BYTES;
pub(crate) use vault_protocol::encoding::{decode_data, encode_data};

/// How many secrets a list reads at the same time.
const CONCURRENT_READS: usize = 8;

/// A call of one method. In JSON, the field `method` has the method's name.
#[derive(Deserialize)]
#[serde(tag = "method", rename_all = "camelCase")]
pub enum Request {
    /// Lists the secrets with their newest versions, without values.
    ListSecrets(ListInput),
    /// Reads the values of a version.
    GetSecret(GetInput),
    /// Lists the versions of a secret, without values.
    GetSecretHistory(PathInput),
    /// Adds a version.
    PutSecret(PutInput),
    /// Adds a version with the values of an earlier one.
    RollbackSecret(RollbackInput),
    /// Hides versions.
    DeleteSecret(VersionsInput),
    /// Makes deleted versions readable again.
    UndeleteSecret(VersionsInput),
    /// Erases the values of versions.
    DestroySecret(VersionsInput),
    /// Erases a secret and its history.
    PurgeSecret(PathInput),
}

/// The input of [`Request::ListSecrets`].
#[derive(Deserialize)]
pub struct ListInput {
    #[serde(default)]
    prefix: String,
}

/// The input of a method that needs only a path.
#[derive(Deserialize)]
pub struct PathInput {
    path: String,
}

/// The input of [`Request::GetSecret`].
#[derive(Deserialize)]
pub struct GetInput {
    path: String,
    version: Option<u64>,
}

/// The input of [`Request::PutSecret`].
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PutInput {
    path: String,
    // These are untyped, because serde's type errors would quote the values.
    #[serde(default)]
    data: Value,
    #[serde(default)]
    binary_data: Value,
    cas: Option<u64>,
}

/// The input of [`Request::RollbackSecret`].
#[derive(Deserialize)]
pub struct RollbackInput {
    path: String,
    version: u64,
    cas: Option<u64>,
}

/// The input of a method that changes the state of versions.
#[derive(Deserialize)]
pub struct VersionsInput {
    path: String,
    #[serde(default)]
    versions: Vec<u64>,
}

impl Request {
    /// Returns the method's name and the secret's path. A list has no path.
    pub fn describe(&self) -> (&'static str, Option<&str>) {
        match self {
            Self::ListSecrets(_) => ("listSecrets", None),
            Self::GetSecret(input) => ("getSecret", Some(&input.path)),
            Self::GetSecretHistory(input) => ("getSecretHistory", Some(&input.path)),
            Self::PutSecret(input) => ("putSecret", Some(&input.path)),
            Self::RollbackSecret(input) => ("rollbackSecret", Some(&input.path)),
            Self::DeleteSecret(input) => ("deleteSecret", Some(&input.path)),
            Self::UndeleteSecret(input) => ("undeleteSecret", Some(&input.path)),
            Self::DestroySecret(input) => ("destroySecret", Some(&input.path)),
            Self::PurgeSecret(input) => ("purgeSecret", Some(&input.path)),
        }
    }

    /// Whether the method changes the vault.
    pub fn is_write(&self) -> bool {
        !matches!(self, Self::ListSecrets(_) | Self::GetSecret(_) | Self::GetSecretHistory(_))
    }

    /// Runs the method on the vault of `cluster`, and returns its output.
    pub async fn run(&self, vaults: &ClusterVaults, cluster: &str) -> Result<Value, Error> {
        match self {
            Self::ListSecrets(ListInput { prefix }) => list(vaults, cluster, prefix).await,
            Self::GetSecret(GetInput { path, version }) => {
                let secret = vaults.require(cluster, path, *version).await?;
                let mut output = encode_data(&secret.data);
                output["path"] = path.as_str().into();
                output["version"] = secret.version.into();
                output["createdAt"] = datetime(secret.created).into();
                Ok(output)
            }
            Self::GetSecretHistory(PathInput { path }) => {
                let history = vaults.history(cluster, path).await?;
                if history.is_empty() {
                    return Err(Error::no_secret(path));
                }
                Ok(json!({"path": path, "versions": history.iter().map(describe_version).collect::<Value>()}))
            }
            Self::PutSecret(PutInput { path, data, binary_data, cas }) => {
                Ok(added(path, &vaults.put(cluster, path, decode_data(data, binary_data)?, *cas).await?))
            }
            Self::RollbackSecret(RollbackInput { path, version, cas }) => {
                Ok(added(path, &vaults.rollback(cluster, path, *version, *cas).await?))
            }
            Self::DeleteSecret(VersionsInput { path, versions }) => {
                vaults.delete(cluster, path, versions).await.map(|()| json!({"path": path}))
            }
            Self::UndeleteSecret(VersionsInput { path, versions }) => {
                vaults.undelete(cluster, path, versions).await.map(|()| json!({"path": path}))
            }
            Self::DestroySecret(VersionsInput { versions, .. }) if versions.is_empty() => {
                Err(Error::Invalid("versions must list the versions to destroy".to_owned()))
            }
            Self::DestroySecret(VersionsInput { path, versions }) => {
                vaults.destroy(cluster, path, versions).await.map(|()| json!({"path": path}))
            }
            Self::PurgeSecret(PathInput { path }) => {
                vaults.purge(cluster, path).await?.then(|| json!({"path": path})).ok_or_else(|| Error::no_secret(path))
            }
        }
    }
}

async fn list(vaults: &ClusterVaults, cluster: &str, prefix: &str) -> Result<Value, Error> {
    let summarize = |path: String| async move {
        // The history is empty if the secret was purged meanwhile.
        Ok::<_, Error>(vaults.history(cluster, &path).await?.pop().map(|newest| {
            json!({
                "path": path,
                "version": newest.version,
                "createdAt": datetime(newest.created),
                "state": newest.state,
                "keyCount": newest.keys.len(),
            })
        }))
    };
    let paths = stream::iter(vaults.list(cluster, prefix).await?);
    let secrets: Vec<Option<Value>> = paths.map(summarize).buffered(CONCURRENT_READS).try_collect().await?;
    Ok(json!({"secrets": secrets.into_iter().flatten().collect::<Value>()}))
}

fn describe_version(info: &VersionInfo) -> Value {
    json!({"version": info.version, "createdAt": datetime(info.created), "state": info.state, "keys": info.keys})
}

fn added(path: &str, info: &VersionInfo) -> Value {
    json!({"path": path, "version": info.version, "createdAt": datetime(info.created)})
}

fn datetime(time: Timestamp) -> String {
    format!("{time:.3}")
}
