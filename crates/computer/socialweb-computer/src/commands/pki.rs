//! `admin pki status | rotate | retire`: rotates the token signing key and the certificate authorities of a running
//! server.

use crate::arguments::pki::{KeyKind, KeySelection, PkiCommand};
use crate::output::{Format, table};
use crate::paths::Paths;
use anyhow::{Context, Result, bail, ensure};
use api::Cluster;
use apiserver::request::ROOT_CLUSTER;
use controller_runtime::{Client, ClientError};
use serde_json::{Value, json};
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// How long the server may take to rewrite `admin.kubeconfig`.
const KUBECONFIG_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Runs one of the commands.
pub(crate) async fn run(paths: &Paths, output: Format, command: PkiCommand) -> Result<ExitCode> {
    let (selection, action) = match &command {
        PkiCommand::Status(selection) => (selection, None),
        PkiCommand::Rotate(selection) => (selection, Some("rotate")),
        PkiCommand::Retire { selection, force: false } => (selection, Some("retire")),
        PkiCommand::Retire { selection, force: true } => (selection, Some("retire?force=true")),
    };
    let client = super::root::connect(paths).await?;
    let path = key_path(&client, selection).await?;
    let status: Value = match action {
        None => client.get_json(&path).await.map_err(server_message)?,
        Some(action) => {
            let kubeconfig = paths.admin_kubeconfig()?;
            let old_kubeconfig = std::fs::read(&kubeconfig)?;
            let status = client.post_json(&format!("{path}/{action}"), &json!({})).await.map_err(server_message)?;
            let replaces_admin_certificate =
                action == "rotate" && selection.logical_cluster.as_deref() == Some(ROOT_CLUSTER);
            if selection.key == KeyKind::ServingCa || replaces_admin_certificate {
                wait_for_change(&kubeconfig, &old_kubeconfig).await?;
            }
            status
        }
    };
    output.print(&status, || describe(selection.key, &status))?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the API path of the selected key.
async fn key_path(client: &Client, selection: &KeySelection) -> Result<String> {
    let logical_cluster = match (selection.key, &selection.cluster, &selection.logical_cluster) {
        (KeyKind::TokenKey, None, None) => return Ok("/pki/token-key".into()),
        (KeyKind::ServingCa, None, None) => return Ok("/pki/serving-ca".into()),
        (KeyKind::ClientCa, None, None) => {
            bail!("each cluster has its own client CA; pass --cluster or --logical-cluster")
        }
        (KeyKind::ClientCa, Some(name), _) => {
            let cluster: Option<Cluster> = client.get("", name).await?;
            let logical_cluster = cluster.and_then(|cluster| cluster.status.logical_cluster);
            logical_cluster.with_context(|| format!("there is no cluster {name:?}; see `cluster list`"))?
        }
        (KeyKind::ClientCa, None, Some(name)) => name.clone(),
        _ => bail!("all clusters share this key; --cluster and --logical-cluster apply only to client-ca"),
    };
    let is_valid = apimachinery::validation::dns1123_label(&logical_cluster).is_empty();
    ensure!(is_valid, "{logical_cluster:?} is not the name of a logical cluster; see `cluster get`");
    Ok(format!("/pki/client-ca/{logical_cluster}"))
}

fn server_message(error: ClientError) -> anyhow::Error {
    match error.api() {
        Some(error) => anyhow::anyhow!("{}", error.message),
        None => error.into(),
    }
}

/// Waits until the server has rewritten the kubeconfig, so that the next command uses the new keys.
async fn wait_for_change(kubeconfig: &Path, old_content: &[u8]) -> Result<()> {
    let started = Instant::now();
    while std::fs::read(kubeconfig)? == old_content {
        ensure!(
            started.elapsed() < KUBECONFIG_TIMEOUT,
            "the key has changed, but the server has not rewritten {}; check its log",
            kubeconfig.display()
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn describe(key: KeyKind, status: &Value) -> String {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let items = |field: &str| status[field].as_array().into_iter().flatten();
    let key_row = |id: &Value| vec![text(id), if *id == status["signing"] { "signing" } else { "trusted" }.to_owned()];
    let keys = table(&["ID", "STATE"], &items("trusted").map(key_row).collect::<Vec<_>>());
    let Ok(since) = text(&status["rotatingSince"]).parse::<jiff::Timestamp>() else {
        return format!("{keys}\nNo rotation is in progress.");
    };
    let advice = match key {
        KeyKind::TokenKey => "replace the tokens from `kubectl create token`, or let them expire",
        KeyKind::ServingCa => "replace all kubeconfigs that were issued before that time",
        KeyKind::ClientCa => "replace the cluster's kubeconfigs and certificates that were issued before that time",
    };
    let mut report = format!("{keys}\nA rotation began at {since:.0}. Before `admin pki retire`, {advice}.\n");
    let rows: Vec<_> = items("dependents")
        .map(|item| ["cluster", "object", "action"].map(|field| text(&item[field])).into())
        .collect();
    if !rows.is_empty() {
        let (count, rows) = (&status["dependentCount"], table(&["CLUSTER", "OBJECT", "ACTION"], &rows));
        report += &format!("\nObjects that depend on the old key: {count}\n\n{rows}");
    }
    report
}
