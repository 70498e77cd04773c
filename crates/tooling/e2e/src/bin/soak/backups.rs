//! Checks that `doctor` approves of the backups, and that a restore of the whole server then has the acknowledged objects.

use crate::application::Application;
use crate::deployment::{Deployment, Host};
use crate::journal::{Journal, Violation};
use crate::moments::wait_for_continuous_backup;
use anyhow::{Context, Result, ensure};
use e2e::Cli;
use e2e::gateway::block_on;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;
use store::{KeyRange, RangeOptions, Store as _};

const CONFIG_MAP_PREFIX: &str = "r/core/configmaps/";

/// Keeps one account from replacing the server's recovery secret while another restores with it.
static RECOVERY_SECRET: Mutex<()> = Mutex::new(());

/// A fault or a pruning can fail `doctor` or the restore, but no restore may succeed without a key of `applications`.
pub(crate) fn check_and_restore(
    deployment: &Deployment,
    journal: &Journal,
    applications: &[Application<'_>],
) -> Result<()> {
    wait_for_continuous_backup(deployment, journal)?;
    let _secret_guard = RECOVERY_SECRET.lock();
    journal.retry("see `doctor` approve of the backups, and restore the server", || {
        let leader = &deployment.replicas[deployment.leader()];
        // Only a successful backup resolves the failure of an earlier one, and none is scheduled.
        leader.back_up()?;
        let secret = if deployment.has_other_gateway { None } else { Some(replace_secret(deployment, leader)?) };
        require_healthy_backups(deployment, leader)?;
        let state_dir = tempfile::tempdir_in(&deployment.directory)?;
        let report = restore(deployment, leader, state_dir.path(), secret.as_deref())?;
        ensure!(report["omissions"] == json!([]), Violation(format!("an incomplete restore has succeeded: {report}")));
        let restored = list_config_maps(state_dir.path())?;
        for application in applications {
            for key in &application.content.keys {
                let store_key = format!("{CONFIG_MAP_PREFIX}{}/default/{key}", application.logical_cluster);
                ensure!(restored.contains(&store_key), Violation(format!("the restore lacks {store_key}: {report}")));
            }
        }
        Ok(())
    })
}

/// Creates and confirms a new recovery secret.
fn replace_secret(deployment: &Deployment, host: &Host) -> Result<String> {
    let secret = Cli::run_command(deployment.command_on(host).args(["admin", "backup", "secret", "create"]))?.ok()?;
    let mut confirm = deployment.command_on(host);
    Cli::run_command_with_input(confirm.args(["admin", "backup", "secret", "confirm"]), secret.as_bytes())?.ok()?;
    Ok(secret)
}

/// Ignores the other checks, such as those of public DNS records.
fn require_healthy_backups(deployment: &Deployment, host: &Host) -> Result<()> {
    let output = Cli::run_command(deployment.command_on(host).args(["doctor", "-o=json"]))?;
    let mut report: Value =
        serde_json::from_str(&output.output).with_context(|| format!("it has printed {output:?}"))?;
    let mut findings: Vec<Value> = serde_json::from_value(report["findings"].take())?;
    findings.retain(|finding| finding["check"] == "backups" || finding["check"] == "recovery-key");
    ensure!(!findings.is_empty(), "`doctor` has not checked the backups: {}", output.output);
    for finding in findings {
        ensure!(finding["severity"] != "error" && finding["unknown"] != true, "`doctor` reports {finding}");
    }
    Ok(())
}

/// Names no backup, so that the command also fails if the servers' restarts have left unrelated histories.
fn restore(deployment: &Deployment, host: &Host, state_dir: &Path, secret: Option<&str>) -> Result<Value> {
    let mut command = deployment.command_on(host);
    command.args(["admin", "restore", "--drill", "-o=json", "--state"]).arg(state_dir);
    command.arg("--from").arg(&deployment.repository.path);
    if secret.is_none() {
        command.arg("--encryption-key-file").arg(deployment.directory.join("key"));
    }
    let output = Cli::run_command_with_input(&mut command, secret.unwrap_or_default().as_bytes())?;
    Ok(serde_json::from_str(&output.ok()?)?)
}

fn list_config_maps(state_dir: &Path) -> Result<BTreeSet<String>> {
    let store = store::Embedded::open(server_base::stores::store_path(state_dir), store::embedded::Options::default())?;
    let range = block_on(store.range(&KeyRange::prefix(CONFIG_MAP_PREFIX), RangeOptions::default()))?;
    Ok(range.entries.iter().map(|entry| String::from_utf8_lossy(&entry.key).into_owned()).collect())
}
