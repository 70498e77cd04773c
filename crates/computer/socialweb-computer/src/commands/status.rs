//! `admin status`: reports whether the server is running, counts its clusters and VMs, and lists its replicas.

use super::state_holder::StateHolder;
use crate::kubeconfig;
use crate::output::{self, Format};
use crate::paths::Paths;
use anyhow::{Context, Result};
use api::{Cluster, NodeClaim};
use controller_runtime::ListOptions;
use host::{ServerKind, ServiceLayout};
use microvm::Acceleration;
use replicas::Shard;
use serde_json::json;
use server::ReplicaStatus;
use std::process::ExitCode;

/// Exit code for a stopped server. It matches `systemctl status`.
const EXIT_NOT_RUNNING: u8 = 3;

/// Returns an empty list for a server with the embedded store.
pub(super) fn read_replicas(paths: &Paths) -> Result<Vec<ReplicaStatus>> {
    let path = paths.replicas()?;
    match std::fs::read(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        json => serde_json::from_slice(&json?).with_context(|| format!("cannot read {}", path.display())),
    }
}

fn format_replicas(replicas: &[ReplicaStatus]) -> String {
    let row = |replica: &ReplicaStatus| {
        let roles = [(replica.leader, "leader"), (replica.local, "local")];
        let roles: Vec<_> = roles.into_iter().filter_map(|(applies, role)| applies.then_some(role)).collect();
        let counts = [replica.shards.len(), replica.clusters].map(|count| count.to_string());
        let names = [replica.name.clone(), replica.address.clone(), format!("{:?}", replica.phase)];
        names.into_iter().chain(counts).chain([roles.join(",")]).collect()
    };
    let rows: Vec<_> = replicas.iter().map(row).collect();
    let headings = ["REPLICA", "ADDRESS", "PHASE", "SHARDS", "CLUSTERS", "ROLES"];
    if rows.is_empty() { String::new() } else { format!("\n\n{}", output::table(&headings, &rows)) }
}

fn describe_list_failure(replicas: &[ReplicaStatus]) -> String {
    let others = replicas.iter().filter(|replica| !replica.local).map(|replica| replica.address.as_str());
    match others.collect::<Vec<_>>().join(", ").as_str() {
        "" => "cannot list accounts".to_owned(),
        addresses => format!("cannot list accounts (check that this host reaches the replicas at {addresses})"),
    }
}

/// Runs the command.
pub(crate) async fn run(paths: &Paths, output: Format) -> Result<ExitCode> {
    let state_dir = paths.state()?;
    kubeconfig::check_permission(&paths.address()?)?;
    kubeconfig::check_permission(&paths.admin_kubeconfig()?)?;
    let Ok(address) = std::fs::read_to_string(paths.address()?) else {
        output.print(&json!({"running": false, "state": state_dir}), || {
            format!(
                "not running: {} contains no server address. Start a server with `socialweb-computer serve`{}",
                state_dir.display(),
                state_hint(paths)
            )
        })?;
        return Ok(ExitCode::from(EXIT_NOT_RUNNING));
    };
    let address = address.trim().to_owned();
    let client = kubeconfig::client(&paths.admin_kubeconfig()?)?;
    // A drained replica fails the check `shutdown`, and is still running.
    if let Err(error) = client.get_text("/readyz?exclude=shutdown").await {
        let holder = StateHolder::find(&state_dir);
        let mut status_json = json!({"running": false, "state": state_dir, "address": address});
        if let Some(holder) = &holder {
            status_json["process"] = json!({"pid": holder.pid, "paused": holder.is_paused});
        }
        output.print(&status_json, || {
            if error.api().is_some() {
                return format!("not ready: {address} responds with an error ({error:#}). Check its log and its store");
            }
            if let Some(holder) = &holder {
                return format!("not responding at {address} ({error:#}), but {}: {}", holder.describe(), holder.fix());
            }
            format!(
                "not running: {address} is not responding ({error:#}). Check its log, or start it with \
                 `socialweb-computer serve`"
            )
        })?;
        return Ok(ExitCode::from(EXIT_NOT_RUNNING));
    }
    let mut cluster_count = 0;
    let mut machine_count = 0;
    let mut suspended_count = 0;
    let all = ListOptions::default();
    let mut cluster_shards = Vec::new();
    let replicas = read_replicas(paths)?;
    // The operator and each account have a separate API (workspace) for their Clusters.
    let workspaces = super::account::workspace_clients(&client).await;
    for workspace in workspaces.with_context(|| describe_list_failure(&replicas))? {
        let clusters = workspace.list::<Cluster>("", &all).await.context("cannot list clusters")?;
        cluster_count += clusters.len();
        let names = clusters.iter().filter_map(|cluster| cluster.status.logical_cluster.as_deref());
        cluster_shards.extend(names.map(Shard::of));
        // Each NodeClaim represents one VM. A suspended one does not run.
        let claims = workspace.list::<NodeClaim>("", &all).await.context("cannot list NodeClaims")?;
        machine_count += claims.iter().filter(|claim| !claim.is_suspended()).count();
        suspended_count += claims.iter().filter(|claim| claim.is_suspended()).count();
    }
    // The lists may have waited for a failover.
    let mut replicas = read_replicas(paths)?;
    for replica in &mut replicas {
        replica.clusters = cluster_shards.iter().filter(|shard| replica.shards.contains(**shard)).count();
    }
    let acceleration = microvm::selected_acceleration(&state_dir).map(|acceleration| match acceleration {
        Acceleration::Kvm => "kvm",
        Acceleration::Tcg => "emulation",
    });
    let mut status_json = json!({
        "running": true, "state": state_dir, "address": address,
        "clusters": cluster_count, "machines": machine_count, "suspendedMachines": suspended_count,
        "acceleration": acceleration,
    });
    if !replicas.is_empty() {
        status_json["replicas"] = json!(replicas);
    }
    let suspended = if suspended_count == 0 { String::new() } else { format!("\nsuspended: {suspended_count}") };
    output.print(&status_json, || {
        format!(
            "running at {address}\nstate:     {}\nclusters:  {}\nmachines:  {}{suspended}{}{}",
            state_dir.display(),
            cluster_count,
            machine_count,
            acceleration.map(|name| format!("\nVMs use:   {name}")).unwrap_or_default(),
            format_replicas(&replicas)
        )
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the lines to append to an error about a missing server, which name the other servers of this host.
pub(crate) fn state_hint(paths: &Paths) -> String {
    let development = super::dev::existing_state_dir(paths)
        .map(|state_dir| format!("\nFor the server of `dev up`, pass --state {}", state_dir.display()));
    let service = ServiceLayout::new("/", ServerKind::Gateway).open().ok().flatten();
    let installed = service.filter(|service| paths.explicit_state() != Some(service.state_dir())).map(|service| {
        let (user, state_dir) = (service.user(), service.state_dir().display());
        format!("\nFor the installed gateway, run `sudo -u {user} socialweb-computer --state {state_dir} COMMAND`")
    });
    development.into_iter().chain(installed).collect()
}
