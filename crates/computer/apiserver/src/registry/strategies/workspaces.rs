//! Write hooks for Workspace objects, each of which represents a user account.
//!
//! Creating a Workspace creates a logical cluster (an isolated API) that holds the account's Cluster objects. Its name
//! is the account ID, and is stored in `spec.cluster`. Every write also copies the account's limits and its *denial* to
//! separate store keys, which access and limit checks read. A denial is a suspension, set through an annotation.

use crate::concurrency::sessions::Revocation;
use crate::registry::{Strategy, Transaction, WriteContext};
use crate::request::ROOT_CLUSTER;
use crate::storage::kinds::INTERNAL_GROUP_SUFFIX;
use crate::storage::tenancy::{Account, Key, PURGED_PREFIX, decode};
use crate::storage::{LogicalClusterKind, Part, keys, meta};
use api::account::{DENIED_ANNOTATION, Denial, new_account_id};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use serde_json::Value;
use store::KeyRange;

#[derive(Debug)]
pub(super) struct Workspaces;

#[async_trait]
impl Strategy for Workspaces {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        resource.resource == "workspaces"
            && resource.group.strip_suffix(INTERNAL_GROUP_SUFFIX) == Some(api::TENANCY_GROUP)
    }

    fn validate_create(&self, context: &WriteContext<'_>, object: &Value) -> Result<(), ApiError> {
        if context.record.name != ROOT_CLUSTER {
            return Err(context.forbidden(object, "Workspaces cannot be nested; create it in root"));
        }
        Ok(())
    }

    fn preserve_fields(&self, _part: Part, old: &Value, new: &mut Value) {
        meta::set(meta::object_mut(new, "spec"), "cluster", old["spec"].get("cluster").cloned());
        // `kubectl replace` omits the finalizer. Without it, a deletion would orphan the Clusters.
        if !meta::is_deleting(old) {
            meta::add_finalizer(new, api::WORKSPACE_FINALIZER);
        }
    }

    async fn before_encode(
        &self,
        transaction: &mut Transaction<'_>,
        old: Option<&Value>,
        new: &mut Value,
    ) -> Result<(), ApiError> {
        if old.is_none() {
            initialize(transaction, new).await?;
        }
        let phase = match denial(new) {
            _ if meta::is_deleting(new) => "Terminating",
            Some(_) => "Unavailable",
            None => "Ready",
        };
        meta::object_mut(new, "status").insert("phase".into(), phase.into());
        Ok(())
    }

    async fn before_commit(
        &self,
        transaction: &mut Transaction<'_>,
        old: Option<&Value>,
        new: Option<&Value>,
    ) -> Result<(), ApiError> {
        let workspace = transaction.target.name;
        let account = new.or(old).map_or("", |object| meta::string_field(&object["spec"], "cluster"));
        let ops = &mut transaction.txn.ops;
        let Some(new) = new else {
            // `Key::Denial` is kept, so that deleting and recreating the Workspace does not lift a suspension.
            ops.extend(
                [Key::AccountId { workspace }, Key::Account { account }, Key::LastDenied { account }].map(Key::delete),
            );
            return Ok(());
        };
        ops.push(Key::Account { account }.put(&account_record(new))?);
        let Some(reason) = denial(new) else {
            ops.push(Key::Denial { workspace }.delete());
            return Ok(());
        };
        ops.push(Key::Denial { workspace }.put(&reason)?);
        if old.and_then(denial).is_none() {
            // The account has just been suspended. Revoke its existing certificates and end its open requests.
            ops.push(Key::LastDenied { account }.put(&meta::now())?);
            transaction.revocation = Some(Revocation::Account(account.to_owned()));
        }
        Ok(())
    }

    fn cluster_keys(&self, cluster: &str) -> Vec<KeyRange> {
        vec![keys::cluster_range(PURGED_PREFIX, cluster)]
    }
}

/// Creates the logical cluster of a new Workspace. If an earlier Workspace with the same name was deleted while
/// suspended, the new one is suspended too.
async fn initialize(transaction: &mut Transaction<'_>, object: &mut Value) -> Result<(), ApiError> {
    let (workspace, account) = (transaction.target.name, new_account_id(meta::field(object, "uid")));
    transaction.create_logical_cluster(&account, LogicalClusterKind::Workspace)?;
    transaction.txn.ops.push(Key::AccountId { workspace }.put(&account)?);
    meta::object_mut(object, "spec").insert("cluster".into(), account.into());
    meta::add_finalizer(object, api::WORKSPACE_FINALIZER);
    if let Some(entry) = transaction.read_key(Key::Denial { workspace }.bytes()).await? {
        meta::object_mut(&mut object["metadata"], "annotations").entry(DENIED_ANNOTATION).or_insert(decode(&entry)?);
    }
    Ok(())
}

fn denial(workspace: &Value) -> Option<Denial> {
    Denial::parse(meta::string_field(&workspace["metadata"]["annotations"], DENIED_ANNOTATION))
}

fn account_record(workspace: &Value) -> Account {
    let annotations = workspace["metadata"]["annotations"].as_object().into_iter().flatten();
    Account {
        annotations: annotations
            .filter(|(key, _)| key.starts_with(api::GROUP))
            .filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned())))
            .collect(),
        denied: denial(workspace).is_some(),
        terminating: meta::is_deleting(workspace),
    }
}
