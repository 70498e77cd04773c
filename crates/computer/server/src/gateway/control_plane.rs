//! Implements the gateway's control plane with the API server in this process.
//!
//! The gateway is the public API for users. Each account is stored as a Workspace object and identified by its owner's
//! DID (AT Protocol user ID). To *deny* an account is to block it. The operator account has no Workspace, and
//! [`apiserver::Accounts`] maps it to `root`.

use crate::accounts::UsageReader;
use api::access::PRIVATE_PREVIEWS_ANNOTATION;
use api::access::tickets::Key;
use api::account::{
    AccountUsage, CertificateRecord, Denial, LimitStatus, MemberRole, MemoryUsage, Month, MonthlyUsage, NodeHistory,
    ROOT, Resources, SUSPENDED_AT_ANNOTATION, workspace_name,
};
use api::{Cluster, Workspace};
use apiserver::Accounts;
use async_trait::async_trait;
use atproto::{Did, Handle, Secret};
use controller_runtime::{CallBudget, Client, Patch, Transport};
use gateway::{Account, AccountDirectory, ApiAddress, ControlPlane, ErrorKind, MemberAccess, Result};
use k8s_openapi::api::core::v1::{Namespace, PodSpec};
use serde_json::{Value, json};
use server_base::accounts::OwnedAccounts;
use server_base::kubeconfig;
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;
use vault::Vault;

/// The Namespace in `root` with the annotations that another account has on its Workspace.
const OPERATOR_SETTINGS_NAMESPACE: &str = "default";

pub(super) struct LocalControlPlane {
    pub(super) server: apiserver::Server,
    pub(super) accounts: Accounts,
    pub(super) owned_accounts: OwnedAccounts,
    pub(super) root: Client,
    pub(super) vault: Arc<dyn Vault>,
    pub(super) usage: UsageReader,
    pub(super) pod_sizes: clusters::PodSizeCheck,
    pub(super) api_origin: String,
    /// The origin of the Kubernetes API for the clients on this host.
    pub(super) local_api_origin: String,
    pub(super) ca_pem: tokio::sync::watch::Receiver<String>,
}

impl LocalControlPlane {
    /// The name of the logical cluster of the account's workspace.
    async fn account_id(&self, account: &Account) -> Result<String> {
        let id = self.accounts.id(account.did.as_str()).await?;
        id.ok_or_else(|| ErrorKind::Forbidden.with("this account was deleted"))
    }

    fn origin(&self, address: ApiAddress) -> &str {
        match address {
            ApiAddress::Public => &self.api_origin,
            ApiAddress::Local => &self.local_api_origin,
        }
    }
}

/// It is never suspended or created again, so its epoch is constant.
fn operator_account() -> Account {
    Account {
        did: Did::operator(),
        handle: None,
        uid: ROOT.to_owned(),
        session_epoch: ROOT.to_owned(),
        deleting: false,
    }
}

fn to_account(did: &Did, workspace: &Workspace) -> Account {
    let metadata = &workspace.metadata;
    let suspended_at = metadata.annotations.as_ref().and_then(|annotations| annotations.get(SUSPENDED_AT_ANNOTATION));
    Account {
        did: did.clone(),
        handle: workspace.handle().and_then(|handle| handle.parse().ok()),
        uid: metadata.uid.clone().unwrap_or_default(),
        // The epoch changes when the account is recreated or suspended, which invalidates its sessions.
        session_epoch: metadata.uid.iter().chain(suspended_at).cloned().collect(),
        deleting: metadata.deletion_timestamp.is_some(),
    }
}

/// Returns the cluster's unique ID, which the API server assigns at creation. Certificates and node history are stored
/// under this ID.
fn logical_cluster(cluster: &Cluster) -> &str {
    cluster.status.logical_cluster.as_deref().unwrap_or_default()
}

#[async_trait]
impl AccountDirectory for LocalControlPlane {
    async fn account(&self, did: &Did) -> Result<Option<Account>> {
        if did.is_operator() {
            return Ok(Some(operator_account()));
        }
        Ok(self.accounts.get(did.as_str()).await?.map(|workspace| to_account(did, &workspace)))
    }

    async fn owned_account_dids(&self) -> Result<Vec<Did>> {
        Ok(self.owned_accounts.list().await.iter().filter_map(|workspace| workspace.did()?.parse().ok()).collect())
    }

    async fn denial(&self, did: &Did) -> Result<Option<Denial>> {
        if did.is_operator() {
            return Ok(None);
        }
        Ok(self.accounts.denial(did.as_str()).await?)
    }

    fn workspace_client(&self, account: &Account) -> Client {
        self.accounts.workspace_client(account.did.as_str())
    }

