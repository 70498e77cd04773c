//! A state directory, a backup and an export that release 0.1.1 wrote open whole.
//! `fixtures/state-d549371/README.md` describes their contents.

use super::has_recorded_fields;
use crate::confinement::is_root;
use anyhow::{Context, Result, ensure};
use e2e::gateway::string;
use e2e::{Artifacts, Cli, Kubectl, TestEnv, WAIT_TIMEOUT, until};
use os_linux::namespace::{Namespace, within_new};
use serde::Deserialize;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::process::Command;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/fixtures/state-d549371");
const CLUSTERS: &str = "apis/socialweb.computer/v1alpha1/clusters";
const BIDDERS: [&str; 2] = ["bidder1.test", "bidder2.test"];

/// A line of `objects.jsonl`.
#[derive(Deserialize)]
struct Recorded {
    /// A workspace's path, a cluster's name or a bidder's handle.
    cluster: String,
    path: String,
    object: Value,
}

/// Returns the recorded objects of the clusters that `is_selected` accepts.
fn recorded(is_selected: impl Fn(&str) -> bool) -> Result<Vec<Recorded>> {
    let lines = fs::read_to_string(format!("{FIXTURES}/objects.jsonl"))?;
    let mut objects = lines.lines().map(serde_json::from_str).collect::<Result<Vec<Recorded>, _>>()?;
    objects.retain(|recorded| is_selected(&recorded.cluster));
    ensure!(!objects.is_empty(), "no such objects are recorded");
    Ok(objects)
}

/// Returns the operator's kubectl for paths that start with `/clusters/`.
fn operator(env: &TestEnv) -> Result<Kubectl> {
    let (root, file) = (env.root_kubectl(), env.directory().join("operator.kubeconfig"));
    fs::write(&file, fs::read_to_string(root.kubeconfig())?.replace("/clusters/root", ""))?;
    Ok(root.with_kubeconfig(file))
}

fn get(kubectl: &Kubectl, path: &str) -> Result<Value> {
    Ok(serde_json::from_str(&kubectl.output(&["get", "--raw", path])?)?)
}

fn post(kubectl: &Kubectl, path: &str, body: &Value) -> Result<Value> {
    Ok(serde_json::from_str(&kubectl.run_with(&["create", "--raw", path, "-f", "-"], body.to_string())?.ok()?)?)
}

fn expect_recorded(actual: &Value, mut recorded: Value) -> Result<()> {
    // Controllers may update any object. These kinds' statuses describe VMs that are gone, or the server's address.
    recorded["metadata"]["resourceVersion"] = actual["metadata"]["resourceVersion"].clone();
    match string(&recorded["kind"])?.as_str() {
        "Deployment" | "ReplicaSet" => recorded["status"] = json!({}),
        "Cluster" => recorded["status"] = json!({"logicalCluster": recorded["status"]["logicalCluster"]}),
        "Workspace" => recorded["spec"]["URL"] = actual["spec"]["URL"].clone(),
        _ => {}
    }
    ensure!(has_recorded_fields(actual, &recorded), "recorded: {recorded}\nactual:   {actual}");
    Ok(())
}

/// Unpacks the state directory into `directory`, which must not exist.
fn unpack_state(directory: &Path) -> Result<()> {
    fs::create_dir_all(directory)?;
    let mut tar = Command::new("tar");
    let status = tar.args(["-xof", &format!("{FIXTURES}/state.tar.xz"), "-C"]).arg(directory).status()?;
    ensure!(status.success(), "cannot unpack the fixture");
    Ok(())
}

/// Returns an environment whose server has not started. It picks a free port, because the fixture's may be in use.
fn env_without_nodes() -> Result<TestEnv> {
    TestEnv::without_server(Artifacts::from_environment()?, &["--listen=127.0.0.1:0", "--max-local-nodes=0"])
}

/// The content of the file `numbers` in the volume.
fn numbers() -> String {
    (1..=2000).map(|number| format!("{number}\n")).collect()
}

