//! Persistent volumes and node disks.

use crate::test_env;
use anyhow::{Context, Result, ensure};
use e2e::{IMAGE, Kubectl, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant, UNIX_EPOCH};

/// Returns the manifest of a PersistentVolumeClaim.
pub(crate) fn claim(name: &str, size: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}}})
}

/// Returns the manifest of a Pod that sleeps, with a PersistentVolumeClaim mounted at `/data`.
pub(crate) fn pod(name: &str, claim: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
        "terminationGracePeriodSeconds": 1, "restartPolicy": "Never",
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}],
        "containers": [{"name": "main", "image": IMAGE, "command": ["sleep", "9999"],
            "volumeMounts": [{"name": "data", "mountPath": "/data"}]}]}})
}

/// Applies a Pod and waits until it is Ready.
pub(crate) fn start(kubectl: &Kubectl, pod: &Value) -> Result<()> {
    kubectl.apply(&pod.to_string())?;
    let name = pod["metadata"]["name"].as_str().context("the Pod has no name")?;
    kubectl
        .wait(&["pod", name], "--for=condition=Ready")
        .with_context(|| kubectl.output(&["events"]).unwrap_or_default())
}

/// Runs a shell script in a Pod and returns its trimmed stdout.
pub(crate) fn shell(kubectl: &Kubectl, pod: &str, script: &str) -> Result<String> {
    Ok(kubectl.output(&["exec", pod, "--", "sh", "-ec", script])?.trim().to_owned())
}

pub(crate) fn wait_for_warning(kubectl: &Kubectl, object: &str, text: &str) -> Result<()> {
    until(text, WAIT_TIMEOUT, || Ok(kubectl.output(&["events", "--types=Warning", "--for", object])?.contains(text)))
        .with_context(|| kubectl.output(&["events"]).unwrap_or_default())
}

pub(crate) fn wait_for_capacity(kubectl: &Kubectl, claim: &str, size: &str) -> Result<()> {
    kubectl
        .until(claim, |claim| claim["status"]["capacity"]["storage"] == size && claim["status"]["conditions"].is_null())
        .with_context(|| kubectl.output(&["events"]).unwrap_or_default())
}

/// Counts the clusters and accounts that have files on the host.
pub(crate) fn count_cluster_directories(env: &TestEnv) -> usize {
    let entries = fs::read_dir(env.directory().join("state/clusters")).into_iter().flatten().flatten();
    entries.filter(|entry| entry.path().is_dir() && entry.file_name() != ".deleted").count()
}

/// Counts the volumes' disk image files on the host, across all clusters.
fn count_volume_files(env: &TestEnv) -> Result<usize> {
    let clusters = fs::read_dir(env.directory().join("state/clusters"))?.flatten();
    Ok(clusters.flat_map(|cluster| fs::read_dir(cluster.path().join("volumes"))).flatten().count())
}