    async fn all_clusters(&self, account: &Account) -> Result<Vec<Cluster>> {
        let logical_clusters = self.usage.registry.account_clusters(&self.account_id(account).await?).await?;
        let workspaces: BTreeSet<_> = logical_clusters.iter().map(|name| api::account::workspace_of(name)).collect();
        let (client, mut clusters) = (self.workspace_client(account), Vec::new());
        for workspace in workspaces {
            clusters.extend(client.cluster(workspace).list::<Cluster>("", &Default::default()).await?);
        }
        Ok(clusters)
    }

    fn root_client(&self) -> Client {
        self.root.clone()
    }
}

#[async_trait]
impl ControlPlane for LocalControlPlane {
    async fn ensure_account(&self, did: &Did, handle: Option<&Handle>) -> Result<Account> {
        Ok(to_account(did, &self.accounts.ensure(did.as_str(), handle.map(Handle::as_str)).await?))
    }

    async fn account_dids(&self) -> Result<Vec<Did>> {
        Ok(self.accounts.list().await?.iter().filter_map(|workspace| workspace.did()?.parse().ok()).collect())
    }

    async fn usage(&self, account: &Account) -> Result<AccountUsage> {
        if account.did.is_operator() {
            return Ok(AccountUsage { limits: Resources::default(), usage: self.usage.read_operator().await? });
        }
        let workspace = self.accounts.get(account.did.as_str()).await?;
        Ok(self.usage.read(&workspace.ok_or_else(|| ErrorKind::Forbidden.with("this account was deleted"))?).await?)
    }

    async fn memory(&self, account: &Account) -> Result<Option<MemoryUsage>> {
        let Some(workspace) = self.accounts.get(account.did.as_str()).await? else { return Ok(None) };
        Ok(Some(self.usage.memory(&workspace).await?))
    }

    async fn exceeded_node_limit(
        &self,
        account: &Account,
        cluster: &Cluster,
        template: &Value,
    ) -> Result<Option<String>> {
        // The API server explains an invalid template when it is written.
        let Ok(spec) = serde_json::from_value::<PodSpec>(template["spec"].clone()) else { return Ok(None) };
        let workspace = self.account_id(account).await?;
        Ok(self.pod_sizes.exceeded_limit(&workspace, cluster, spec).await)
    }

    async fn monthly_usage(&self, account: &Account, month: Month) -> Result<MonthlyUsage> {
        let mut report = self.usage.registry.usage_report(month, Some(&self.account_id(account).await?)).await?;
        Ok(report.accounts.pop().unwrap_or_default())
    }

    async fn monthly_limits(&self, account: &Account) -> Result<Vec<LimitStatus>> {
        Ok(self.usage.registry.monthly_limits(&self.account_id(account).await?).await?)
    }

    async fn call_budget(&self, account: &Account) -> Result<CallBudget> {
        Ok(self.accounts.call_budget(account.did.as_str()).await?)
    }

    async fn deny(&self, did: &Did, reason: Denial) -> Result<()> {
        Ok(self.accounts.deny(did.as_str(), reason).await?)
    }

    async fn lift_user_denial(&self, did: &Did) -> Result<()> {
        Ok(self.accounts.lift_denial(did.as_str(), Denial::User).await?)
    }

    fn owner_client(&self, account: &Account, cluster: &Cluster) -> Client {
        let logical_name = logical_cluster(cluster);
        Client::new(Arc::new(self.accounts.owner_transport(logical_name, account.did.as_str())), logical_name)
    }

    fn owner_transport(&self, account: &Account, cluster: &Cluster) -> Arc<dyn Transport> {
        Arc::new(self.accounts.owner_transport(logical_cluster(cluster), account.did.as_str()))
    }

    async fn retain_unchanged(&self, clusters: &mut HashSet<String>, since: u64) -> Result<u64> {
        Ok(self.accounts.retain_unchanged(clusters, since).await?)
    }

    fn member_access(&self) -> Arc<dyn MemberAccess> {
        let members = Members {
            accounts: self.accounts.clone(),
            api_origin: self.api_origin.clone(),
            ca_pem: self.ca_pem.clone(),
        };
        Arc::new(members)
    }

    fn server_url(&self, account: &Account, cluster: &Cluster, address: ApiAddress) -> String {
        format!("{}/clusters/{}", self.origin(address), Accounts::cluster_path(account.did.as_str(), cluster))
    }

    async fn issue_kubeconfig(
        &self,
        account: &Account,
        cluster: &Cluster,
        lifetime: Option<Duration>,
        issued_by: &str,
        address: ApiAddress,
    ) -> Result<(Secret, CertificateRecord)> {
        let (did, name) = (account.did.as_str(), cluster.metadata.name.as_deref().unwrap_or_default());
        let (credential, record) =
            self.accounts.issue_certificate(logical_cluster(cluster), did, lifetime, issued_by).await?;
        let user = Accounts::owner_name(did);
        let text = kubeconfig::render(name, self.origin(address), &self.ca_pem.borrow(), user, &credential);
        Ok((Secret::new(text), record))
    }

