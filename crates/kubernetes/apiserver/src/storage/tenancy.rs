//! The store keys, other than API objects, that describe user accounts and control access to their clusters.
//!
//! An account is a Workspace object, and owns Cluster objects. Each of these has a logical cluster, which is an
//! isolated Kubernetes API. The name of the Workspace's logical cluster serves as the account ID. A *denied* account is
//! suspended, and an *owner certificate* is a client certificate issued to the account's user.
//!
//! All values are JSON. The registry derives most of them from Workspaces, Clusters and NodeClaims (requests for a
//! node), in the transaction that writes the object.

use super::{Storage, store_error};
use api::account::{
    CertificateRecord, Denial, Month, NodeGroup, NodeHistory, OPERATOR_DID, ROOT, Resources, StorageSize,
    is_account_id, is_workspace, owning_account, workspace_name,
};
use apimachinery::status::ApiError;
use bytes::Bytes;
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use store::keys::KeyKind;
use store::{Entry, KeyRange, Op, RangeOptions, Revision};

/// The key of a record. Each variant documents the value stored under it. `account` is an account ID, and `cluster` is
/// the name of a logical cluster. `workspace` is the name of a Workspace in `root` for the first two variants, and a
/// logical cluster otherwise.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Key<'a> {
    /// The account ID of a Workspace, or an empty string for a mount.
    AccountId { workspace: &'a str },
    /// The reason for a suspension, as a [`Denial`]. It is kept when the Workspace is deleted, so that recreating the
    /// account does not lift the suspension.
    Denial { workspace: &'a str },
    /// An [`Account`].
    Account { account: &'a str },
    /// The logical cluster of the Workspace `name` in a workspace below `root`, or an empty string for a mount.
    Child { workspace: &'a str, name: &'a str },
    /// No data. An account has one such key for each Workspace below its own.
    Member { account: &'a str, workspace: &'a str },
    /// The name of the Workspace that mounts the object `target`, which is `<group>/<kind>/<namespace>/<name>`.
    Mount { workspace: &'a str, target: &'a str },
    /// The logical cluster of the Cluster object `name`. These keys are grouped by account.
    Cluster { workspace: &'a str, name: &'a str },
    /// The size in bytes of the record of an APIExport that a cluster or workspace of the account has created.
    Export { account: &'a str, identity: &'a str },
    /// The time of the last suspension. Certificates that were stored before this key was written count as revoked. For
    /// `root`, it is the time at which the operator last signed out everywhere.
    LastDenied { account: &'a str },
    /// The time at which the last denial ended that the owner imposed by signing out everywhere.
    SignedOutUntil { account: &'a str },
    /// No data. Each creation of a Cluster or NodeClaim, and each change of an APIExport, rewrites this key, so that
    /// concurrent writes cannot together exceed the account's limit.
    Ledger { account: &'a str },
    /// A [`Closed`] value, present only while the cluster is stopped or being deleted.
    Closed { cluster: &'a str },
    /// A [`Sleep`] value, present only while the cluster is asleep or its wake waits for webhooks.
    Sleep { cluster: &'a str },
    /// `true`, present only while the cluster is asleep and the work of its operators does not wake it.
    IgnoresWork { cluster: &'a str },
    /// The latest write that needs one of the cluster's operators.
    Work { cluster: &'a str },
    /// The time of the latest [`Self::Work`] that a Pod has answered.
    AnsweredWork { cluster: &'a str },
    /// The time of the last write of a Pod that followed [`Self::Work`].
    LastResponse { cluster: &'a str },
    /// A [`CertificateRecord`].
    Certificate { cluster: &'a str, serial: &'a str },
    /// The key prefix of a custom kind that an account's cluster has used. Objects can outlive their CRD.
    CustomKind { cluster: &'a str, prefix: &'a str },
    /// No data. Present if the cluster was restored in place. Earlier revisions belong to the replaced content.
    Restored { cluster: &'a str },
    /// [`JoinedNodes`].
    Nodes { cluster: &'a str },
    /// The name of the node whose NodeClaim ended last. Replicas watch this key to close the node's connections.
    LastReleased { cluster: &'a str },
    /// The [`api::account::MonthlyUsage`] without the running nodes and the current [`StorageSizes`]. It is kept when
    /// the account is deleted.
    Usage { month: Month, account: &'a str },
    /// [`StorageSizes`].
    StorageSizes { account: &'a str },
}

const STOPPED_MESSAGE: &str = "the cluster is stopped; start it (CLI: `cluster start`)";

/// Explains an error or a missing Pod in a sleeping cluster.
pub(crate) const ASLEEP_MESSAGE: &str =
    "the cluster is asleep, so its Pods are not running; wake it (CLI: `cluster wake NAME`)";

impl<'a> Key<'a> {
    /// The key that resolves the Workspace `name` in the logical cluster `parent`.
    pub(crate) fn child(parent: &'a str, name: &'a str) -> Self {
        if parent == ROOT { Self::AccountId { workspace: name } } else { Self::Child { workspace: parent, name } }
    }

    pub(crate) fn bytes(self) -> Bytes {
        Bytes::from(match self {
            Self::AccountId { workspace } => KeyKind::AccountId.key(workspace),
            Self::Denial { workspace } => KeyKind::Denial.key(workspace),
            Self::Account { account } => KeyKind::Account.key(account),
            Self::Child { workspace, name } => KeyKind::ChildWorkspace.key(workspace) + name,
            Self::Member { account, workspace } => KeyKind::AccountWorkspace.key(account) + workspace,
            Self::Mount { workspace, target } => KeyKind::Mount.key(workspace) + target,
            Self::Cluster { workspace, name } => {
                match owning_account(workspace).filter(|_| !is_account_id(workspace)) {
                    Some(account) => format!("{}{workspace}:{name}", KeyKind::AccountCluster.key(account)),
                    None => KeyKind::AccountCluster.key(workspace) + name,
                }
            }
            Self::Export { account, identity } => KeyKind::ExportSize.key(account) + identity,
            Self::LastDenied { account } => KeyKind::LastDenied.key(account),
            Self::SignedOutUntil { account } => KeyKind::SignedOutUntil.key(account),
            Self::Ledger { account } => KeyKind::AccountLedger.key(account),
            Self::Closed { cluster } => KeyKind::Closed.key(cluster),
            Self::Sleep { cluster } => KeyKind::Sleep.key(cluster),
            Self::IgnoresWork { cluster } => KeyKind::IgnoresWork.key(cluster),
            Self::Work { cluster } => KeyKind::Work.key(cluster),
            Self::AnsweredWork { cluster } => KeyKind::AnsweredWork.key(cluster),
            Self::LastResponse { cluster } => KeyKind::LastResponse.key(cluster),
            Self::Certificate { cluster, serial } => KeyKind::Certificate.key(cluster) + serial,
            Self::CustomKind { cluster, prefix } => KeyKind::CustomKind.key(cluster) + prefix,
            Self::Restored { cluster } => KeyKind::LastRestore.key(cluster),
            Self::Nodes { cluster } => KeyKind::JoinedNodes.key(cluster),
            Self::LastReleased { cluster } => KeyKind::LastReleased.key(cluster),
            Self::Usage { month, account } => KeyKind::Usage.key(&format!("{month}/{account}")),
            Self::StorageSizes { account } => KeyKind::StorageSizes.key(account),
        })
    }

    pub(crate) fn put(self, value: &impl Serialize) -> Result<Op, ApiError> {
        Ok(Op::Put { key: self.bytes(), value: serde_json::to_vec(value).map_err(ApiError::internal)?.into() })
    }

    pub(crate) fn delete(self) -> Op {
        Op::Delete { key: self.bytes() }
    }
}

/// The parts of a Workspace that requests to its clusters need.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Account {
    /// The annotations that can override the account's limits.
    pub(crate) annotations: BTreeMap<String, String>,
    pub(crate) denied: bool,
    pub(crate) terminating: bool,
}

/// The reason why a cluster refuses requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Closed {
    Stopped,
    Deleted,
}

/// The reason why the Pods of a cluster, including those that serve its webhooks, may not be running.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Sleep {
    Asleep,
    WaitingForWebhooks,
}

/// The current nodes of a cluster, and their count over time.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct JoinedNodes {
    pub(crate) names: BTreeSet<String>,
    pub(crate) history: NodeHistory,
    /// By node name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) runs: BTreeMap<String, NodeRun>,
}

/// A node whose time is not in its account's usage yet.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct NodeRun {
    /// The start of the time that is not in the usage.
    pub(crate) since: Timestamp,
    pub(crate) group: NodeGroup,
}

/// The last measurement of an account's storage, whose time is not in the account's usage yet.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct StorageSizes {
    /// When a size last changed.
    pub(crate) since: Timestamp,
    /// By logical cluster. The account ID stands for everything outside the clusters.
    pub(crate) clusters: BTreeMap<String, ClusterSize>,
}

/// An entry of [`StorageSizes`].
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterSize {
    /// The name in reports.
    pub(crate) name: String,
    pub(crate) size: StorageSize,
}

pub(crate) fn decode<T: DeserializeOwned>(entry: &Entry) -> Result<T, ApiError> {
    serde_json::from_slice(&entry.value).map_err(|error| {
        tracing::error!(%error, key = %String::from_utf8_lossy(&entry.key), "a tenancy record is corrupt");
        ApiError::internal("a tenancy record is corrupt")
    })
}

pub(crate) fn account_denied() -> ApiError {
    ApiError::new(403, "Forbidden", "the account's access is revoked; sign in again, or contact the operator")
}

pub(crate) fn being_restored() -> ApiError {
    ApiError::new(409, "Conflict", "the cluster is being restored in place; try again when the restore has finished")
}

impl Storage {
    pub(crate) async fn tenancy_entry(&self, key: Key<'_>) -> Result<Option<Entry>, ApiError> {
        self.store().get(&key.bytes(), None).await.map_err(store_error)
    }

    pub(crate) async fn tenancy_record<T: DeserializeOwned>(&self, key: Key<'_>) -> Result<Option<T>, ApiError> {
        self.tenancy_entry(key).await?.as_ref().map(decode).transpose()
    }

    pub(crate) async fn tenancy_entries(&self, prefix: Key<'_>) -> Result<Vec<Entry>, ApiError> {
        let range = KeyRange::prefix(prefix.bytes());
        Ok(self.store().range(&range, RangeOptions::default()).await.map_err(store_error)?.entries)
    }

    pub(crate) async fn denial(&self, workspace: &str) -> Result<Option<Denial>, ApiError> {
        self.tenancy_record(Key::Denial { workspace }).await
    }

    /// Returns the account ID of a DID.
    pub(crate) async fn account_id(&self, did: &str) -> Result<Option<String>, ApiError> {
        if did == OPERATOR_DID {
            return Ok(Some(ROOT.to_owned()));
        }
        self.tenancy_record(Key::AccountId { workspace: &workspace_name(did) }).await
    }

    /// Returns `None` if there is no such account.
    pub(crate) async fn account_limits(&self, account: &str) -> Result<Option<Resources>, ApiError> {
        let record = self.tenancy_record::<Account>(Key::Account { account }).await?;
        Ok(record.map(|record| self.default_account_limits().with_overrides(&record.annotations)))
    }

    /// The logical clusters of an account's Clusters, including those in nested workspaces.
    pub(crate) async fn account_clusters(&self, account: &str) -> Result<Vec<String>, ApiError> {
        self.tenancy_entries(Key::Cluster { workspace: account, name: "" }).await?.iter().map(decode).collect()
    }

    /// The names of an account's Clusters, by logical cluster.
    pub(crate) async fn account_cluster_names(&self, account: &str) -> Result<BTreeMap<String, String>, ApiError> {
        let mut names = BTreeMap::new();
        for entry in self.tenancy_entries(Key::Cluster { workspace: account, name: "" }).await? {
            let key = String::from_utf8_lossy(&entry.key);
            names.insert(decode(&entry)?, key.rsplit(['/', ':']).next().unwrap_or_default().to_owned());
        }
        Ok(names)
    }

    /// The revision at which the last restore in place had removed the cluster's earlier objects.
    pub(crate) async fn restored_at(&self, cluster: &str) -> Result<Option<Revision>, ApiError> {
        Ok(self.tenancy_entry(Key::Restored { cluster }).await?.map(|entry| entry.modified))
    }

    pub(crate) async fn joined_nodes(&self, cluster: &str) -> Result<JoinedNodes, ApiError> {
        Ok(self.tenancy_record(Key::Nodes { cluster }).await?.unwrap_or_default())
    }

    /// Lists the owner certificates of a cluster, oldest first.
    pub(crate) async fn certificates(&self, cluster: &str) -> Result<Vec<CertificateRecord>, ApiError> {
        let mut entries = self.tenancy_entries(Key::Certificate { cluster, serial: "" }).await?;
        entries.sort_by_key(|entry| entry.created);
        let last_denied = self.last_denied(cluster).await?;
        let mut records = Vec::new();
        for entry in &entries {
            records.push(self.decode_certificate(entry, last_denied.as_ref()).await?);
        }
        Ok(records)
    }

    pub(crate) async fn certificate(&self, cluster: &str, serial: &str) -> Result<Option<CertificateRecord>, ApiError> {
        let Some(entry) = self.tenancy_entry(Key::Certificate { cluster, serial }).await? else { return Ok(None) };
        self.decode_certificate(&entry, self.last_denied(cluster).await?.as_ref()).await.map(Some)
    }

    /// Decodes a certificate record. Marks it as revoked if the cluster's account, or that of the member who holds it,
    /// was suspended after the record was created.
    async fn decode_certificate(
        &self,
        entry: &Entry,
        last_denied: Option<&Entry>,
    ) -> Result<CertificateRecord, ApiError> {
        let record: CertificateRecord = decode(entry)?;
        let member_denied = match record.member() {
            Some(did) => Box::pin(self.last_denied_of_member(did)).await?,
            None => None,
        };
        let later_denial = last_denied.into_iter().chain(&member_denied).find(|denied| denied.modified > entry.created);
        let denied_at = later_denial.map(decode::<Timestamp>).transpose()?;
        Ok(CertificateRecord { revoked_at: record.revoked_at.or(denied_at), ..record })
    }

    async fn last_denied_of_member(&self, did: &str) -> Result<Option<Entry>, ApiError> {
        let Some(account) = self.account_id(did).await? else { return Ok(None) };
        self.tenancy_entry(Key::LastDenied { account: &account }).await
    }

    async fn last_denied(&self, cluster: &str) -> Result<Option<Entry>, ApiError> {
        self.tenancy_entry(Key::LastDenied { account: owning_account(cluster).unwrap_or(ROOT) }).await
    }

    /// Like [`Self::check_access`], but admits the remaining nodes of a stopped cluster, so that they can terminate
    /// their Pods.
    pub(crate) async fn check_node_access(&self, cluster: &str, node: &str) -> Result<(), ApiError> {
        self.check_account_allowed(cluster).await?;
        let closed: Option<Closed> = self.tenancy_record(Key::Closed { cluster }).await?;
        if closed == Some(Closed::Stopped) && self.joined_nodes(cluster).await?.names.contains(node) {
            return Ok(());
        }
        check_open(closed)
    }

    /// Fails if the owner certificate `serial` is revoked or has no record, the account is denied, or the cluster is
    /// closed.
    pub(crate) async fn check_access(&self, cluster: &str, serial: Option<&str>) -> Result<(), ApiError> {
        // The owner's certificates for all workspaces of an account are recorded in the topmost one.
        let issuer = owning_account(cluster).filter(|_| is_workspace(cluster)).unwrap_or(cluster);
        if let Some(serial) = serial
            && self.certificate(issuer, serial).await?.is_none_or(|record| record.revoked_at.is_some())
        {
            return Err(ApiError::unauthorized());
        }
        self.check_account_allowed(cluster).await?;
        check_open(self.tenancy_record(Key::Closed { cluster }).await?)
    }

    async fn check_account_allowed(&self, cluster: &str) -> Result<(), ApiError> {
        if let Some(account) = owning_account(cluster)
            && self.tenancy_record::<Account>(Key::Account { account }).await?.is_some_and(|record| record.denied)
        {
            return Err(account_denied());
        }
        Ok(())
    }
}

fn check_open(closed: Option<Closed>) -> Result<(), ApiError> {
    match closed {
        None => Ok(()),
        Some(Closed::Stopped) => Err(ApiError::unavailable(STOPPED_MESSAGE)),
        Some(Closed::Deleted) => Err(ApiError::unauthorized()),
    }
}
