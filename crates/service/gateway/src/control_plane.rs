//! The gateway's interface to the control plane.
//!
//! The gateway is the public API through which users manage their clusters. A user has a permanent AT Protocol ID (DID)
//! and a user name (handle). To *deny* an account is to block it. The `Denial` records the cause: the user revoked
//! their own access, the operator suspended the account, or the DID was deleted.

use crate::Result;
use api::Cluster;
use api::access::tickets::Key;
use api::account::{
    AccountUsage, CertificateRecord, Denial, LimitStatus, MemoryUsage, Month, MonthlyUsage, NodeHistory,
};
use async_trait::async_trait;
use atproto::{Did, Handle, Secret};
use controller_runtime::{CallBudget, Client, Transport};
use serde_json::Value;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

/// Reads accounts and their clusters. The periodic work on sessions and tokens needs no more of the control plane.
#[async_trait]
pub trait AccountDirectory: Send + Sync + 'static {
    /// Returns the account of a DID, if it has one.
    async fn account(&self, did: &Did) -> Result<Option<Account>>;

    /// Lists the DIDs of this replica's accounts, for periodic work. The result may come from a cache and may include
    /// other accounts, because the gateway checks the ownership before each change.
    async fn owned_account_dids(&self) -> Result<Vec<Did>>;

    /// Returns the reason that a DID is denied, if it is.
    async fn denial(&self, did: &Did) -> Result<Option<Denial>>;

    /// Returns a privileged client for the account's Cluster objects and NodeClaims (requests for node VMs).
    fn workspace_client(&self, account: &Account) -> Client;

    /// Lists the Clusters in all of the account's workspaces.
    async fn all_clusters(&self, account: &Account) -> Result<Vec<Cluster>>;

    /// Returns a privileged client for the root workspace.
    fn root_client(&self) -> Client;
}

/// Stores accounts and issues their credentials. Every change is durable when its method returns.
#[async_trait]
pub trait ControlPlane: AccountDirectory {
    /// Creates the account if it is missing, and records its current handle.
    async fn ensure_account(&self, did: &Did, handle: Option<&Handle>) -> Result<Account>;

    /// Lists the DIDs of all accounts.
    async fn account_dids(&self) -> Result<Vec<Did>>;

    /// Returns an account's limits and usage. The operator account has no limits, whatever the result says.
    async fn usage(&self, account: &Account) -> Result<AccountUsage>;

    /// Returns an account's memory budget and its use, unless the account is gone or is the operator's.
    async fn memory(&self, account: &Account) -> Result<Option<MemoryUsage>>;

    /// Returns the limit that keeps the Pods of `template` off every node that the cluster has or can get. The cluster
    /// need not exist yet.
    async fn exceeded_node_limit(
        &self,
        account: &Account,
        cluster: &Cluster,
        template: &Value,
    ) -> Result<Option<String>>;

    /// Returns an account's node time, storage and traffic in a month.
    async fn monthly_usage(&self, account: &Account, month: Month) -> Result<MonthlyUsage>;

    /// Compares the current month of an account with each monthly limit that it has.
    async fn monthly_limits(&self, account: &Account) -> Result<Vec<LimitStatus>>;

    /// Returns the budget that pays for the memory of one call of an account.
    async fn call_budget(&self, account: &Account) -> Result<CallBudget>;

    /// Atomically denies the account and revokes its certificates. [`Denial::User`] never replaces another reason.
    /// The operator account only loses its certificates.
    async fn deny(&self, did: &Did, reason: Denial) -> Result<()>;

    /// Removes the deny record if its reason is [`Denial::User`]. Certificates stay revoked.
    async fn lift_user_denial(&self, did: &Did) -> Result<()>;

    /// Returns a client that acts as the owner, and is confined to `cluster`.
    fn owner_client(&self, account: &Account, cluster: &Cluster) -> Client;

