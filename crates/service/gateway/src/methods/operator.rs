//! The methods with which an operator manages accounts and checks the server.
//!
//! Their routes have `Access::Operator`, so only the accounts in `Options::operators` reach these handlers. They act on
//! the Workspace objects in the root workspace, as the `admin account` commands do.

use super::account::amounts;
use super::{Call, datetime, omit_nulls};
use crate::cluster::name_of;
use crate::service::Gateway;
use crate::{Account, CliHint as _, Error, ErrorKind, Result};
use api::account::{
    self, AccountUsage, DENIED_ANNOTATION, Denial, MemoryUsage, SUSPENDED_AT_ANNOTATION, SUSPENSION_REASON_ANNOTATION,
    workspace_name, workspace_path,
};
use api::site::Address;
use api::{Cluster, Workspace};
use atproto::{AtIdentifier, Did};
use controller_runtime::{ApiKind, Client, ListOptions, Patch};
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

const DEFAULT_PAGE_SIZE: usize = 50;
const MAX_PAGE_SIZE: usize = 200;
/// The largest integer that JSON clients represent exactly.
const MAX_LIMIT: u64 = (1 << 53) - 1;
/// The names of an account's limits, and the annotations that override them.
const LIMITS: [(&str, &str); 5] = [
    ("clusters", account::MAX_CLUSTERS_ANNOTATION),
    ("nodes", account::MAX_NODES_ANNOTATION),
    ("volumeBytes", account::MAX_VOLUME_BYTES_ANNOTATION),
    ("apiBytes", account::MAX_STORED_BYTES_ANNOTATION),
    ("memoryBytes", account::MAX_MEMORY_BYTES_ANNOTATION),
];

/// Returns the state of an account as operators see it: `Active`, `Suspended`, `Revoked`, `Tombstoned` or `Deleting`.
pub fn account_state(workspace: &Workspace) -> &'static str {
    match workspace.denial() {
        _ if workspace.metadata.deletion_timestamp.is_some() => "Deleting",
        None => "Active",
        Some(Denial::User) => "Revoked",
        Some(Denial::Operator) => "Suspended",
        Some(Denial::Tombstone) => "Tombstoned",
    }
}

/// Returns an account's handle, and its name at its issuer. It has at most one of them, in the same annotation.
pub fn account_names(workspace: &Workspace) -> (Option<&str>, Option<&str>) {
    let did: Option<Did> = workspace.did().and_then(|did| did.parse().ok());
    if did.is_some_and(|did| did.is_from_issuer()) { (None, workspace.handle()) } else { (workspace.handle(), None) }
}

/// `listAccounts`.
pub(crate) async fn list_accounts(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Query {
        #[serde(default)]
        search: String,
        #[serde(default)]
        cursor: String,
        limit: Option<usize>,
    }
    let Query { search, cursor, limit } = input.parse()?;
    let limit = limit.unwrap_or(DEFAULT_PAGE_SIZE);
    if !(1..=MAX_PAGE_SIZE).contains(&limit) {
        return Err(Error::invalid(format!("limit must be from 1 to {MAX_PAGE_SIZE}")));
    }
    let (root, search) = (root_client(&caller.gateway), search.trim().trim_start_matches('@').to_lowercase());
    let workspaces = list_workspaces(&caller.gateway).await?;
    // The key orders the accounts by handle, and serves as the cursor. A mount is not an account.
    let with_key = |workspace: Workspace| {
        workspace.spec.cluster.as_ref()?;
        Some((format!("{} {}", workspace.handle().unwrap_or_default(), workspace.did()?), workspace))
    };
    let site_owners = site_owners(&root, &search).await?;
    let is_match = |(key, workspace): &(String, Workspace)| {
        key.to_lowercase().contains(&search)
            || workspace.spec.cluster.as_ref().is_some_and(|id| site_owners.contains(id))
    };
    let matching: BTreeMap<String, Workspace> = workspaces.into_iter().filter_map(with_key).filter(is_match).collect();
    let mut remaining = matching.range(cursor..);
    let mut accounts = Vec::new();
    for (_, workspace) in remaining.by_ref().take(limit) {
        match describe(&root, workspace).await {
            // The account was deleted after it was listed.
            Err(error) if error.kind == ErrorKind::NotFound => {}
            account => accounts.push(account?),
        }
    }
    let cursor = remaining.next().map(|(key, _)| key);
    Ok(omit_nulls(json!({"accounts": accounts, "total": matching.len(), "cursor": cursor})))
}

