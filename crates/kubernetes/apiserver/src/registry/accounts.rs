//! Reads the usage of accounts and applies their limits to writes.
//!
//! An account is a user who owns clusters. Its Cluster objects and NodeClaims (one per requested node) are stored in
//! its *workspace*, an isolated API (logical cluster) whose name is the account ID, or in a workspace below that. The
//! limits cover the number of those objects and the bytes stored in all of the account's clusters and workspaces.
//! A *denied* account is suspended.

use super::{Registry, Transaction};
use crate::concurrency::budget::Purpose;
use crate::storage::kinds::is_core;
use crate::storage::tenancy::{Account, Key, account_denied, decode};
use crate::storage::usage::Allowance;
use crate::storage::workspaces::stored_object;
use crate::storage::{Target, meta, no_such_cluster};
use api::account::{
    AccountUsage, LimitState, MemoryShare, MemoryUsage, MonthlyResource, ROOT, Resources, is_account_id,
    owning_account, workspace_of,
};
use api::kcp::tenancy::{PHASE_LABEL, phase};
use api::suspension::is_suspended_claim;
use apimachinery::definition::GroupResource;
use apimachinery::selector::Labels as _;
use apimachinery::status::ApiError;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The origin of an object's new content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Writer {
    Client,
    /// The server computed the change for a client, as when it binds a Pod to a node or evicts it.
    Server,
    /// An in-process controller, and no webhook or policy could have changed the object.
    Controller,
}

impl Registry {
    /// Returns the limits and usage of an account ID. The API server does not manage volumes, so their usage is zero.
    pub async fn account_usage(&self, account: &str) -> Result<AccountUsage, ApiError> {
        let limits = self.storage().account_limits(account).await?.ok_or_else(|| no_such_cluster(account))?;
        let usage = Resources {
            clusters: self.count(Counted::Clusters, account).await?,
            nodes: self.count(Counted::Nodes, account).await?,
            volume_bytes: 0,
            stored_bytes: self.storage().footprint(account).await?.stored,
        };
        Ok(AccountUsage { limits, usage })
    }

    /// Returns the number of clusters and nodes of the operator account, which has no limits. Its objects are not metered.
    pub async fn operator_usage(&self) -> Result<Resources, ApiError> {
        let clusters = self.count(Counted::Clusters, ROOT).await?;
        Ok(Resources { clusters, nodes: self.count(Counted::Nodes, ROOT).await?, ..Resources::default() })
    }

    /// Returns the memory budget of an account ID and its use in this process.
    pub async fn account_memory(&self, account: &str) -> Result<MemoryUsage, ApiError> {
        let (_, budget) = self.storage().read_account(account).await?.ok_or_else(|| no_such_cluster(account))?;
        let cached_bytes = self.storage().footprint(account).await?.cached;
        let shares = Purpose::ALL.map(|purpose| {
            let used = if purpose == Purpose::Objects { cached_bytes } else { budget.used(purpose) };
            (purpose.name().to_owned(), MemoryShare::new(purpose.share(budget.limit()), used))
        });
        Ok(MemoryUsage::new(budget.limit(), shares.into()))
    }

    /// Replaces the limits of the accounts whose Workspaces do not override them. Lowering one removes nothing.
    pub fn set_account_limits(&self, limits: Resources) {
        self.storage().set_default_account_limits(limits);
    }

    /// Sets the memory budget of the accounts whose Workspaces do not override it. It applies to an active account
    /// when its limit is next read, as at each of its writes.
    pub fn set_account_memory_limit(&self, bytes: u64) {
        self.storage().budgets().set_default_limit(bytes);
    }

    /// Returns the share of new certificates that the operator has set for an account ID.
    pub async fn account_max_certificates(&self, account: &str) -> Result<Option<u64>, ApiError> {
        let record = self.storage().read_account(account).await?;
        Ok(record.and_then(|(record, _)| api::account::max_certificates(&record.annotations)))
    }

    /// Lists the logical clusters of an account ID.
    pub async fn account_clusters(&self, account: &str) -> Result<Vec<String>, ApiError> {
        if account == ROOT {
            return Ok(self.account_cluster_names(ROOT).await?.into_keys().collect());
        }
        self.storage().account_clusters(account).await
    }

    /// Returns the names of the Clusters of an account ID, by logical cluster.
    pub async fn account_cluster_names(&self, account: &str) -> Result<BTreeMap<String, String>, ApiError> {
        if account != ROOT {
            return self.storage().account_cluster_names(account).await;
        }
        // The store has no index of the Clusters in `root`.
        let root = self.reader().logical_cluster(ROOT).await?.ok_or_else(|| no_such_cluster(ROOT))?;
        let clusters = GroupResource { group: api::GROUP.into(), resource: "clusters".into() };
        let mut names = BTreeMap::new();
        for object in self.reader().list_encoded(&root, &clusters).await? {
            let Ok(cluster) = object.parse() else { continue };
            if let Some(logical_cluster) = cluster["status"]["logicalCluster"].as_str() {
                names.insert(logical_cluster.to_owned(), meta::field(&cluster, "name").to_owned());
            }
        }
        Ok(names)
    }

