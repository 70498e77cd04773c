//! PostgreSQL on a local and on a rented VM loses only its last seconds with the host.

mod cost;
mod pgbench;

use super::{borrowed, restore_server, s3_flags, volume_path, wait_for_backup};
use crate::accounts::connect;
use crate::renting::volumes::extended::{Acknowledged, MANIFEST};
use anyhow::{Context, Result, ensure};
use e2e::market::{Launch, Market, MarketOptions};
use e2e::{DebianImage, Kubectl, Registry, S3Server, TestEnv, WAIT_TIMEOUT, until};
use serde_json::json;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// Every write that was acknowledged this long before the loss of the host must survive it.
const MAX_LOSS: Duration = Duration::from_secs(15);
const CLUSTERS: [&str; 2] = ["local", "rented"];

fn query(kubectl: &Kubectl, sql: &str) -> Result<String> {
    until("PostgreSQL", 3 * WAIT_TIMEOUT, || {
        Ok(kubectl.run(&["exec", "db-0", "--", "psql", "-c", ""])?.status.success())
    })?;
    kubectl.output(&["exec", "db-0", "--", "psql", "-v", "ON_ERROR_STOP=1", "-qAtc", sql])
}

/// Replays the journal in a copy of the image, and then checks the whole file system.
fn check_file_system(image: &Path) -> Result<()> {
    let copy = tempfile::NamedTempFile::new()?;
    ensure!(Command::new("cp").arg("--sparse=always").arg(image).arg(copy.path()).status()?.success());
    for flags in [&["-p", "-E", "journal_only"][..], &["-f", "-n"]] {
        let e2fsck = os_linux::ext4::mke2fs()?.with_file_name("e2fsck");
        let output = Command::new(e2fsck).args(flags).arg(copy.path()).output()?;
        ensure!(output.status.success(), "{} is damaged: {output:?}", image.display());
    }
    Ok(())
}

/// Returns the operator's kubectl for a workspace.
fn operator_in(env: &TestEnv, workspace: &str) -> Result<Kubectl> {
    let root = env.root_kubectl();
    let file = env.directory().join(format!("{workspace}.kubeconfig"));
    fs::write(
        &file,
        fs::read_to_string(root.kubeconfig())?.replace("/clusters/root", &format!("/clusters/{workspace}")),
    )?;
    Ok(root.with_kubeconfig(file))
}

#[test]
fn postgresql_loses_at_most_its_last_seconds_with_the_host_and_gets_a_dropped_table_back() -> Result<()> {
    let registry = Registry::start()?;
    let image = DebianImage::POSTGRES.push(&registry, &DebianImage::cache_dir()?)?;
    let s3 = S3Server::start()?;
    let directory = tempfile::tempdir()?;
    let clients = [Acknowledged::listen()?, Acknowledged::listen()?];
    let port_flags = clients.each_ref().map(|client| format!("--node-allow-host-port={}", client.port));
    let mut flags = s3_flags(&s3, directory.path(), "--backup-to")?;
    flags.extend([registry.serve_flag(), port_flags[0].clone(), "--backup-continuous".to_owned()]);
    let market = Market::with_options(MarketOptions {
        gateway: Launch::with_flags(&borrowed(&flags)),
        bidders: vec![Launch::with_flags(&[&port_flags[1]])],
        ..MarketOptions::new(1)
    })?;
    let env = &market.gateway.env;
    let clusters = [market.cluster(CLUSTERS[0], &["--node-provider local"])?, market.cluster(CLUSTERS[1], &[])?];
    for (kubectl, client) in clusters.iter().zip(&clients) {
        registry.create_secret(kubectl, "registry")?;
        let manifest = MANIFEST.replace("IMAGE", &image).replace("PORT", &client.port.to_string());
        // The restored database keeps running although its client cannot connect.
        kubectl.apply(&format!("{} || sleep infinity", manifest.replace("[nobarrier]", "[]").trim_end()))?;
    }
    clients.iter().try_for_each(|client| client.wait_for_more("the first commits"))?;
    let paths = clusters.iter().map(volume_path).collect::<Result<Vec<_>>>()?;
    let logical_cluster = clusters[0].logical_cluster()?;

    query(&clusters[0], "create table orders as select generate_series(1, 1000) id")?;
    let before_drop = wait_for_backup(env)?;
    query(&clusters[0], "drop table orders")?;

    // This does not ask the server how far its backup is.
    let marker = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "last"}});
    clusters.iter().try_for_each(|kubectl| kubectl.apply(&marker.to_string()))?;
    let required = clients.each_ref().map(|client| client.ids.lock().clone());
    let required_at = Instant::now();
    let machines = [env.machines()?, market.machines()?].concat();
    ensure!(machines.len() == 2, "expected a local and a rented VM");
    std::thread::sleep(MAX_LOSS.saturating_sub(required_at.elapsed()));
    env.crash();
    machines.iter().try_for_each(|machine| machine.kill())?;
    let state = env.directory().join("state");
    let key = directory.path().join("key");
    fs::copy(state.join("encryption.key"), &key)?;
    fs::remove_dir_all(&state)?;
    fs::create_dir(&state)?;
    fs::copy(key, state.join("encryption.key"))?;

    let (mut restored, report) = restore_server(env, &borrowed(&s3_flags(&s3, directory.path(), "--from")?))?;
    eprintln!("restored {report}");
    paths.iter().try_for_each(|path| check_file_system(&restored.directory().join("state").join(path)))?;
    flags.retain(|flag| *flag != port_flags[0]);
    restored.set_flags(&borrowed(&flags));
    restored.start()?;
    let account = api::account::workspace_of(&logical_cluster);
    let patch = json!({"spec": {"nodes": {"provider": "local"}}}).to_string();
    let workspace = operator_in(&restored, account)?;
    workspace.run_ok(&["patch", "cluster", CLUSTERS[1], "--type=merge", "-p", &patch])?;
    for ((cluster, required), client) in CLUSTERS.into_iter().zip(required).zip(&clients) {
        let kubectl = connect(&workspace, cluster)?;
        kubectl.get("configmap/last")?;
        let stored: BTreeSet<String> = query(&kubectl, "select id from commits")?.lines().map(str::to_owned).collect();
        let lost = required.difference(&stored).count();
        ensure!(lost == 0, "{cluster} has lost {lost} of {} rows", required.len());
        let acknowledged = client.ids.lock().len();
        eprintln!(
            "{cluster}: {} rows were required, {} restored, {acknowledged} acknowledged",
            required.len(),
            stored.len()
        );
        query(&kubectl, "create extension amcheck; select bt_index_parent_check('commits_pkey', true)")?;
        let damage = query(&kubectl, "select count(*) from verify_heapam('commits')")?;
        ensure!(damage.trim() == "0", "the table of {cluster} is damaged");
    }

    let kubectl = connect(&workspace, CLUSTERS[0])?;
    query(&kubectl, "select count(*) from orders").err().context("the table was not dropped")?;
    let did = market.tenant.did.to_string();
    restored.run(&[
        "cluster",
        "restore",
        CLUSTERS[0],
        "--account",
        &did,
        "--in-place",
        &format!("--at={before_drop}"),
    ])?;
    assert_eq!(query(&kubectl, "select count(*) from orders")?.trim(), "1000");
    restored.discard()
}
