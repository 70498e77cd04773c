//! `admin account list | get | set-limits | suspend | resume | delete`: the operator's view of the gateway's accounts.
//!
//! Each user who signs in to the gateway (the public API) has a Workspace object, which these commands read and
//! annotate. A user is named by their permanent AT Protocol ID (DID) or their user name (handle). A `Denial` annotation
//! blocks the account, because the operator suspended it, the user revoked their own access, or the DID was deleted
//! (tombstoned).

use crate::arguments::account::{AccountCommand, Limit, LimitOverrides};
use crate::output::{Format, Progress, table};
use crate::paths::Paths;
use anyhow::{Context, Result, ensure};
use api::account::{
    self, AccountUsage, DENIED_ANNOTATION, Denial, LimitStatus, MemoryUsage, MonthlyResource, SUSPENDED_AT_ANNOTATION,
    SUSPENSION_REASON_ANNOTATION, workspace_name, workspace_path,
};
use api::{Cluster, Workspace};
use atproto::AtIdentifier;
use controller_runtime::{ApiKind, Client, DeleteOptions, ListOptions, Patch};
use gateway::{account_names, account_state};
use serde_json::{Map, Value, json};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// How long to wait for a deletion, which includes releasing the account's VMs.
const DELETE_TIMEOUT: Duration = Duration::from_secs(120);
const PLC_IDENTIFIER_LEN: usize = 24;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs one of the commands.
pub(crate) async fn run(paths: &Paths, output: Format, command: AccountCommand) -> Result<ExitCode> {
    let client = super::root::connect(paths).await?;
    match command {
        AccountCommand::List => print_accounts(&client, output).await?,
        AccountCommand::Get(target) => {
            print_account(&client, output, &find_workspace(&client, &target.account).await?).await?
        }
        AccountCommand::SetLimits { target, limits } => {
            annotate(&client, output, &target.account, limit_annotations(&limits)?).await?;
        }
        AccountCommand::Suspend { target, reason } => {
            let annotations = json!({
                DENIED_ANNOTATION: Denial::Operator.as_str(),
                SUSPENDED_AT_ANNOTATION: jiff::Timestamp::now(),
                SUSPENSION_REASON_ANNOTATION: reason,
            });
            annotate(&client, output, &target.account, annotations).await?;
        }
        AccountCommand::Resume(target) => {
            let annotations = json!({DENIED_ANNOTATION: null, SUSPENSION_REASON_ANNOTATION: null});
            annotate(&client, output, &target.account, annotations).await?;
        }
        AccountCommand::Delete { target, yes, no_wait } => {
            let workspace = find_workspace(&client, &target.account).await?;
            if !yes {
                ensure_no_clusters(&client, &workspace).await?;
            }
            client.delete::<Workspace>("", name_of(&workspace), &DeleteOptions::default()).await?;
            let did = workspace.did().unwrap_or_default();
            if no_wait {
                output.print(&json!({"deleting": did}), || format!("account {did} is being deleted"))?;
            } else {
                wait_for_deletion(&client, &workspace).await?;
                output.print(&json!({"deleted": did}), || format!("account {did} is deleted"))?;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Patches the annotations and prints the account. A missing account is created if it is named by its DID.
async fn annotate(client: &Client, output: Format, account: &AtIdentifier, annotations: Value) -> Result<()> {
    if let AtIdentifier::Did(did) = account {
        ensure!(
            did.as_str().strip_prefix("did:plc:").is_none_or(|identifier| identifier.len() == PLC_IDENTIFIER_LEN),
            "{did} must have {PLC_IDENTIFIER_LEN} characters after did:plc:; copy it from `admin account list`"
        );
        match client.create(&Workspace::for_account(did.as_str())).await {
            Ok(_) => eprintln!("warning: {did} had no account, so one was created"),
            Err(error) if error.is_already_exists() => {}
            Err(error) => return Err(error.into()),
        }
    }
    let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
    let workspace = client.patch("", name_of(&find_workspace(client, account).await?), &patch).await?;
    print_account(client, output, &workspace).await
}

fn limit_annotations(flags: &LimitOverrides) -> Result<Value> {
    let mut annotations = Map::new();
    let count = |value: Option<u32>| value.map(|count| count.to_string());
    let size = |value: Option<u32>| value.map(|mib| format!("{mib}Mi"));
    for (limit, annotation, value) in [
        (Limit::Clusters, account::MAX_CLUSTERS_ANNOTATION, count(flags.clusters)),
        (Limit::Nodes, account::MAX_NODES_ANNOTATION, count(flags.nodes)),
        (Limit::VolumeSize, account::MAX_VOLUME_BYTES_ANNOTATION, size(flags.volume_size)),
        (Limit::StoredSize, account::MAX_STORED_BYTES_ANNOTATION, size(flags.stored_size)),
        (Limit::Memory, account::MAX_MEMORY_BYTES_ANNOTATION, size(flags.memory)),
        (Limit::NodeHours, account::MAX_NODE_HOURS_ANNOTATION, flags.node_hours.clone()),
        (Limit::Traffic, account::MAX_TRAFFIC_BYTES_ANNOTATION, size(flags.traffic)),
        (Limit::Certificates, account::MAX_CERTIFICATES_ANNOTATION, count(flags.certificates)),
    ] {
        let is_reset = flags.reset.contains(&limit);
        ensure!(!is_reset || value.is_none(), "cannot both set and reset the same limit");
        if is_reset || value.is_some() {
            annotations.insert(annotation.to_owned(), value.into());
        }
    }
    ensure!(!annotations.is_empty(), "nothing to update; give a limit such as `--nodes 20`, or `--reset nodes`");
    Ok(annotations.into())
}

async fn ensure_no_clusters(client: &Client, workspace: &Workspace) -> Result<()> {
    let clusters: Vec<Cluster> =
        client.cluster(workspace_path(name_of(workspace))).list("", &ListOptions::default()).await?;
    let names: Vec<_> = clusters.into_iter().filter_map(|cluster| cluster.metadata.name).collect();
    ensure!(
        names.is_empty(),
        "the account has clusters ({}); pass --yes to delete them and their volumes",
        names.join(", ")
    );
    Ok(())
}

async fn wait_for_deletion(client: &Client, workspace: &Workspace) -> Result<()> {
    let (started, mut progress) = (Instant::now(), Progress::new());
    let has_same_uid = |current: Workspace| current.metadata.uid == workspace.metadata.uid;
    while client.get("", name_of(workspace)).await?.is_some_and(has_same_uid) {
        ensure!(
            started.elapsed() < DELETE_TIMEOUT,
            "the account still exists after {DELETE_TIMEOUT:?}; see the server's log"
        );
        progress.update("deleting the account's clusters");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn name_of(workspace: &Workspace) -> &str {
    workspace.metadata.name.as_deref().unwrap_or_default()
}

fn summary_json(workspace: &Workspace) -> Value {
    let (handle, name) = account_names(workspace);
    let mut summary = json!({
        "did": workspace.did(),
        "handle": handle,
        "state": account_state(workspace),
        "workspace": workspace_path(name_of(workspace)),
        "createdAt": workspace.metadata.creation_timestamp,
    });
    if let Some(name) = name {
        summary["name"] = name.into();
    }
    summary
}

async fn print_accounts(client: &Client, output: Format) -> Result<()> {
    let mut workspaces: Vec<Workspace> = client.list("", &ListOptions::default()).await?;
    // A mount is not an account.
    workspaces.retain(|workspace| workspace.spec.cluster.is_some());
    workspaces.sort_by(|a, b| a.handle().cmp(&b.handle()));
    let accounts: Vec<Value> = workspaces.iter().map(summary_json).collect();
    let to_row = |account: &Value| {
        let label = if account["name"].is_string() { "name" } else { "handle" };
        [label, "did", "state", "createdAt"].map(|field| account[field].as_str().unwrap_or("-").to_owned()).to_vec()
    };
    output.print(&accounts, || match accounts.as_slice() {
        [] => "no accounts".to_owned(),
        accounts => table(&["HANDLE", "DID", "STATE", "CREATED"], &accounts.iter().map(to_row).collect::<Vec<_>>()),
    })
}

async fn print_account(client: &Client, output: Format, workspace: &Workspace) -> Result<()> {
    let name = name_of(workspace);
    let report: Value = client.get_json(&format!("{}/{name}/usage", ApiKind::of::<Workspace>().path(""))).await?;
    let too_old = "the running server is too old; upgrade it";
    let memory: MemoryUsage = serde_json::from_value(report["memory"].clone()).context(too_old)?;
    let monthly_limits: Vec<LimitStatus> = serde_json::from_value(report["monthlyLimits"].clone()).context(too_old)?;
    let AccountUsage { limits, usage } = serde_json::from_value(report)?;
    let clusters: Vec<Cluster> = client.cluster(workspace_path(name)).list("", &ListOptions::default()).await?;
    let phases =
        clusters.iter().map(|cluster| (cluster.metadata.name.as_deref().unwrap_or_default(), cluster.display_phase()));
    let mut details = summary_json(workspace);
    details["suspensionReason"] = json!(workspace.suspension_reason());
    details["limits"] = json!(limits);
    details["usage"] = json!(usage);
    details["memory"] = json!(memory);
    details["monthlyLimits"] = json!(monthly_limits);
    let max_certificates = workspace.metadata.annotations.as_ref().and_then(account::max_certificates);
    details["maxCertificates"] = json!(max_certificates);
    details["clusters"] = phases.clone().map(|(name, phase)| json!({"name": name, "phase": phase})).collect();
    output.print(&details, || {
        let format_size = |bytes: u64| match bytes.div_ceil(1 << 20) {
            mib if mib > 0 && mib % 1024 == 0 => format!("{}Gi", mib / 1024),
            mib => format!("{mib}Mi"),
        };
        let label = if details["name"].is_string() { "name:" } else { "handle:" };
        let mut lines = vec![
            format!("{label:15}{}", workspace.handle().unwrap_or("-")),
            format!("did:           {}", workspace.did().unwrap_or("-")),
            format!("state:         {}", account_state(workspace)),
            format!("workspace:     {}", workspace_path(name)),
            format!("nodes:         {} of {}", usage.nodes, limits.nodes),
            format!("volume size:   {} of {}", format_size(usage.volume_bytes), format_size(limits.volume_bytes)),
            format!("stored size:   {} of {}", format_size(usage.stored_bytes), format_size(limits.stored_bytes)),
        ];
        if let Some(reason) = workspace.suspension_reason() {
            lines.insert(3, format!("reason:        {reason}"));
        }
        lines.push(format!("memory:        {} of {}", format_size(memory.used), format_size(memory.limit)));
        let in_use = memory.shares.iter().filter(|(_, share)| share.used > 0);
        lines.extend(in_use.map(|(purpose, share)| {
            format!("  {purpose}: {} of {}", format_size(share.used), format_size(share.limit))
        }));
        for (label, resource) in
            [("node-hours:", MonthlyResource::NodeSeconds), ("traffic:", MonthlyResource::TrafficBytes)]
        {
            let message = socialweb::commands::usage::limit_message(&monthly_limits, resource);
            lines.extend(message.map(|message| format!("{label:15}{message}")));
        }
        lines.extend(max_certificates.map(|count| format!("certificates:  up to {count} new ones in 7 days")));
        lines.push(format!("clusters:      {} of {}", usage.clusters, limits.clusters));
        lines.extend(phases.map(|(name, phase)| format!("  {name} ({phase})")));
        lines.join("\n")
    })
}

/// Returns a client for each API that can hold Cluster objects: every workspace, and lastly the operator's (`root`).
pub(super) async fn workspace_clients(root: &Client) -> Result<Vec<Client>> {
    let (mut clients, mut visited) = (vec![root.clone()], 0);
    while let Some(parent) = clients.get(visited) {
        let children: Vec<Workspace> = match parent.list("", &ListOptions::default()).await {
            // A workspace can be deleted at any time.
            Err(error) if error.is_not_found() || visited > 0 && error.api().is_some_and(|error| error.code == 403) => {
                Vec::new()
            }
            children => children?,
        };
        // A mount has no logical cluster.
        let names = children.into_iter().filter_map(|child| child.spec.cluster.and(child.metadata.name));
        let paths: Vec<String> = names.map(|name| format!("{}:{name}", parent.cluster_name())).collect();
        clients.extend(paths.into_iter().map(|path| root.cluster(path)));
        visited += 1;
    }
    clients.rotate_left(1);
    Ok(clients)
}

async fn find_workspace(client: &Client, account: &AtIdentifier) -> Result<Workspace> {
    let found = match account {
        AtIdentifier::Did(did) => client.get("", &workspace_name(did.as_str())).await?,
        AtIdentifier::Handle(handle) => {
            let mut matches: Vec<Workspace> = client.list("", &ListOptions::default()).await?;
            matches.retain(|workspace| workspace.handle() == Some(handle.as_str()));
            ensure!(
                matches.len() <= 1,
                "several accounts have signed in as {handle}; use a DID from `admin account list`"
            );
            matches.pop()
        }
    };
    found.with_context(|| {
        format!("there is no account {account}; `socialweb-computer admin account list` shows all accounts")
    })
}