#[test]
fn a_volume_outlives_nodes_grows_and_follows_its_reclaim_policy() -> Result<()> {
    let env = test_env()?;
    // `--hold=0` releases a node as soon as it is idle. The storage limit blocks the expansion to 20Gi below.
    let kubectl = env.cluster("volumes", &["--hold=0", "--storage-limit=1Gi"])?;
    kubectl.apply(&claim("data", "64Mi").to_string())?;
    wait_for_capacity(&kubectl, "pvc/data", "64Mi")?;
    ensure!(env.machines()?.is_empty(), "provisioning started a VM");

    // The writer does not sync, and its node is released as soon as it exits.
    let mut writer = pod("writer", "data");
    writer["spec"]["containers"][0]["command"] = json!(["sh", "-c", "umask 077; echo kept > /data/file"]);
    writer["spec"]["containers"][0]["volumeMounts"][0]["subPath"] = "inner".into();
    kubectl.apply(&writer.to_string())?;
    kubectl.until("pod/writer", |pod| pod["status"]["phase"] == "Succeeded")?;
    env.wait_for_no_machines()?;

    // Expand the volume while it is detached, then read it as another user through `fsGroup`.
    kubectl.apply(&claim("data", "256Mi").to_string())?;
    let mut reader = pod("reader", "data");
    reader["spec"]["securityContext"] = json!({"runAsUser": 1000, "runAsGroup": 1000, "fsGroup": 2000});
    start(&kubectl, &reader)?;
    let output = shell(&kubectl, "reader", "ls -A /data; cat /data/inner/file; stat -c %g /data/inner/file")?;
    ensure!(output == "inner\nkept\n2000", "wrong files, content or group: {output}");
    wait_for_capacity(&kubectl, "pvc/data", "256Mi")?;

    // Expand the volume while it is mounted.
    kubectl.apply(&claim("data", "20Gi").to_string())?;
    wait_for_warning(&kubectl, "pvc/data", "storage limit of 1Gi")?;
    env.run(&["cluster", "update", "volumes", "--storage-limit=20Gi"])?;
    wait_for_capacity(&kubectl, "pvc/data", "20Gi")?;
    let blocks: u64 = shell(&kubectl, "reader", "stat -fc %b /data")?.parse()?;
    ensure!(blocks * 4096 > 19 << 30, "the file system did not grow to 20Gi: {blocks} blocks of 4 KiB");

    // A retained volume still counts toward the storage limit.
    let volume_handle = kubectl.output(&["get", "pvc/data", "-o=jsonpath={.spec.volumeName}"])?;
    kubectl.run_ok(&["patch", "pv", &volume_handle, "-p", r#"{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}"#])?;
    kubectl.run_ok(&["delete", "pods,pvc,pv", "--all"])?;
    kubectl.apply(&claim("more", "1Gi").to_string())?;
    wait_for_warning(&kubectl, "pvc/more", &format!("count too: {volume_handle}"))?;

    // A new PersistentVolume can import the retained volume, but only in the cluster that owns it.
    let other_cluster = env.cluster("other", &[])?;
    let imported_pv = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "imported"}, "spec": {
        "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "20Gi"}, "storageClassName": "standard",
        "persistentVolumeReclaimPolicy": "Delete", "claimRef": {"namespace": "default", "name": "data"},
        "csi": {"driver": "disk.socialweb.computer", "volumeHandle": volume_handle}}});
    for cluster in [&other_cluster, &kubectl] {
        [&imported_pv, &claim("data", "20Gi"), &reader]
            .iter()
            .try_for_each(|object| cluster.apply(&object.to_string()))?;
    }
    wait_for_warning(&other_cluster, "pod/reader", "this cluster has no volume")?;
    env.run(&["cluster", "delete", "other"])?;
    start(&kubectl, &reader)?;
    ensure!(shell(&kubectl, "reader", "cat /data/inner/file")? == "kept", "the imported volume lost its data");

    // Deleting the volume frees capacity for the pending claim.
    kubectl.run_ok(&["delete", "pod/reader", "pvc/data"])?;
    kubectl.wait(&["pv/imported"], "--for=delete")?;
    wait_for_capacity(&kubectl, "pvc/more", "1Gi")?;
    ensure!(count_volume_files(&env)? == 1, "the deleted volume's file remains");
    env.run(&["cluster", "delete", "volumes"])?;
    ensure!(count_volume_files(&env)? == 0, "the deleted cluster left volume files");
    env.teardown()
}

/// A small file system that is unmounted on drop.
pub(crate) struct SmallDisk(pub(crate) PathBuf);

impl SmallDisk {
    /// Replaces the state directory of a stopped server.
    pub(crate) fn mount(env: &TestEnv, size_mib: u32) -> Result<Self> {
        Self::mount_at(env.directory().join("state"), size_mib)
    }

    pub(crate) fn mount_at(directory: PathBuf, size_mib: u32) -> Result<Self> {
        let disk = Self(directory);
        let size = format!("size={size_mib}m");
        let status = Command::new("mount").args(["-t", "tmpfs", "-o", &size, "small"]).arg(&disk.0).status()?;
        ensure!(status.success(), "cannot mount the tmpfs");
        Ok(disk)
    }

    /// Waits until the server has created or deleted its reserve file, which it keeps while it has nodes.
    pub(crate) fn wait_for_reserve(&self, is_expected: bool) -> Result<()> {
        const RESERVE_BYTES: u64 = 32 << 20;
        let expected_bytes = is_expected.then_some(RESERVE_BYTES);
        until("the server to update its disk reserve", WAIT_TIMEOUT, || {
            let bytes = fs::metadata(self.0.join("disk-reserve")).ok().map(|file| file.len());
            Ok(bytes == expected_bytes)
        })
    }

