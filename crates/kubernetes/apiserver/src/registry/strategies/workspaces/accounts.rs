//! Maintains the records of an account, which is a Workspace in `root`.
//!
//! The name of its logical cluster is the account ID. Every write copies the account's limits and its *denial* to
//! separate store keys, which access and limit checks read. A denial is a suspension, set through an annotation.

use crate::concurrency::sessions::Revocation;
use crate::registry::{Transaction, WriteContext};
use crate::request::ROOT_CLUSTER;
use crate::storage::meta;
use crate::storage::tenancy::{Account, Key, decode};
use api::account::{DENIED_ANNOTATION, Denial, OPERATOR_DID, workspace_name};
use apimachinery::status::ApiError;
use serde_json::Value;

/// Rejects the annotations of an account on any other Workspace, where they would have no effect. Also rejects the one
/// name that a Workspace with the operator's DID could have.
pub(super) fn check_annotations(context: &WriteContext<'_>, old: Option<&Value>, new: &Value) -> Result<(), ApiError> {
    if context.record.name == ROOT_CLUSTER && meta::field(new, "name") == workspace_name(OPERATOR_DID) {
        return Err(context.forbidden(new, "this name is reserved for the operator account, whose workspace is root"));
    }
    if context.record.name == ROOT_CLUSTER && !new["spec"]["mount"].is_object() {
        return Ok(());
    }
    let is_new = |key: &str| old.is_none_or(|old| old["metadata"]["annotations"].get(key).is_none());
    match account_annotations(new).find(|(key, _)| is_new(key)) {
        Some((key, _)) => {
            let reason = format!("the annotation {key} applies only to an account; set it on the Workspace in root");
            Err(context.forbidden(new, &reason))
        }
        None => Ok(()),
    }
}

/// Suspends a new account if an earlier one with the same name was deleted while it was suspended.
pub(super) async fn restore_denial(transaction: &mut Transaction<'_>, object: &mut Value) -> Result<(), ApiError> {
    if let Some(entry) = transaction.read_key(Key::Denial { workspace: transaction.target.name }.bytes()).await? {
        meta::object_mut(&mut object["metadata"], "annotations").entry(DENIED_ANNOTATION).or_insert(decode(&entry)?);
    }
    Ok(())
}

/// Adds the operations that make the account's records match its Workspace. `new` is `None` when that is removed.
pub(super) fn write_records(
    transaction: &mut Transaction<'_>,
    account: &str,
    old: Option<&Value>,
    new: Option<&Value>,
) -> Result<(), ApiError> {
    let (workspace, ops) = (transaction.target.name, &mut transaction.txn.ops);
    let Some(new) = new else {
        // `Key::Denial` is kept, so that deleting and recreating the Workspace does not lift a suspension.
        ops.extend(
            [Key::Account { account }, Key::LastDenied { account }, Key::SignedOutUntil { account }].map(Key::delete),
        );
        return Ok(());
    };
    let record = Account {
        annotations: account_annotations(new).map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
        denied: denial(new).is_some(),
        terminating: meta::is_deleting(new),
    };
    ops.push(Key::Account { account }.put(&record)?);
    if old.and_then(denial) == Some(Denial::User) && denial(new) != Some(Denial::User) {
        ops.push(Key::SignedOutUntil { account }.put(&meta::now())?);
    }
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

pub(super) fn denial(workspace: &Value) -> Option<Denial> {
    Denial::parse(meta::string_field(&workspace["metadata"]["annotations"], DENIED_ANNOTATION))
}

fn account_annotations(workspace: &Value) -> impl Iterator<Item = (&str, &str)> {
    let annotations = workspace["metadata"]["annotations"].as_object().into_iter().flatten();
    annotations
        .filter(|(key, _)| key.starts_with(api::GROUP))
        .filter_map(|(key, value)| Some((&**key, value.as_str()?)))
}