/// Checks the objects, the vault and the volume of the cluster `shop`, whose Cluster object is at `cluster_path`.
fn check_shop(env: &TestEnv, shop: &Kubectl, cluster_path: &str) -> Result<()> {
    for Recorded { path, object, .. } in recorded(|cluster| cluster == "shop")? {
        expect_recorded(&get(shop, &path)?, object)?;
    }
    shop.run(&["patch", "pool/pool-1", "--type=merge", "-p", r#"{"spec":{"size":0}}"#])?
        .expect_error("must be positive")?;

    let get_secret = format!("{cluster_path}/vault?method=getSecret");
    for (version, password) in [(1, "first"), (2, "second")] {
        let secret = post(&operator(env)?, &get_secret, &json!({"path": "apps/db", "version": version}))?;
        assert_eq!(secret["data"], json!({"password": password}));
    }

    let logical_cluster = string(&get(&operator(env)?, cluster_path)?["status"]["logicalCluster"])?;
    let volume = string(&shop.get("pvc/data")?["spec"]["volumeName"])?;
    let image = env.directory().join(format!("state/clusters/{logical_cluster}/volumes/{volume}.img"));
    let debugfs = os_linux::ext4::mke2fs()?.with_file_name("debugfs");
    let output = Command::new(debugfs).args(["-R", "cat data/numbers"]).arg(image).output()?;
    ensure!(output.stdout == numbers().as_bytes(), "the volume has other data: {output:?}");
    Ok(())
}

/// Checks everything that the server had. Returns the owner's kubectl for `shop`, and the path of its Cluster object.
fn check_server(env: &TestEnv) -> Result<(Kubectl, String)> {
    let root = operator(env)?;
    let mut home = String::new();
    for Recorded { cluster, path, object } in recorded(|cluster| cluster.starts_with("root"))? {
        expect_recorded(&get(&root, &format!("/clusters/{cluster}{path}"))?, object)?;
        if path.ends_with("/clusters/shop") {
            home = cluster;
        }
    }
    let account =
        |handle| anyhow::Ok(serde_json::from_str::<Value>(&env.run(&["admin", "account", "get", handle, "-o=json"])?)?);
    let (first, second) = (account("first.test")?, account("second.test")?);
    assert_eq!((&first["limits"]["nodes"], &first["usage"]["volumeBytes"]), (&json!(7), &json!(16 << 20)), "{first}");
    assert_eq!(second["state"], "Suspended", "{second}");

    let issued = post(&root, &format!("/clusters/{home}:team/{CLUSTERS}/inner/kubeconfig"), &json!({}))?;
    let inner = root.with_kubeconfig(env.directory().join("inner.kubeconfig"));
    fs::write(inner.kubeconfig(), string(&issued["status"]["kubeconfig"])?)?;
    for Recorded { path, object, .. } in recorded(|cluster| cluster == "inner")? {
        expect_recorded(&get(&inner, &path)?, object)?;
    }

    // The owner's kubeconfig does not expire, and works once it has the server's new address.
    let shop = root.with_kubeconfig(env.directory().join("owner.kubeconfig"));
    let address = fs::read_to_string(env.directory().join("state/address"))?;
    let kubeconfig = fs::read_to_string(format!("{FIXTURES}/owner-kubeconfig.yaml"))?;
    let kubeconfig = regex::Regex::new(r"https://127\.0\.0\.1:\d+")?.replace(&kubeconfig, address.trim());
    fs::write(shop.kubeconfig(), &*kubeconfig)?;
    let cluster_path = format!("/clusters/{home}/{CLUSTERS}/shop");
    check_shop(env, &shop, &cluster_path)?;
    Ok((shop, cluster_path))
}

#[test]
fn the_export_imports_whole() -> Result<()> {
    let env = env_without_nodes()?;
    env.start()?;
    env.run(&["cluster", "import", &format!("{FIXTURES}/shop.cluster"), "copy"])?;
    check_shop(&env, &env.kubectl("copy")?, &format!("/clusters/root/{CLUSTERS}/copy"))?;
    env.teardown()
}

#[test]
fn the_gateway_and_the_bidder_resume_their_contract() -> Result<()> {
    // The market's records name the ports that its servers had, which are free only in a new network namespace.
    if !is_root() {
        test_support::skip!("needs root, because it creates a network namespace");
    }
    within_new(Namespace::Network, || Ok(resume_contract()))?
}

/// Both parties can end the recorded contract, whose VM is gone, only if they have loaded their state of it.
fn resume_contract() -> Result<()> {
    ensure!(Command::new("ip").args(["link", "set", "lo", "up"]).status()?.success(), "cannot enable loopback");
    let artifacts = Artifacts::from_environment()?;
    let cli = Cli::new(artifacts.clone())?;
    let state = cli.state().join("dev");
    unpack_state(&state)?;
    cli.output("dev up -- --no-prepare --max-local-nodes=0")?;
    for Recorded { cluster, path, object } in recorded(|cluster| cluster == "root" || BIDDERS.contains(&cluster))? {
        let directory = if cluster == "root" { state.clone() } else { state.join(&cluster) };
        let kubectl = Kubectl::new(&artifacts.kubectl, cli.home(), directory.join("admin.kubeconfig"));
        match string(&object["kind"])?.as_str() {
            "MarketIdentity" => assert_eq!(get(&kubectl, &path)?["metadata"]["uid"], object["metadata"]["uid"]),
            // The losing bid has no part in the contract.
            "Bid" if object["status"]["phase"] == "Open" => {}
            "ComputeContract" | "Bid" | "ComputeVM" => until(&format!("the end of {path}"), WAIT_TIMEOUT, || {
                let list = get(&kubectl, path.rsplit_once('/').context("the path has no name")?.0)?;
                let items = list["items"].as_array().context("the list has no items")?;
                let actual = items.iter().find(|item| item["metadata"]["uid"] == object["metadata"]["uid"]);
                Ok(actual.is_none_or(|actual| actual["status"] != object["status"]))
            })?,
            _ => {}
        }
    }
    cli.teardown()
}

mod long {
    use super::*;

    #[test]
    fn the_state_directory_opens_whole() -> Result<()> {
        let mut env = env_without_nodes()?;
        unpack_state(&env.directory().join("state"))?;
        env.start()?;
        let (shop, cluster_path) = check_server(&env)?;

        // With nodes, the Deployment runs with its volume and its Secret. The server keeps its new port.
        env.crash();
        env.set_flags(&[]);
        env.start()?;
        let mut files = String::new();
        until("the Deployment's Pod", WAIT_TIMEOUT, || {
            let result = shop.run(&["exec", "deploy/web", "--", "cat", "/data/numbers", "/password/value"])?;
            files = result.output;
            Ok(result.status.success())
        })?;
        ensure!(files == numbers() + "fixture-only", "the Pod sees other data: {files}");
        operator(&env)?.run_ok(&["delete", "--raw", &cluster_path])?;
        env.wait_for_no_machines()?;
        env.teardown()
    }

    #[test]
    fn the_backup_restores_whole() -> Result<()> {
        let env = env_without_nodes()?;
        let (original, state) = (env.directory().join("original"), env.directory().join("state"));
        unpack_state(&original)?;
        let key_flag = format!("--encryption-key-file={}", original.join("encryption.key").display());
        env.run(&["admin", "restore", "--replace", &format!("{FIXTURES}/server.backup"), &key_flag])?;
        fs::copy(original.join("encryption.key"), state.join("encryption.key"))?;
        env.start()?;
        check_server(&env)?;
        env.teardown()
    }

    #[test]
    fn volumes_that_are_absent_at_the_upgrade_are_missing_until_they_return() -> Result<()> {
        let env = env_without_nodes()?;
        let state = env.directory().join("state");
        unpack_state(&state)?;
        fs::rename(state.join("clusters"), state.join("disk"))?;
        env.start()?;
        let error = env.run(&["admin", "missing-files"]).err().context("no file is missing")?;
        ensure!(format!("{error:#}").contains("/volumes/pvc-"), "{error:#}");
        fs::rename(state.join("disk"), state.join("clusters"))?;
        env.run(&["admin", "missing-files"])?;
        env.wait_for_no_machines()?;
        env.teardown()
    }
}