    /// Returns the transport of [`Self::owner_client`], which can upgrade a request's connection.
    fn owner_transport(&self, account: &Account, cluster: &Cluster) -> Arc<dyn Transport>;

    /// Removes the logical clusters whose objects may have changed after the store's revision `since`, and wakes none.
    /// Returns the revision up to which the others are unchanged.
    async fn retain_unchanged(&self, clusters: &mut HashSet<String>, since: u64) -> Result<u64>;

    /// Returns the component that lets members use clusters.
    fn member_access(&self) -> Arc<dyn crate::MemberAccess>;

    /// Returns the URL of a cluster's Kubernetes API.
    fn server_url(&self, account: &Account, cluster: &Cluster, address: ApiAddress) -> String;

    /// Issues a recorded certificate and returns its kubeconfig. Without a `lifetime`, it does not expire.
    async fn issue_kubeconfig(
        &self,
        account: &Account,
        cluster: &Cluster,
        lifetime: Option<Duration>,
        issued_by: &str,
        address: ApiAddress,
    ) -> Result<(Secret, CertificateRecord)>;

    /// Issues a recorded certificate for the account's workspace and those below it, and returns its kubeconfig.
    async fn issue_workspace_kubeconfig(
        &self,
        account: &Account,
        lifetime: Duration,
        issued_by: &str,
    ) -> Result<(Secret, CertificateRecord)>;

    /// Revokes the valid workspace certificates that `issued_by` requested, and returns their number.
    async fn revoke_workspace_kubeconfigs(&self, account: &Account, issued_by: &str) -> Result<usize>;

    /// Lists a cluster's unexpired certificates, including revoked ones.
    async fn certificates(&self, cluster: &Cluster) -> Result<Vec<CertificateRecord>>;

    /// Lists the certificates of a cluster, or else of the account's workspace, including expired ones.
    async fn certificate_records(&self, account: &Account, cluster: Option<&Cluster>)
    -> Result<Vec<CertificateRecord>>;

    /// Revokes a certificate and ends its open requests. Returns whether the cluster has this serial number.
    async fn revoke_certificate(&self, cluster: &Cluster, serial: &str) -> Result<bool>;

    /// Returns a cluster's node count over time.
    async fn node_history(&self, cluster: &Cluster) -> Result<NodeHistory>;

    /// Returns the owner of a logical cluster, in any workspace.
    async fn cluster_owner(&self, logical_cluster: &str) -> Result<Option<Did>>;

    /// Returns the key with which the Ingress proxy recognizes the visitors of private clusters.
    async fn visitor_key(&self) -> Result<Key>;

    /// Whether an account's new clusters with an expiry are private by default.
    async fn requires_private_previews(&self, account: &Account) -> Result<bool>;

    /// Sets the result of [`Self::requires_private_previews`].
    async fn require_private_previews(&self, account: &Account, is_required: bool) -> Result<()>;

    /// Adds an account's request to the audit log. It must not block.
    fn audit(&self, action: crate::Action);
}

/// The address at which a client reaches the Kubernetes API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApiAddress {
    /// The one for the users of the gateway.
    Public,
    /// The one for clients on the server's host, where the public name may not resolve.
    Local,
}

/// An account in the control plane.
#[derive(Clone, Debug)]
pub struct Account {
    /// The owner.
    pub did: Did,
    /// The handle at the last sign-in.
    pub handle: Option<Handle>,
    /// Changes when the account is created again, which invalidates its members and tokens.
    pub uid: String,
    /// Starts with `uid`, and also changes when the account is suspended, which invalidates its sessions.
    pub session_epoch: String,
    /// Whether the account is being deleted.
    pub deleting: bool,
}

impl Account {
    /// Whether `epoch` is the current or an earlier `session_epoch` of this account, and not one of a deleted account.
    pub(crate) fn has_had_epoch(&self, epoch: &str) -> bool {
        epoch.starts_with(&self.uid)
    }
}
