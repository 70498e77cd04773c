//! Account management, for the HTTP gateway that signs users in and runs in the same process.
//!
//! A user is identified by a DID (an AT Protocol decentralized identifier) and may have a handle, which is a readable
//! user name. The account is stored as a Workspace object in `root`, the operator's top-level cluster. To *deny* an
//! account is to suspend it: an annotation on the Workspace records the reason, and the account's clusters refuse
//! requests until the denial is lifted.
//!
//! The *operator account* has no Workspace. Its workspace and its account ID are `root`, and it is never denied.

mod call_meter;
mod certificates;

use super::local::{LocalTransport, OwnerTransport};
use crate::concurrency::sessions::Revocation;
use crate::filters::FilterChain;
use crate::request::{GROUP_CONTROLLERS, ROOT_CLUSTER};
use crate::storage::tenancy::Key;
use crate::storage::{meta, no_such_cluster};
use api::account::{
    DENIED_ANNOTATION, Denial, HANDLE_ANNOTATION, MemberRole, NodeHistory, OPERATOR_DID, cluster_path, workspace_name,
    workspace_path,
};
use api::{Cluster, Workspace};
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use apimachinery::status::ApiError;
use call_meter::CallMeter;
use controller_runtime::{CallBudget, Client, ClientError, ListOptions};
use runtime::KeyedMutex;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use store::{Revision, Txn};

const MAX_UPDATE_ATTEMPTS: usize = 8;
/// The `kubeconfig` subresource of a Cluster issues its certificates to the same user.
const OPERATOR_USER: &str = "admin";

/// Creates and suspends accounts, and issues their credentials. Clones share the same state.
///
/// The methods do no authorization, and all fail if the store does. A `cluster` argument is the server-wide name of a
/// cluster, from `status.logicalCluster` of its Cluster object.
#[derive(Clone)]
pub struct Accounts {
    filters: Arc<FilterChain>,
    root: Client,
    /// Serializes the issuing of certificates per cluster.
    issuing: KeyedMutex<String>,
}

impl std::fmt::Debug for Accounts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Accounts").finish_non_exhaustive()
    }
}

impl Accounts {
    pub(super) fn new(filters: Arc<FilterChain>) -> Self {
        let groups = vec![GROUP_MASTERS.to_owned(), GROUP_CONTROLLERS.to_owned()];
        let user = UserInfo { name: "system:socialweb:accounts".into(), groups, ..UserInfo::default() };
        let root = Client::new(Arc::new(LocalTransport::new(Arc::clone(&filters), user)), ROOT_CLUSTER);
        Self { filters, root, issuing: KeyedMutex::default() }
    }

    /// Returns the Workspace of a DID.
    pub async fn get(&self, did: &str) -> Result<Option<Workspace>, ApiError> {
        self.root.get("", &workspace_name(did)).await.map_err(api_error)
    }

    /// Returns the account ID of a DID, which is the logical cluster of its workspace.
    pub async fn id(&self, did: &str) -> Result<Option<String>, ApiError> {
        if did == OPERATOR_DID {
            return Ok(Some(ROOT_CLUSTER.to_owned()));
        }
        Ok(self.get(did).await?.and_then(|workspace| workspace.spec.cluster))
    }

    /// Returns the path of a DID's workspace, which follows `/clusters/` in URLs.
    pub fn workspace_path(did: &str) -> String {
        if did == OPERATOR_DID { ROOT_CLUSTER.to_owned() } else { workspace_path(&workspace_name(did)) }
    }

    /// Returns the path of a cluster in a DID's workspace, which follows `/clusters/` in URLs.
    pub fn cluster_path(did: &str, cluster: &Cluster) -> String {
        if did == OPERATOR_DID {
            return cluster.status.logical_cluster.clone().unwrap_or_default();
        }
        cluster_path(&workspace_name(did), cluster.metadata.name.as_deref().unwrap_or_default())
    }

    /// Returns the user name in the owner certificates of a DID.
    pub fn owner_name(did: &str) -> &str {
        if did == OPERATOR_DID { OPERATOR_USER } else { did }
    }

    /// Removes the clusters whose objects may have changed after the store's revision `since`, and wakes none. Returns
    /// the revision up to which the others are unchanged.
    pub async fn retain_unchanged(&self, clusters: &mut HashSet<String>, since: u64) -> Result<u64, ApiError> {
        Ok(self.filters.storage().retain_unchanged(clusters, Revision(since)).await?.0)
    }

    /// Lists all Workspaces in `root`.
    pub async fn list(&self) -> Result<Vec<Workspace>, ApiError> {
        self.root.list("", &ListOptions::default()).await.map_err(api_error)
    }

    /// Creates the Workspace of a DID if it is missing, and records `handle` if one is given.
    pub async fn ensure(&self, did: &str, handle: Option<&str>) -> Result<Workspace, ApiError> {
        self.annotate(did, |annotations| {
            annotations.extend(handle.map(|handle| (HANDLE_ANNOTATION.to_owned(), handle.to_owned())));
        })
        .await
    }

    /// Returns the reason why a DID is denied, even if its Workspace has been deleted.
    pub async fn denial(&self, did: &str) -> Result<Option<Denial>, ApiError> {
        self.filters.storage().denial(&workspace_name(did)).await
    }

