//! Persistent volumes and node disks.

use crate::test_env;
use anyhow::{Context, Result, ensure};
use e2e::{IMAGE, Kubectl, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant, UNIX_EPOCH};

pub(crate) fn claim(name: &str, size: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}}})
}

/// A Pod that sleeps with a claim at `/data`.
pub(crate) fn pod(name: &str, claim: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
        "terminationGracePeriodSeconds": 1, "restartPolicy": "Never",
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}],
        "containers": [{"name": "main", "image": IMAGE, "command": ["sleep", "9999"],
            "volumeMounts": [{"name": "data", "mountPath": "/data"}]}]}})
}

pub(crate) fn start(kubectl: &Kubectl, pod: &Value) -> Result<()> {
    kubectl.apply(&pod.to_string())?;
    let name = pod["metadata"]["name"].as_str().context("a Pod has a name")?;
    kubectl
        .wait(&["pod", name], "--for=condition=Ready")
        .with_context(|| kubectl.output(&["events"]).unwrap_or_default())
}

pub(crate) fn shell(kubectl: &Kubectl, pod: &str, script: &str) -> Result<String> {
    Ok(kubectl.output(&["exec", pod, "--", "sh", "-ec", script])?.trim().to_owned())
}

fn await_warning(kubectl: &Kubectl, object: &str, text: &str) -> Result<()> {
    until(text, WAIT_TIMEOUT, || Ok(kubectl.output(&["events", "--types=Warning", "--for", object])?.contains(text)))
        .with_context(|| kubectl.output(&["events"]).unwrap_or_default())
}

fn await_capacity(kubectl: &Kubectl, claim: &str, size: &str) -> Result<()> {
    kubectl
        .until(claim, |claim| claim["status"]["capacity"]["storage"] == size && claim["status"]["conditions"].is_null())
        .with_context(|| kubectl.output(&["events"]).unwrap_or_default())
}

fn image_count(env: &TestEnv) -> Result<usize> {
    let clusters = fs::read_dir(env.directory().join("state/clusters"))?.flatten();
    Ok(clusters.flat_map(|cluster| fs::read_dir(cluster.path().join("volumes"))).flatten().count())
}

#[test]
fn a_volume_outlives_nodes_grows_and_follows_its_reclaim_policy() -> Result<()> {
    let env = test_env()?;
    let kubectl = env.cluster("volumes", &["--hold=0", "--storage-limit=1Gi"])?;
    kubectl.apply(&claim("data", "64Mi").to_string())?;
    await_capacity(&kubectl, "pvc/data", "64Mi")?;
    ensure!(env.machines()?.is_empty(), "provisioning needs no node");

    // The writer does not sync, and its node is released as soon as it exits.
    let mut writer = pod("writer", "data");
    writer["spec"]["containers"][0]["command"] = json!(["sh", "-c", "umask 077; echo kept > /data/file"]);
    writer["spec"]["containers"][0]["volumeMounts"][0]["subPath"] = "inner".into();
    kubectl.apply(&writer.to_string())?;
    kubectl.until("pod/writer", |pod| pod["status"]["phase"] == "Succeeded")?;
    env.wait_for_no_machines()?;

    kubectl.apply(&claim("data", "256Mi").to_string())?;
    let mut reader = pod("reader", "data");
    reader["spec"]["securityContext"] = json!({"runAsUser": 1000, "runAsGroup": 1000, "fsGroup": 2000});
    start(&kubectl, &reader)?;
    let seen = shell(&kubectl, "reader", "ls -A /data; cat /data/inner/file; stat -c %g /data/inner/file")?;
    ensure!(seen == "inner\nkept\n2000", "{seen}");
    await_capacity(&kubectl, "pvc/data", "256Mi")?;

    kubectl.apply(&claim("data", "20Gi").to_string())?;
    await_warning(&kubectl, "pvc/data", "storage limit of 1Gi")?;
    env.run(&["cluster", "update", "volumes", "--storage-limit=20Gi"])?;
    await_capacity(&kubectl, "pvc/data", "20Gi")?;
    let blocks: u64 = shell(&kubectl, "reader", "stat -fc %b /data")?.parse()?;
    ensure!(blocks * 4096 > 19 << 30, "the mounted file system has {blocks} blocks");

    let handle = kubectl.output(&["get", "pvc/data", "-o=jsonpath={.spec.volumeName}"])?;
    kubectl.run_ok(&["patch", "pv", &handle, "-p", r#"{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}"#])?;
    kubectl.run_ok(&["delete", "pods,pvc,pv", "--all"])?;
    kubectl.apply(&claim("more", "1Gi").to_string())?;
    await_warning(&kubectl, "pvc/more", &format!("count too: {handle}"))?;

    let other = env.cluster("other", &[])?;
    let imported = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "imported"}, "spec": {
        "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "20Gi"}, "storageClassName": "standard",
        "persistentVolumeReclaimPolicy": "Delete", "claimRef": {"namespace": "default", "name": "data"},
        "csi": {"driver": "disk.socialweb.computer", "volumeHandle": handle}}});
    for cluster in [&other, &kubectl] {
        [&imported, &claim("data", "20Gi"), &reader]
            .iter()
            .try_for_each(|object| cluster.apply(&object.to_string()))?;
    }
    await_warning(&other, "pod/reader", "this cluster has no volume")?;
    env.run(&["cluster", "delete", "other"])?;
    start(&kubectl, &reader)?;
    ensure!(shell(&kubectl, "reader", "cat /data/inner/file")? == "kept");

    kubectl.run_ok(&["delete", "pod/reader", "pvc/data"])?;
    kubectl.wait(&["pv/imported"], "--for=delete")?;
    await_capacity(&kubectl, "pvc/more", "1Gi")?;
    ensure!(image_count(&env)? == 1);
    env.run(&["cluster", "delete", "volumes"])?;
    ensure!(image_count(&env)? == 0, "volumes are deleted with their cluster");
    env.teardown()
}

