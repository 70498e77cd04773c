//! `admin backup usage`: the space that each account takes in the backup repository.

use super::repository::{call, mebibytes, take_timelines, warn_of_unreadable};
use crate::output::{Format, table};
use crate::paths::Paths;
use crate::remote::printable;
use anyhow::Result;
use api::Workspace;
use api::account::{ROOT, owning_account};
use backup::repository::{BackupInfo, Listing, server_of};
use controller_runtime::ListOptions;
use http::Method;
use serde::Serialize;
use serde_json::{from_value, json};
use std::collections::BTreeMap;
use std::process::ExitCode;

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct AccountSpace {
    /// The account's ID, or `root` for the operator's clusters.
    account: String,
    did: Option<String>,
    handle: Option<String>,
    /// The size of its files in the newest backup.
    file_bytes: u64,
    /// The new data that all listed backups and timelines have stored for it.
    added_bytes: u64,
}

pub(super) async fn run(paths: &Paths, output: Format) -> Result<ExitCode> {
    let mut response = call(paths, "listing the backups", Method::GET, "backups", &[]).await?;
    let Listing { mut backups, unreadable, .. } = from_value(response["listing"].take())?;
    backups.retain(|info| response["server"] == server_of(&info.id));
    let client = crate::commands::root::connect(paths).await?;
    let workspaces: Vec<Workspace> = client.list("", &ListOptions::default()).await?;

    let mut timelines = take_timelines(&mut response)?;
    timelines.retain(|timeline| response["server"] == timeline.server);
    let mut accounts = sum_by_account(&backups);
    for (directory, added_bytes) in timelines.iter().flat_map(|timeline| &timeline.added_bytes) {
        space_of(&mut accounts, directory).added_bytes += added_bytes;
    }
    for workspace in &workspaces {
        if let Some(space) = workspace.spec.cluster.as_deref().and_then(|account| accounts.get_mut(account)) {
            space.did = workspace.did().map(str::to_owned);
            space.handle = workspace.handle().map(str::to_owned);
        }
    }
    let mut accounts: Vec<AccountSpace> = accounts.into_values().collect();
    accounts.sort_by_key(|space| std::cmp::Reverse(space.added_bytes));
    output.print(&json!({"accounts": accounts}), || {
        if accounts.is_empty() {
            return "no backup of this server records the files of a cluster or an account".to_owned();
        }
        table(&["ACCOUNT", "FILES", "ADDED"], &accounts.iter().map(row).collect::<Vec<_>>())
    })?;
    let unrecorded = backups.iter().filter(|info| info.space.is_none()).count();
    if unrecorded > 0 {
        eprintln!("warning: {unrecorded} backup(s) of an earlier release are not counted");
    }
    warn_of_unreadable(&unreadable);
    Ok(ExitCode::SUCCESS)
}

/// `backups` has the oldest first.
fn sum_by_account(backups: &[BackupInfo]) -> BTreeMap<&str, AccountSpace> {
    let mut accounts = BTreeMap::new();
    for (age, info) in backups.iter().rev().enumerate() {
        for (directory, space) in info.space.iter().flatten() {
            let total = space_of(&mut accounts, directory);
            total.added_bytes += space.added_bytes;
            if age == 0 {
                total.file_bytes += space.file_bytes;
            }
        }
    }
    accounts
}

/// Returns the entry of the account that owns a directory in `clusters`.
fn space_of<'a, 'b>(accounts: &'b mut BTreeMap<&'a str, AccountSpace>, directory: &'a str) -> &'b mut AccountSpace {
    let account = owning_account(directory).unwrap_or(ROOT);
    accounts.entry(account).or_insert_with(|| AccountSpace { account: account.to_owned(), ..AccountSpace::default() })
}

fn row(space: &AccountSpace) -> Vec<String> {
    let name = space.handle.as_ref().or(space.did.as_ref()).unwrap_or(&space.account);
    vec![printable(name), mebibytes(space.file_bytes), mebibytes(space.added_bytes)]
}