    /// Suspends an account and revokes its certificates in one transaction, then ends the open requests to its
    /// clusters. [`Denial::User`], with which users revoke their own access, never replaces an existing reason.
    ///
    /// The operator account only loses its certificates.
    pub async fn deny(&self, did: &str, reason: Denial) -> Result<(), ApiError> {
        if did == OPERATOR_DID {
            return self.revoke_operator_certificates().await;
        }
        // If a suspended account's Workspace was deleted, the server restores the denial annotation when it is created
        // again. Create it first, so that `edit` finds that earlier reason.
        self.ensure(did, None).await?;
        let edit = |annotations: &mut BTreeMap<String, String>| {
            if reason != Denial::User || !annotations.contains_key(DENIED_ANNOTATION) {
                annotations.insert(DENIED_ANNOTATION.to_owned(), reason.as_str().to_owned());
            }
        };
        self.annotate(did, edit).await.map(drop)
    }

    async fn revoke_operator_certificates(&self) -> Result<(), ApiError> {
        let storage = self.filters.storage();
        let root = storage.logical_cluster(ROOT_CLUSTER).await?.ok_or_else(|| no_such_cluster(ROOT_CLUSTER))?;
        let ops = vec![Key::LastDenied { account: ROOT_CLUSTER }.put(&meta::now())?];
        let revocation = Revocation::Account(ROOT_CLUSTER.to_owned());
        storage.commit_detached(&root, Txn { conditions: Vec::new(), ops }, None, Some(revocation)).await.map(drop)
    }

    /// Lifts an account's denial if it has this reason. The certificates stay revoked.
    pub async fn lift_denial(&self, did: &str, reason: Denial) -> Result<(), ApiError> {
        if self.denial(did).await? != Some(reason) {
            return Ok(());
        }
        self.ensure(did, None).await?;
        let edit = |annotations: &mut BTreeMap<String, String>| {
            annotations.retain(|key, value| key != DENIED_ANNOTATION || value != reason.as_str());
        };
        self.annotate(did, edit).await.map(drop)
    }

    /// Returns a cluster's node count over time. If the cluster has ever had a node, a sample for the current time is
    /// appended, so that the total of node-seconds includes the time since the last change.
    pub async fn node_history(&self, cluster: &str) -> Result<NodeHistory, ApiError> {
        let mut history = self.filters.storage().joined_nodes(cluster).await?.history;
        if let Some(last) = history.samples.last() {
            history.record(meta::now().as_second(), last.nodes);
        }
        Ok(history)
    }

    /// A privileged client for a user's Clusters and NodeClaims (requests for a node). It gets 404 if the account is
    /// missing.
    pub fn workspace_client(&self, did: &str) -> Client {
        self.root.cluster(Self::workspace_path(did))
    }

    /// Returns the budget for one call of a DID to another component. It is unlimited if the account is missing, and
    /// for the operator account.
    pub async fn call_budget(&self, did: &str) -> Result<CallBudget, ApiError> {
        let account = self.filters.storage().account_id(did).await?;
        self.call_budget_in(&account.unwrap_or_default()).await
    }

    /// Like [`Self::call_budget`], for the account that owns a logical cluster.
    pub async fn call_budget_in(&self, cluster: &str) -> Result<CallBudget, ApiError> {
        let Some(budget) = self.filters.storage().budget(cluster).await? else { return Ok(CallBudget::unlimited()) };
        let account = controller_runtime::owning_account(cluster).unwrap_or_default();
        Ok(CallBudget::new(account, Arc::new(CallMeter::new(budget))))
    }

    /// A transport that acts as the owner of a cluster.
    pub fn owner_transport(&self, cluster: &str, did: &str) -> OwnerTransport {
        OwnerTransport::new(Arc::clone(&self.filters), cluster, did)
    }

    /// A transport that acts as a member of the account that owns a cluster.
    pub fn member_transport(&self, cluster: &str, did: &str, role: MemberRole) -> OwnerTransport {
        self.owner_transport(cluster, did).with_role(role)
    }

    /// Edits the annotations of a DID's Workspace, which is created if it is missing.
    async fn annotate(&self, did: &str, edit: impl Fn(&mut BTreeMap<String, String>)) -> Result<Workspace, ApiError> {
        for _ in 0..MAX_UPDATE_ATTEMPTS {
            let existing = self.get(did).await?;
            let mut desired = existing.clone().unwrap_or_else(|| Workspace::for_account(did));
            edit(desired.metadata.annotations.get_or_insert_default());
            let result = match existing {
                Some(existing) if existing == desired => return Ok(existing),
                Some(_) => self.root.update(&desired).await,
                None => self.root.create(&desired).await,
            };
            if !result.as_ref().is_err_and(|error| error.is_conflict() || error.is_already_exists()) {
                return result.map_err(api_error);
            }
        }
        Err(concurrent_update())
    }
}

fn concurrent_update() -> ApiError {
    ApiError::too_many_requests("the account is being modified; try again", 1)
}

fn api_error(error: ClientError) -> ApiError {
    error.api().cloned().unwrap_or_else(|| ApiError::internal(runtime::error_chain(&error)))
}
