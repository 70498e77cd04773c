//! The simulated node itself: a Pod's port and its volume, on a local node and on a rented one, and suspension.

use crate::volumes::{claim, pod, shell, start};
use anyhow::{Context, Result, ensure};
use e2e::market::Market;
use e2e::{Kubectl, Mode, PortForward, TestEnv, WAIT_TIMEOUT, until};
use serde_json::json;
use simulated_node::Simulator;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

/// Starts a Pod that stores values on `claim`, and connects to it.
fn start_store(kubectl: &Kubectl, name: &str, claim: &str) -> Result<PortForward> {
    let mut pod = pod(name, claim);
    pod["spec"]["containers"][0]["command"] = json!(["simulated-kv", "80", "/data"]);
    start(kubectl, &pod)?;
    kubectl.port_forward(&format!("pod/{name}"), 80)
}

fn request(store: &PortForward, method: &str, body: &str) -> Result<String> {
    let request = format!("{method} /key HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let response = String::from_utf8(store.exchange(request.as_bytes())?)?;
    let (head, body) = response.split_once("\r\n\r\n").context("the response is incomplete")?;
    ensure!(head.starts_with("HTTP/1.0 200"), "{response}");
    Ok(body.to_owned())
}

fn read_number(store: &PortForward) -> Result<u64> {
    Ok(request(store, "GET", "")?.parse()?)
}

/// Stores increasing numbers during `operation`. Returns the last one that was acknowledged before it.
fn write_during(store: &PortForward, operation: impl FnOnce() -> Result<()> + Send) -> Result<u64> {
    let acknowledged = AtomicU64::new(0);
    let is_finished = AtomicBool::new(false);
    thread::scope(|scope| {
        let operating = scope.spawn(|| {
            let started = until("a write", WAIT_TIMEOUT, || Ok(acknowledged.load(Ordering::Relaxed) > 0));
            let before = acknowledged.load(Ordering::Relaxed);
            let result = started.and_then(|()| operation());
            is_finished.store(true, Ordering::Relaxed);
            result.map(|()| before)
        });
        while !is_finished.load(Ordering::Relaxed) {
            request(store, "PUT", &(acknowledged.load(Ordering::Relaxed) + 1).to_string())?;
            acknowledged.fetch_add(1, Ordering::Relaxed);
        }
        operating.join().unwrap()
    })
}

/// Checks a snapshot of a volume that is being written, and the volume after a power failure of its node.
fn check_snapshot_and_power_failure(kubectl: &Kubectl, simulator: &Simulator) -> Result<u64> {
    kubectl.apply(&claim("data", "16Mi").to_string())?;
    let store = start_store(kubectl, "store", "data")?;
    ensure!(read_number(&store).unwrap_err().to_string().contains("404"), "a new volume has a value");
    let proxied = kubectl.output(&["get", "--raw", "/api/v1/namespaces/default/pods/store:80/proxy/"])?;
    assert_eq!(proxied, "");

    let before =
        write_during(&store, || crate::snapshots::take(kubectl, &crate::snapshots::snapshot("first", "data")))?;
    let last = read_number(&store)?;
    let machine = simulator.machines().pop().context("no machine")?;
    assert_eq!(machine.volumes.iter().map(|volume| &*volume.claim).collect::<Vec<_>>(), ["data"]);
    assert_eq!(machine.cluster, Some(kubectl.logical_cluster()?));

    simulator.destroy(&machine.id)?;
    ensure!(simulator.machines().iter().all(|machine| machine.volumes.is_empty()), "a dead machine has a volume");
    kubectl.wait(&["pod/store"], "--for=delete")?;
    assert_eq!(read_number(&start_store(kubectl, "replacement", "data")?)?, last);

    kubectl.apply(&crate::snapshots::with_source(claim("copy", "32Mi"), "VolumeSnapshot", "first").to_string())?;
    let copied = read_number(&start_store(kubectl, "reader", "copy")?)?;
    ensure!((before..=last).contains(&copied), "the snapshot has {copied}, not a value from {before} to {last}");
    kubectl.run_ok(&["delete", "pods", "--all"])?;
    Ok(last)
}

#[test]
fn a_rented_volume_survives_a_snapshot_and_a_power_failure() -> Result<()> {
    let market = Market::simulated(1, &[])?;
    let kubectl = market.cluster("rented", &[])?;
    check_snapshot_and_power_failure(&kubectl, market.bidders[0].simulator()?)?;
    market.cli.output("cluster delete rented")?;
    market.teardown()
}

#[test]
fn a_suspended_node_keeps_its_pods_and_unlocks_its_volume() -> Result<()> {
    let env = TestEnv::simulated(&[])?;
    let kubectl = env.cluster("app", &["--sleep-mode=suspend"])?;
    kubectl.apply(include_str!("manifests/counter.yaml"))?;
    kubectl.wait(&["pod/counter"], "--for=condition=Ready")?;
    shell(&kubectl, "counter", "echo in memory >/tmp/file; echo before >/data/file")?;
    let volumes = env.directory().join("state/clusters").join(kubectl.logical_cluster()?).join("volumes");
    let volume = std::fs::read_dir(volumes)?.next().context("no volume")??.path();
    let is_locked = || anyhow::Ok(std::fs::File::open(&volume)?.try_lock_shared().is_err());
    ensure!(is_locked()?, "the attached volume is not locked");

    // The server may not have noticed yet that the last stream has ended.
    until("the suspension", WAIT_TIMEOUT, || Ok(env.run(&["cluster", "sleep", "app"]).is_ok()))?;
    ensure!(env.simulator()?.machines()[0].is_suspended && !is_locked()?);
    env.stop()?;
    env.start()?;

    let script = "echo after >>/data/file; cat /tmp/file /data/file";
    assert_eq!(shell(&kubectl, "counter", script)?, "in memory\nbefore\nafter");
    ensure!(is_locked()?, "the resumed node has not locked its volume");
    env.run(&["cluster", "delete", "app"])?;
    env.teardown()
}

#[test]
fn an_unknown_command_fails_its_pod_and_the_test() -> Result<()> {
    let env = TestEnv::simulated(&[])?;
    let kubectl = env.cluster("unknown", &[])?;
    kubectl.run_ok(&["run", "pod", "--image", e2e::IMAGE, "--restart=Never", "--", "nslookup", "web"])?;
    kubectl.until("pod/pod", |pod| pod["status"]["phase"] == "Failed")?;
    ensure!(kubectl.output(&["logs", "pod"])?.contains("does not support the command"));
    env.run(&["cluster", "delete", "unknown"])?;
    ensure!(env.teardown().unwrap_err().to_string().contains("nslookup"));
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn a_local_volume_survives_a_snapshot_a_power_failure_a_fork_and_a_restore() -> Result<()> {
        let env = TestEnv::simulated(&[])?;
        let kubectl = env.cluster("source", &[])?;
        let last = check_snapshot_and_power_failure(&kubectl, env.simulator()?)?;

        let store = start_store(&kubectl, "store", "data")?;
        let backup = env.directory().join("server.backup").display().to_string();
        env.run(&["cluster", "fork", "source", "fork"])?;
        env.run(&["admin", "backup", &backup])?;
        request(&store, "PUT", "0")?;
        assert_eq!(read_number(&start_store(&env.kubectl("fork")?, "in-fork", "data")?)?, last);

        let mut restored = TestEnv::without_server(e2e::Artifacts::from_environment()?, &["--max-local-nodes=4"])?;
        restored.set_mode(Mode::InProcess)?;
        let key = env.directory().join("state/encryption.key");
        restored.run(&["admin", "restore", &backup, &format!("--encryption-key-file={}", key.display()), "--drill"])?;
        std::fs::copy(key, restored.directory().join("state/encryption.key"))?;
        restored.start()?;
        restored.run(&["cluster", "start", "source"])?;
        assert_eq!(read_number(&start_store(&restored.kubectl("source")?, "restored", "data")?)?, last);

        for env in [env, restored] {
            env.root_kubectl().run_ok(&["delete", "clusters", "--all"])?;
            env.teardown()?;
        }
        Ok(())
    }
}

#[test]
fn a_pod_starts_after_a_service_and_shares_its_claim() -> Result<()> {
    let env = TestEnv::simulated(&[])?;
    let kubectl = env.cluster("project", &[])?;
    kubectl.apply(&claim("data", "16Mi").to_string())?;
    kubectl.run_ok(&["create", "service", "clusterip", "db", "--tcp=80"])?;
    let mut web = pod("web", "data");
    web["metadata"]["annotations"] = json!({"socialweb.computer/start-after": "absent,db"});
    web["spec"]["hostname"] = "front".into();
    web["spec"]["containers"][0]["volumeMounts"][0]["subPath"] = "inner".into();
    kubectl.apply(&web.to_string())?;
    until("an Event", WAIT_TIMEOUT, || Ok(kubectl.output(&["events"])?.contains("endpoint of the Service db")))?;

    let mut db = pod("db", "data");
    db["metadata"]["labels"] = json!({"app": "db"});
    let check = ["/bin/sh", "-c", "test -e /data/inner/row"];
    db["spec"]["containers"][0]["readinessProbe"] = json!({"exec": {"command": check}});
    kubectl.apply(&db.to_string())?;
    kubectl.until("pod/db", |pod| pod["status"]["phase"] == "Running")?;
    assert_eq!(kubectl.get("pod/web")?["status"]["phase"], "Pending");
    shell(&kubectl, "db", "touch /data/inner/row")?;
    kubectl.wait(&["pod/web"], "--for=condition=Ready")?;
    assert_eq!(shell(&kubectl, "web", "hostname; ls /data")?, "front\nrow");
    env.run(&["cluster", "delete", "project"])?;
    env.teardown()
}