#[test]
fn a_volume_is_attached_to_one_node_at_a_time() -> Result<()> {
    let env = test_env()?;
    let kubectl = env.cluster("exclusive", &[])?;
    for name in ["first", "second"] {
        kubectl.apply(&claim(name, "64Mi").to_string())?;
        let mut large = pod(name, name);
        large["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "600m"}});
        start(&kubectl, &large)?;
    }
    start(&kubectl, &pod("sharer", "first"))?;
    shell(&kubectl, "sharer", "echo one > /data/file")?;
    kubectl.run_ok(&["delete", "pod/sharer"])?;

    env.crash();
    env.start()?;
    let mut elsewhere = pod("elsewhere", "first");
    elsewhere["spec"]["nodeName"] = kubectl.get("pod/second")?["spec"]["nodeName"].clone();
    kubectl.apply(&elsewhere.to_string())?;
    await_warning(&kubectl, "pod/elsewhere", "Multi-Attach error")?;
    until("the node's tunnel", WAIT_TIMEOUT, || Ok(shell(&kubectl, "first", "true").is_ok()))?;
    shell(&kubectl, "first", "echo two >> /data/file")?;
    kubectl.run_ok(&["delete", "pod/first"])?;
    start(&kubectl, &elsewhere)?;
    ensure!(shell(&kubectl, "elsewhere", "cat /data/file")? == "one\ntwo");

    let mut surge = pod("surge", "first");
    surge["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "600m"}});
    kubectl.apply(&surge.to_string())?;
    until("a suggested fix", WAIT_TIMEOUT, || {
        Ok(kubectl.output(&["events", "--for=pod/surge"])?.contains("Recreate"))
    })?;
    shell(&kubectl, "elsewhere", "echo unsynced > /data/last")?;
    kubectl.run_ok(&["delete", "node", elsewhere["spec"]["nodeName"].as_str().context("no node name")?])?;
    start(&kubectl, &surge)?;
    ensure!(shell(&kubectl, "surge", "cat /data/last")? == "unsynced", "a deleted node flushes its volumes");
    env.run(&["cluster", "delete", "exclusive"])?;
    env.teardown()
}

#[test]
fn an_empty_dir_is_on_the_node_disk_unless_it_requests_memory() -> Result<()> {
    let env = test_env()?;
    let kubectl = env.cluster("scratch", &[])?;
    let mut pod = pod("scratch", "");
    pod["spec"]["volumes"] =
        json!([{"name": "disk", "emptyDir": {}}, {"name": "memory", "emptyDir": {"medium": "Memory"}}]);
    let container = &mut pod["spec"]["containers"][0];
    container["volumeMounts"] =
        json!([{"name": "disk", "mountPath": "/disk"}, {"name": "memory", "mountPath": "/memory"}]);
    container["resources"] = json!({"limits": {"memory": "32Mi"}});
    start(&kubectl, &pod)?;
    let blocks: u64 =
        shell(&kubectl, "scratch", "dd if=/dev/zero of=/disk/f bs=1M count=80; stat -fc %b /disk")?.parse()?;
    ensure!(blocks * 4096 > 19 << 30, "the disk has {blocks} blocks");
    let types =
        shell(&kubectl, "scratch", "stat -fc %T /memory /dev/shm /var/run/secrets/kubernetes.io/serviceaccount")?;
    ensure!(types == "tmpfs\ntmpfs\ntmpfs", "{types}");
    env.run(&["cluster", "delete", "scratch"])?;
    env.teardown()
}

/// A small file system that is unmounted on drop.
struct SmallDisk(PathBuf);

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[test]
fn a_full_host_disk_pauses_writers_and_loses_nothing() -> Result<()> {
    if !crate::confinement::is_root("mounts a small file system") {
        return Ok(());
    }
    // Declared first, so that the environment stops its VMs before the disk is unmounted.
    let disk;
    let env = test_env()?;
    env.crash();
    disk = SmallDisk(env.directory().join("state"));
    ensure!(Command::new("mount").args(["-t", "tmpfs", "-o", "size=400m", "small"]).arg(&disk.0).status()?.success());
    env.start()?;
    let kubectl = env.cluster("full", &[])?;
    kubectl.apply(&claim("data", "1Gi").to_string())?;
    start(&kubectl, &pod("writer", "data"))?;
    shell(&kubectl, "writer", "echo before > /data/old; sync")?;
    until("the reserve file", WAIT_TIMEOUT, || Ok(disk.0.join("disk-reserve").exists()))?;

    let filler = disk.0.join("filler");
    let error = std::io::copy(&mut std::io::repeat(1), &mut fs::File::create(&filler)?).unwrap_err();
    ensure!(error.kind() == std::io::ErrorKind::StorageFull, "{error}");
    await_warning(&kubectl, "pod/writer", "The host's disk is full")?;
    kubectl.apply(&claim("more", "1Gi").to_string())?;
    await_warning(&kubectl, "pvc/more", "the host's disk is full")?;

    let script = "for i in $(seq 24); do cat /bin/busybox; done > /data/new; sync /data/new";
    let writer = kubectl.stream(&["exec", "writer", "--", "sh", "-ec", script])?;
    until("the writer to use up the disk", WAIT_TIMEOUT, || {
        Ok(Command::new("stat").args(["-fc", "%a"]).arg(&disk.0).output()?.stdout == b"0\n")
    })?;
    let paused = Instant::now();
    until("a noticeable pause", WAIT_TIMEOUT, || Ok(paused.elapsed() > Duration::from_secs(10)))?;
    fs::remove_file(filler)?;
    until("the guest's clock to catch up", WAIT_TIMEOUT, || {
        let host = UNIX_EPOCH.elapsed()?.as_secs();
        Ok(shell(&kubectl, "writer", "date +%s")?.parse::<u64>()? + 2 >= host)
    })?;
    let (status, output) = writer.wait(WAIT_TIMEOUT)?;
    ensure!(status.success(), "{output}");
    await_capacity(&kubectl, "pvc/more", "1Gi")?;

    kubectl.run_ok(&["delete", "pod/writer"])?;
    start(&kubectl, &pod("reader", "data"))?;
    let sums = "for i in $(seq 24); do cat /bin/busybox; done | md5sum; md5sum < /data/new; cat /data/old";
    let sums = shell(&kubectl, "reader", sums)?;
    ensure!(matches!(sums.lines().collect::<Vec<_>>()[..], [expected, found, "before"] if expected == found), "{sums}");
    env.run(&["cluster", "delete", "full"])?;
    env.crash();
    drop(disk);
    env.start()?;
    env.teardown()
}