    async fn issue_workspace_kubeconfig(
        &self,
        account: &Account,
        lifetime: Duration,
        issued_by: &str,
    ) -> Result<(Secret, CertificateRecord)> {
        let (did, id) = (account.did.as_str(), self.account_id(account).await?);
        let (credential, record) = self.accounts.issue_certificate(&id, did, Some(lifetime), issued_by).await?;
        let url = format!("{}/clusters/{}", self.api_origin, Accounts::workspace_path(did));
        Ok((Secret::new(kubeconfig::render("workspace", &url, &self.ca_pem.borrow(), did, &credential)), record))
    }

    async fn revoke_workspace_kubeconfigs(&self, account: &Account, issued_by: &str) -> Result<usize> {
        let id = self.account_id(account).await?;
        Ok(self.accounts.revoke_certificates_issued_by(&id, issued_by).await?)
    }

    async fn certificates(&self, cluster: &Cluster) -> Result<Vec<CertificateRecord>> {
        Ok(self.accounts.certificates(logical_cluster(cluster)).await?)
    }

    async fn certificate_records(
        &self,
        account: &Account,
        cluster: Option<&Cluster>,
    ) -> Result<Vec<CertificateRecord>> {
        let id = match cluster {
            Some(cluster) => logical_cluster(cluster).to_owned(),
            None => self.account_id(account).await?,
        };
        Ok(self.accounts.certificate_records(&id).await?)
    }

    async fn revoke_certificate(&self, cluster: &Cluster, serial: &str) -> Result<bool> {
        Ok(self.accounts.revoke_certificate(logical_cluster(cluster), serial).await?)
    }

    async fn node_history(&self, cluster: &Cluster) -> Result<NodeHistory> {
        Ok(self.accounts.node_history(logical_cluster(cluster)).await?)
    }

    async fn cluster_owner(&self, logical_cluster: &str) -> Result<Option<Did>> {
        Ok(self.usage.registry.cluster_owner(logical_cluster).await?.and_then(|did| did.parse().ok()))
    }

    async fn visitor_key(&self) -> Result<Key> {
        Ok(crate::ingress::visitor_key(&*self.vault).await?)
    }

    async fn requires_private_previews(&self, account: &Account) -> Result<bool> {
        let metadata = if account.did.is_operator() {
            self.root.get::<Namespace>("", OPERATOR_SETTINGS_NAMESPACE).await?.map(|namespace| namespace.metadata)
        } else {
            self.accounts.get(account.did.as_str()).await?.map(|workspace| workspace.metadata)
        };
        let annotations = metadata.and_then(|metadata| metadata.annotations).unwrap_or_default();
        Ok(annotations.get(PRIVATE_PREVIEWS_ANNOTATION).is_some_and(|value| value == "true"))
    }

    async fn require_private_previews(&self, account: &Account, is_required: bool) -> Result<()> {
        let value = is_required.then_some("true");
        let patch = Patch::Merge(json!({"metadata": {"annotations": {PRIVATE_PREVIEWS_ANNOTATION: value}}}));
        if account.did.is_operator() {
            self.root.patch::<Namespace>("", OPERATOR_SETTINGS_NAMESPACE, &patch).await?;
        } else {
            self.root.patch::<Workspace>("", &workspace_name(account.did.as_str()), &patch).await?;
        }
        Ok(())
    }

    fn audit(&self, action: gateway::Action) {
        crate::audit::record(&self.server, action);
    }
}

struct Members {
    accounts: Accounts,
    api_origin: String,
    ca_pem: tokio::sync::watch::Receiver<String>,
}

#[async_trait]
impl MemberAccess for Members {
    fn transport(&self, cluster: &Cluster, member: &Did, role: MemberRole) -> Arc<dyn Transport> {
        Arc::new(self.accounts.member_transport(logical_cluster(cluster), member.as_str(), role))
    }

    async fn issue_kubeconfig(
        &self,
        cluster: &Cluster,
        member: &Did,
        role: MemberRole,
        lifetime: Duration,
        issued_by: &str,
    ) -> Result<(Secret, CertificateRecord)> {
        let did = member.as_str();
        let (credential, record) =
            self.accounts.issue_member_certificate(logical_cluster(cluster), did, role, lifetime, issued_by).await?;
        let name = cluster.metadata.name.as_deref().unwrap_or_default();
        let text = kubeconfig::render(name, &self.api_origin, &self.ca_pem.borrow(), did, &credential);
        Ok((Secret::new(text), record))
    }
}