    /// Writes the file `filler`, so that `free_mib` remain. The reserve file changes the free space, so call
    /// [`Self::wait_for_reserve`] first.
    pub(crate) fn fill(&self, free_mib: u64) -> Result<()> {
        let filler = fs::File::create(self.0.join("filler"))?;
        let space = rustix::fs::statvfs(&self.0)?;
        let bytes = space.f_bavail * space.f_frsize - (free_mib << 20);
        Ok(rustix::fs::fallocate(filler, rustix::fs::FallocateFlags::empty(), 0, bytes)?)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

mod long {
    use super::*;

    #[test]
    fn a_nearly_full_disk_takes_no_new_cluster_or_object() -> Result<()> {
        if !crate::confinement::is_root() {
            test_support::skip!("needs root, because it mounts a small file system");
        }
        // Declared first, so that the server stops before the disk is unmounted.
        let disk;
        let env = TestEnv::simulated(&[])?;
        env.stop()?;
        disk = SmallDisk::mount(&env, 200)?;
        env.start()?;
        let kubectl = env.cluster("shop", &[])?;

        disk.fill(48)?;
        kubectl.run(&["create", "configmap", "new"])?.expect_error("disk is nearly full")?;
        for line in [&["cluster", "create", "new"][..], &["cluster", "fork", "shop", "copy"]] {
            crate::copies::expect_error(env.run(line), "disk is nearly full")?;
        }
        env.run(&["cluster", "stop", "shop"])?;
        env.run(&["cluster", "delete", "shop"])?;

        fs::remove_file(disk.0.join("filler"))?;
        env.run(&["cluster", "create", "new"])?;
        env.teardown()
    }

    #[test]
    fn a_node_that_fills_the_host_disk_is_paused_while_space_is_left() -> Result<()> {
        if !crate::confinement::is_root() {
            test_support::skip!("needs root, because it mounts a small file system");
        }
        // Declared first, so that the environment stops its VMs before the disk is unmounted.
        let disk;
        let env = test_env()?;
        env.crash();
        disk = SmallDisk::mount(&env, 1024)?;
        env.start()?;
        let kubectl = env.cluster("filling", &[])?;
        kubectl.apply(&claim("data", "1Gi").to_string())?;
        start(&kubectl, &pod("writer", "data"))?;
        disk.wait_for_reserve(true)?;
        disk.fill(180)?;

        let script = "for i in $(seq 120); do dd if=/dev/zero of=/data/$i bs=1M count=2 2>/dev/null; sync; done";
        let writer = kubectl.stream(&["exec", "writer", "--", "sh", "-ec", script])?;
        wait_for_warning(&kubectl, "pod/writer", "The host's disk is full")?;
        let warned_at = Instant::now();
        until("ten seconds to pass", WAIT_TIMEOUT, || Ok(warned_at.elapsed() > Duration::from_secs(10)))?;
        let space = rustix::fs::statvfs(&disk.0)?;
        let free_mib = (space.f_bavail * space.f_frsize) >> 20;
        ensure!(free_mib >= 48, "the writer has left only {free_mib} MiB");

        fs::remove_file(disk.0.join("filler"))?;
        let (status, output) = writer.wait(WAIT_TIMEOUT)?;
        ensure!(status.success(), "the writer failed: {output}");
        env.run(&["cluster", "delete", "filling", "--purge"])?;
        env.crash();
        drop(disk);
        env.start()?;
        env.teardown()
    }

    #[test]
    fn a_full_host_disk_pauses_writers_and_loses_nothing() -> Result<()> {
        if !crate::confinement::is_root() {
            test_support::skip!("needs root, because it mounts a small file system");
        }
        // Declared first, so that the environment stops its VMs before the disk is unmounted.
        let disk;
        let env = test_env()?;
        env.crash();
        disk = SmallDisk::mount(&env, 400)?;
        env.start()?;
        let kubectl = env.cluster("full", &[])?;
        kubectl.apply(&claim("data", "1Gi").to_string())?;
        start(&kubectl, &pod("writer", "data"))?;
        shell(&kubectl, "writer", "echo before > /data/old; sync")?;
        disk.wait_for_reserve(true)?;

        disk.fill(120)?;
        kubectl.apply(&claim("more", "1Gi").to_string())?;
        wait_for_warning(&kubectl, "pvc/more", "the host's disk is full")?;

        let filler = disk.0.join("filler");
        let mut appended = fs::File::options().append(true).open(&filler)?;
        let error = std::io::copy(&mut std::io::repeat(1), &mut appended).unwrap_err();
        drop(appended);
        ensure!(error.kind() == std::io::ErrorKind::StorageFull, "cannot fill the disk: {error}");
        wait_for_warning(&kubectl, "pod/writer", "The host's disk is full")?;

        let script = "for i in $(seq 24); do cat /bin/busybox; done > /data/new; sync /data/new";
        let writer = kubectl.stream(&["exec", "writer", "--", "sh", "-ec", script])?;
        until("the writer to use up the disk", WAIT_TIMEOUT, || {
            Ok(Command::new("stat").args(["-fc", "%a"]).arg(&disk.0).output()?.stdout == b"0\n")
        })?;
        // The VM is now paused. Keep it paused long enough for its clock to fall behind.
        let paused_at = Instant::now();
        until("ten seconds to pass", WAIT_TIMEOUT, || Ok(paused_at.elapsed() > Duration::from_secs(10)))?;
        fs::remove_file(filler)?;
        until("the guest's clock to catch up", WAIT_TIMEOUT, || {
            let host_time = UNIX_EPOCH.elapsed()?.as_secs();
            Ok(shell(&kubectl, "writer", "date +%s")?.parse::<u64>()? + 2 >= host_time)
        })?;
        let (status, output) = writer.wait(WAIT_TIMEOUT)?;
        ensure!(status.success(), "the writer failed: {output}");
        wait_for_capacity(&kubectl, "pvc/more", "1Gi")?;

        kubectl.run_ok(&["delete", "pod/writer"])?;
        start(&kubectl, &pod("reader", "data"))?;
        let checksum_script =
            "for i in $(seq 24); do cat /bin/busybox; done | md5sum; md5sum < /data/new; cat /data/old";
        let checksums = shell(&kubectl, "reader", checksum_script)?;
        ensure!(
            matches!(checksums.lines().collect::<Vec<_>>()[..], [expected, found, "before"] if expected == found),
            "the volume's data is corrupt: {checksums}"
        );
        env.run(&["cluster", "delete", "full", "--purge"])?;
        env.crash();
        drop(disk);
        env.start()?;
        env.teardown()
    }

    #[test]
    fn a_volume_is_attached_to_one_node_at_a_time() -> Result<()> {
        let env = test_env()?;
        let kubectl = env.cluster("exclusive", &[])?;
        // Each Pod requests more than half of a node's CPU, so they run on different nodes.
        for name in ["first", "second"] {
            kubectl.apply(&claim(name, "64Mi").to_string())?;
            let mut large_pod = pod(name, name);
            large_pod["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "600m"}});
            start(&kubectl, &large_pod)?;
        }
        // Pods on the same node can share a volume.
        start(&kubectl, &pod("sharer", "first"))?;
        shell(&kubectl, "sharer", "echo one > /data/file")?;
        kubectl.run_ok(&["delete", "pod/sharer"])?;

        // Even after a server restart, a Pod on the other node must wait until the volume is detached.
        env.crash();
        env.start()?;
        let mut other_node_pod = pod("elsewhere", "first");
        other_node_pod["spec"]["nodeName"] = kubectl.get("pod/second")?["spec"]["nodeName"].clone();
        kubectl.apply(&other_node_pod.to_string())?;
        wait_for_warning(&kubectl, "pod/elsewhere", "Multi-Attach error")?;
        until("the node's tunnel", WAIT_TIMEOUT, || Ok(shell(&kubectl, "first", "true").is_ok()))?;
        shell(&kubectl, "first", "echo two >> /data/file")?;
        kubectl.run_ok(&["delete", "pod/first"])?;
        start(&kubectl, &other_node_pod)?;
        ensure!(shell(&kubectl, "elsewhere", "cat /data/file")? == "one\ntwo", "the volume lost data when it moved");

        // As in a rolling update, this Pod does not fit on the node that has its volume.
        let mut surge_pod = pod("surge", "first");
        surge_pod["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "600m"}});
        kubectl.apply(&surge_pod.to_string())?;
        until("an Event that suggests the Recreate strategy", WAIT_TIMEOUT, || {
            Ok(kubectl.output(&["events", "--for=pod/surge"])?.contains("Recreate"))
        })?;
        shell(&kubectl, "elsewhere", "echo unsynced > /data/last")?;
        kubectl.run_ok(&["delete", "node", other_node_pod["spec"]["nodeName"].as_str().context("no node name")?])?;
        start(&kubectl, &surge_pod)?;
        ensure!(shell(&kubectl, "surge", "cat /data/last")? == "unsynced", "the deleted node did not flush its volume");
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
        // The file is larger than the container's memory limit.
        let blocks: u64 =
            shell(&kubectl, "scratch", "dd if=/dev/zero of=/disk/f bs=1M count=80; stat -fc %b /disk")?.parse()?;
        ensure!(blocks * 4096 > 19 << 30, "the emptyDir is not on the 20Gi disk: {blocks} blocks of 4 KiB");
        let fs_types =
            shell(&kubectl, "scratch", "stat -fc %T /memory /dev/shm /var/run/secrets/kubernetes.io/serviceaccount")?;
        ensure!(fs_types == "tmpfs\ntmpfs\ntmpfs", "expected only tmpfs mounts: {fs_types}");
        env.run(&["cluster", "delete", "scratch"])?;
        env.teardown()
    }
}
