//! Reads the usage of accounts and applies their limits to writes.
//!
//! An account is a user who owns clusters. Its Cluster objects and NodeClaims (one per requested node) are stored in
//! its *workspace*, an isolated API (logical cluster) whose name is the account ID. The limits cover the number of
//! those objects and the bytes stored in all of the account's clusters. A *denied* account is suspended.

use super::{Registry, Transaction};
use crate::storage::kinds::is_core;
use crate::storage::tenancy::{Account, Key, account_denied, decode};
use crate::storage::usage::Allowance;
use crate::storage::{Target, keys, meta, no_such_cluster, store_error};
use api::account::{AccountUsage, Resources};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use serde_json::Value;
use store::KeyRange;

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
    ///
    /// # Errors
    /// If the account does not exist or the store fails.
    pub async fn account_usage(&self, account: &str) -> Result<AccountUsage, ApiError> {
        let limits = self.storage().account_limits(account).await?.ok_or_else(|| no_such_cluster(account))?;
        let claims = GroupResource { group: api::GROUP.into(), resource: "nodeclaims".into() };
        let usage = Resources {
            clusters: self.account_clusters(account).await?.len() as u64,
            nodes: self.count(&claims, account).await?,
            volume_bytes: 0,
            stored_bytes: self.storage().stored_bytes(account).await?,
        };
        Ok(AccountUsage { limits, usage })
    }

    /// Lists the logical clusters of an account ID.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn account_clusters(&self, account: &str) -> Result<Vec<String>, ApiError> {
        self.storage().account_clusters(account).await
    }

    async fn count(&self, resource: &GroupResource, cluster: &str) -> Result<u64, ApiError> {
        let range = KeyRange::prefix(keys::cluster_prefix(resource, cluster, None));
        Ok(self.store().count(&range, None).await.map_err(store_error)? as u64)
    }
}

/// Fails with 403 unless the account may create one more object of the transaction's kind. `select_limit` picks the
/// limit for that kind, and `noun` names the kind in the error.
///
/// Returns whether the object belongs to an account. If it does not, no limit applies.
pub(super) async fn admit_one_more(
    transaction: &mut Transaction<'_>,
    noun: &str,
    select_limit: fn(Resources) -> u64,
) -> Result<bool, ApiError> {
    let (registry, Target { record, kind, name, .. }) = (transaction.registry, transaction.target);
    let account = record.name.as_str();
    if !api::account::is_account_id(account) {
        return Ok(false);
    }
    let Some(entry) = transaction.read_key(Key::Account { account }.bytes()).await? else { return Ok(false) };
    let Account { annotations, denied, terminating } = decode(&entry)?;
    let forbidden =
        |message: &str| ApiError::forbidden(&kind.resource().group, &kind.resource().resource, name, message);
    if denied {
        return Err(account_denied());
    }
    if terminating {
        return Err(forbidden("the account is being deleted"));
    }
    // Every such create locks and rewrites this key, so no other object is added between the count and the commit.
    let ledger = Key::Ledger { account };
    transaction.lock_key(ledger.bytes()).await?;
    transaction.txn.ops.push(ledger.put(&())?);
    // A concurrent request may have created the object while this one waited for the lock.
    if registry.storage().read_raw_state(&transaction.target).await?.object.is_some() {
        return Err(ApiError::already_exists(&kind.resource().group, &kind.resource().resource, name));
    }
    let limit = select_limit(registry.options().account_limits.with_overrides(&annotations));
    if registry.count(kind.storage_resource(), account).await? >= limit {
        let message = format!(
            "the account has its maximum of {limit} {noun}(s); delete one, or ask the operator to raise the limit"
        );
        return Err(forbidden(&message));
    }
    Ok(true)
}

/// Decides how far a write may exceed the limit on stored bytes. An account at its limit must still be able to run its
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