/// Returns the IDs of the accounts whose clusters serve `search`, if that is a URL, a host name or a port.
async fn site_owners(root: &Client, search: &str) -> Result<Vec<String>> {
    let Ok(address) = search.parse::<Address>() else { return Ok(Vec::new()) };
    // A single word is the start of a handle, for which the clusters need not be listed.
    if address.host() == Some(search) && !search.contains('.') {
        return Ok(Vec::new());
    }
    let clusters: Vec<Cluster> = root.cluster("*").list("", &ListOptions::default()).await?;
    let names = address.owners(&clusters).into_iter().filter_map(|cluster| cluster.status.logical_cluster.as_deref());
    Ok(names.filter_map(account::account_of).map(str::to_owned).collect())
}

/// `getAccount`.
pub(crate) async fn get_account(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Query {
        subject: Did,
    }
    let (Query { subject }, root) = (input.parse()?, root_client(&caller.gateway));
    let mut account = describe_with_clusters(&root, &find_workspace(&root, &subject).await?).await?;
    if let Some(person) = caller.gateway.policy.people.get(&subject).await? {
        let level = caller.gateway.options.issuers.access_level(&person, Timestamp::now());
        account["signIn"] = json!({"time": datetime(person.signed_in_at), "access": level});
    }
    Ok(account)
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Update {
    subject: Did,
    suspended: Option<bool>,
    reason: Option<String>,
    #[serde(default)]
    limits: BTreeMap<String, Value>,
    #[serde(default)]
    reset_limits: Vec<String>,
}

/// `updateAccount`.
pub(crate) async fn update_account(Call { caller, input }: Call) -> Result<Value> {
    let (update, root): (Update, _) = (input.parse()?, root_client(&caller.gateway));
    let workspace = find_workspace(&root, &update.subject).await?;
    let handle = workspace.handle().and_then(|handle| handle.parse().ok());
    if update.suspended == Some(true) && caller.gateway.is_operator(&update.subject, handle.as_ref()).await {
        return Err(Error::invalid("an operator cannot be suspended here")
            .with_cli_hint("; use `admin account suspend` on the server"));
    }
    let annotations = annotation_patch(&update, workspace.denial(), Timestamp::now())?;
    let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
    let workspace = root.patch("", &workspace_name(update.subject.as_str()), &patch).await?;
    tracing::info!(operator = %caller.account.did, did = %update.subject, ?annotations, "updated an account");
    describe_with_clusters(&root, &workspace).await
}

/// `getDoctorReport`.
pub(crate) async fn doctor_report(Call { caller, .. }: Call) -> Result<Value> {
    Ok(root_client(&caller.gateway).get_json("/doctor").await?)
}

fn annotation_patch(update: &Update, denial: Option<Denial>, now: Timestamp) -> Result<Map<String, Value>> {
    let annotation_of = |limit: &str| {
        let found = LIMITS.iter().find(|(name, _)| *name == limit).map(|(_, annotation)| (*annotation).to_owned());
        found.ok_or_else(|| Error::invalid(format!("the limits are {}", LIMITS.map(|(name, _)| name).join(", "))))
    };
    let mut annotations = Map::new();
    for (limit, value) in &update.limits {
        let annotation = annotation_of(limit)?;
        let value = value.as_u64().filter(|value| *value <= MAX_LIMIT);
        let value = value
            .ok_or_else(|| Error::invalid(format!("limits.{limit} must be a whole number from 0 to {MAX_LIMIT}")))?;
        annotations.insert(annotation, value.to_string().into());
    }
    for limit in &update.reset_limits {
        if update.limits.contains_key(limit) {
            return Err(Error::invalid(format!("cannot both set and reset the limit {limit}")));
        }
        annotations.insert(annotation_of(limit)?, Value::Null);
    }
    if let Some(reason) = &update.reason {
        if update.suspended != Some(true) {
            return Err(Error::invalid("reason applies only if suspended is true"));
        }
        api::takedown::check_reason(reason).map_err(|detail| Error::invalid(format!("reason {detail}")))?;
    }
    match (update.suspended, denial) {
        (Some(true), None | Some(Denial::User)) => {
            annotations.insert(DENIED_ANNOTATION.to_owned(), Denial::Operator.as_str().into());
            annotations.insert(SUSPENDED_AT_ANNOTATION.to_owned(), now.to_string().into());
            annotations.insert(SUSPENSION_REASON_ANNOTATION.to_owned(), json!(update.reason));
        }
        (Some(true), Some(Denial::Operator)) if update.reason.is_some() => {
            annotations.insert(SUSPENSION_REASON_ANNOTATION.to_owned(), json!(update.reason));
        }
        // A denial for another reason is not a suspension, and stays.
        (Some(false), Some(Denial::Operator)) => {
            annotations.insert(DENIED_ANNOTATION.to_owned(), Value::Null);
            annotations.insert(SUSPENSION_REASON_ANNOTATION.to_owned(), Value::Null);
        }
        _ => {}
    }
    Ok(annotations)
}

#[expect(clippy::disallowed_methods, reason = "the operator has no budget")]
pub(super) fn root_client(gateway: &Gateway) -> Client {
    gateway.control_plane.root_client()
}

/// Returns the account that `subject` names. A handle is the one from the account's last sign-in.
pub(crate) async fn find_subject(gateway: &Gateway, subject: &AtIdentifier) -> Result<Account> {
    let missing = || ErrorKind::NotFound.with(format!("{subject} has no account on this gateway"));
    let did = match subject {
        AtIdentifier::Did(did) => did.clone(),
        AtIdentifier::Handle(handle) => {
            let mut workspaces = list_workspaces(gateway).await?;
            workspaces.retain(|workspace| workspace.handle() == Some(handle.as_str()));
            if workspaces.len() > 1 {
                return Err(Error::invalid(format!(
                    "several accounts have signed in as {handle}; name one by its DID"
                )));
            }
            workspaces.first().and_then(|workspace| workspace.did()?.parse().ok()).ok_or_else(missing)?
        }
    };
    gateway.control_plane.account(&did).await?.ok_or_else(missing)
}

pub(crate) async fn list_workspaces(gateway: &Gateway) -> Result<Vec<Workspace>> {
    Ok(root_client(gateway).list("", &ListOptions::default()).await?)
}

pub(super) async fn find_workspace(root: &Client, did: &Did) -> Result<Workspace> {
    if did.is_operator() {
        return Err(Error::invalid("the operator account has no limits and cannot be suspended; name another account"));
    }
    let workspace = root.get("", &workspace_name(did.as_str())).await?;
    workspace.ok_or_else(|| ErrorKind::NotFound.with(format!("{did} has no account on this gateway")))
}

async fn describe(root: &Client, workspace: &Workspace) -> Result<Value> {
    #[derive(Deserialize)]
    struct Report {
        #[serde(flatten)]
        quota: AccountUsage,
        memory: Option<MemoryUsage>,
    }
    let metadata = &workspace.metadata;
    let name = metadata.name.as_deref().unwrap_or_default();
    let report: Report =
        root.get_json(&format!("{}/{name}/{}", ApiKind::of::<Workspace>().path(""), api::USAGE)).await?;
    let (limits, usage) = amounts(report.quota, report.memory);
    let is_set = |annotation: &str| metadata.annotations.as_ref().is_some_and(|all| all.contains_key(annotation));
    let overridden: Vec<_> = LIMITS.iter().filter(|(_, annotation)| is_set(annotation)).map(|(name, _)| name).collect();
    let (handle, issuer_name) = account_names(workspace);
    Ok(omit_nulls(json!({
        "did": workspace.did(),
        "handle": handle,
        "name": issuer_name,
        "state": account_state(workspace),
        "suspensionReason": workspace.suspension_reason(),
        "createdAt": metadata.creation_timestamp.as_ref().map(|time| datetime(time.0)),
        "limits": limits,
        "usage": usage,
        "overridden": overridden,
    })))
}

async fn describe_with_clusters(root: &Client, workspace: &Workspace) -> Result<Value> {
    let mut account = describe(root, workspace).await?;
    let path = workspace_path(workspace.metadata.name.as_deref().unwrap_or_default());
    let clusters: Vec<Cluster> = root.cluster(path).list("", &ListOptions::default()).await?;
    let summarize = |cluster: &Cluster| {
        let hosts = cluster.subdomain().into_iter().chain(cluster.own_hosts());
        json!({
            "name": name_of(cluster),
            "phase": cluster.display_phase(),
            "nodes": cluster.status.nodes.unwrap_or(0),
            "hosts": hosts.collect::<Vec<_>>(),
        })
    };
    account["clusters"] = clusters.iter().map(summarize).collect();
    Ok(account)
}