    /// Counts the objects in all workspaces of an account, except for suspended nodes.
    async fn count(&self, counted: Counted, account: &str) -> Result<u64, ApiError> {
        let clusters = self.account_clusters(account).await?;
        if counted == Counted::Clusters {
            return Ok(clusters.len() as u64);
        }
        let claims = GroupResource { group: api::GROUP.into(), resource: "nodeclaims".into() };
        let workspaces: BTreeSet<&str> = clusters.iter().map(|name| workspace_of(name)).chain([account]).collect();
        let mut count = 0;
        for workspace in workspaces {
            let Some(workspace) = self.reader().logical_cluster(workspace).await? else { continue };
            let claims = self.reader().list_in(&workspace, &claims, None).await?;
            count += claims.iter().filter(|claim| !is_suspended_claim(claim)).count() as u64;
        }
        Ok(count)
    }
}

/// A kind of object whose number is limited per account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Counted {
    Clusters,
    Nodes,
    /// A node that runs beside the expiring node which it replaces. Each node of the limit can have one.
    ReplacementNodes,
    /// A suspended node that starts to run again. Its NodeClaim exists already.
    ResumedNodes,
}

/// Fails with 403 if the transaction's workspace or its account is being deleted, or the account is denied. The
/// transaction conflicts if that changes before the commit. Returns the account, or `None` if there is none.
pub(super) async fn check_open(transaction: &mut Transaction<'_>) -> Result<Option<Account>, ApiError> {
    let workspace = transaction.target.record.name.as_str();
    let Some(account) = owning_account(workspace) else { return Ok(None) };
    let Some(entry) = transaction.read_key(Key::Account { account }.bytes()).await? else { return Ok(None) };
    let account: Account = decode(&entry)?;
    if account.denied {
        return Err(account_denied());
    }
    if account.terminating {
        return Err(forbidden(&transaction.target, "the account is being deleted"));
    }
    if !is_account_id(workspace) {
        let key = transaction.registry.storage().logical_cluster_key(workspace)?;
        let object = stored_object(transaction.read_key(key).await?)?;
        if object.is_none_or(|object| object.label(PHASE_LABEL) == Some(phase::TERMINATING)) {
            return Err(forbidden(&transaction.target, "the workspace is being deleted"));
        }
    }
    Ok(Some(account))
}

/// Fails with 403 unless the account may create one more object of the transaction's kind.
///
/// Returns whether the object belongs to an account. If it does not, no limit applies.
pub(super) async fn admit_one_more(transaction: &mut Transaction<'_>, counted: Counted) -> Result<bool, ApiError> {
    let (registry, Target { record, kind, name, .. }) = (transaction.registry, transaction.target);
    let Some((account, Account { annotations, .. })) = owning_account(&record.name).zip(check_open(transaction).await?)
    else {
        return Ok(false);
    };
    if counted != Counted::Clusters && MonthlyResource::NodeSeconds.state_in(&annotations) == LimitState::Exhausted {
        return Err(forbidden(&transaction.target, MonthlyResource::NodeSeconds.exhausted_message()));
    }
    // Every such create locks and rewrites this key, so no other object is added between the count and the commit.
    let ledger = Key::Ledger { account };
    transaction.lock_key(ledger.bytes()).await?;
    transaction.txn.ops.push(ledger.put(&())?);
    // A concurrent request may have created the object while this one waited for the lock.
    if counted != Counted::ResumedNodes
        && registry.storage().read_raw_state(&transaction.target).await?.object.is_some()
    {
        return Err(ApiError::already_exists(&kind.resource().group, &kind.resource().resource, name));
    }
    let limits = registry.storage().default_account_limits().with_overrides(&annotations);
    let (limit, noun) = match counted {
        Counted::Clusters => (limits.clusters, "cluster"),
        Counted::Nodes | Counted::ReplacementNodes | Counted::ResumedNodes => (limits.nodes, "node"),
    };
    let surge = if counted == Counted::ReplacementNodes { limit } else { 0 };
    if registry.count(counted, account).await? >= limit.saturating_add(surge) {
        let message = format!(
            "the account has its maximum of {limit} {noun}(s); delete one, or ask the operator to raise the limit"
        );
        return Err(forbidden(&transaction.target, &message));
    }
    Ok(true)
}

fn forbidden(target: &Target<'_>, message: &str) -> ApiError {
    let GroupResource { group, resource } = target.kind.resource();
    ApiError::forbidden(group, resource, target.name, message)
}

/// Decides how far a write may exceed the limits on objects. An account at its limit must still be able to run its
/// existing workloads, get Events that explain failures, and delete objects. Such writes are therefore exempt, or may
/// use the reserve, which is extra space above the limit.
pub(super) fn allowance(target: &Target<'_>, writer: Writer, old: Option<&Value>, new: Option<&Value>) -> Allowance {
    let Some(new) = new else { return Allowance::Unlimited };
    let resource = target.kind.storage_resource();
    let starts_deletion = meta::is_deleting(new) && !old.is_some_and(meta::is_deleting);
    // Whether the write updates a terminating object or changes a status.
    let is_progress = old.is_some_and(|old| meta::is_deleting(old) || old["status"] != new["status"]);
    let is_node_lease = resource.resource == "leases" && target.namespace == Some("kube-node-lease");
    if starts_deletion || is_progress && writer == Writer::Controller {
        Allowance::Unlimited
    } else if resource.is_events() {
        Allowance::HalfReserve
    } else if is_progress || writer != Writer::Client || is_node_lease || is_core(resource, "nodes") {
        Allowance::Reserve
    } else {
        Allowance::Limit
    }
}
