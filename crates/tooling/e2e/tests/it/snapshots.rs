//! VolumeSnapshots, clones, shared claims and block mode.

mod extended;
mod without_nodes;

use crate::copies::backups::{COUNTER, counter};
use crate::test_env;
use crate::volumes::{claim, pod, shell, start, wait_for_capacity, wait_for_warning};
use anyhow::{Context, Result, ensure};
use e2e::{Kubectl, WAIT_TIMEOUT, until};
use serde_json::{Value, json};

const API_VERSION: &str = "snapshot.storage.k8s.io/v1";

pub(crate) fn snapshot(name: &str, claim: &str) -> Value {
    json!({"apiVersion": API_VERSION, "kind": "VolumeSnapshot", "metadata": {"name": name},
        "spec": {"source": {"persistentVolumeClaimName": claim}}})
}

/// Applies a VolumeSnapshot and waits until it is ready.
pub(crate) fn take(kubectl: &Kubectl, snapshot: &Value) -> Result<()> {
    kubectl.apply(&snapshot.to_string())?;
    wait_until_ready(kubectl, snapshot["metadata"]["name"].as_str().context("the snapshot has no name")?)
}

fn wait_until_ready(kubectl: &Kubectl, name: &str) -> Result<()> {
    kubectl
        .until(&format!("volumesnapshot/{name}"), |snapshot| snapshot["status"]["readyToUse"] == true)
        .with_context(|| kubectl.output(&["get", "vs,vsc", "-o=yaml"]).unwrap_or_default())
}

fn block_claim(name: &str, size: &str) -> Value {
    let mut claim = claim(name, size);
    claim["spec"]["volumeMode"] = "Block".into();
    claim
}

/// Makes a claim start with the data of a VolumeSnapshot or a PersistentVolumeClaim.
pub(crate) fn with_source(mut claim: Value, kind: &str, name: &str) -> Value {
    let group = (kind == "VolumeSnapshot").then_some("snapshot.storage.k8s.io");
    claim["spec"]["dataSource"] = json!({"apiGroup": group, "kind": kind, "name": name});
    claim
}

/// Gives a Pod a claim in block mode as `/dev/disk`, and runs it without privileges.
fn with_device(mut pod: Value, claim: &str) -> Value {
    pod["spec"]["securityContext"] = json!({"runAsUser": 1000});
    pod["spec"]["containers"][0]["volumeDevices"] = json!([{"name": "disk", "devicePath": "/dev/disk"}]);
    let volumes = pod["spec"]["volumes"].as_array_mut().unwrap();
    volumes.push(json!({"name": "disk", "persistentVolumeClaim": {"claimName": claim}}));
    pod
}

/// Copies a file system and a device that a Pod is writing, and checks the copies in another Pod.
fn copy_volumes_in_use(kubectl: &Kubectl) -> Result<()> {
    let mut shared = claim("data", "64Mi");
    shared["spec"]["accessModes"] = json!(["ReadWriteMany"]);
    kubectl.apply(&format!("{shared}\n{}", block_claim("raw", "16Mi")))?;
    start(kubectl, &with_device(pod("writer", "data"), "raw"))?;
    shell(kubectl, "writer", &format!("echo on-the-device >/dev/disk; {COUNTER}"))?;
    kubectl.apply(&block_claim("raw", "32Mi").to_string())?;
    until("the counter", WAIT_TIMEOUT, || Ok(counter(kubectl, "writer", "b")? > 0))?;
    let counted = counter(kubectl, "writer", "b")?;
    take(kubectl, &snapshot("first", "data"))?;
    let after_snapshot = counter(kubectl, "writer", "a")?;
    wait_for_capacity(kubectl, "pvc/raw", "32Mi")?;
    let device_bytes = |pod| shell(kubectl, pod, "blockdev --getsize64 /dev/disk");
    assert_eq!(device_bytes("writer")?, (32 << 20).to_string());

    let restored = with_source(claim("restored", "256Mi"), "VolumeSnapshot", "first");
    let clone = with_source(block_claim("clone", "48Mi"), "PersistentVolumeClaim", "raw");
    kubectl.apply(&format!("{restored}\n{clone}\n{}\n{}", pod("sharer", "data"), pod("wrong-mode", "raw")))?;
    start(kubectl, &with_device(pod("reader", "restored"), "clone"))?;
    let (a, b) = (counter(kubectl, "reader", "a")?, counter(kubectl, "reader", "b")?);
    ensure!((counted..=after_snapshot).contains(&b), "the snapshot has {b}, but was taken after {counted}");
    ensure!((b..=b + 1).contains(&a), "the snapshot has {a} and {b}, which are not of one instant");
    let blocks: u64 = shell(kubectl, "reader", "stat -fc %b /data")?.parse()?;
    ensure!(blocks * 4096 > 200 << 20, "the restored file system did not grow: {blocks} blocks of 4 KiB");
    assert_eq!(shell(kubectl, "reader", "head -n1 /dev/disk")?, "on-the-device");
    assert_eq!(device_bytes("reader")?, (48 << 20).to_string());

    start(kubectl, &pod("sharer", "data"))?;
    until("the sharer to see new writes", WAIT_TIMEOUT, || Ok(counter(kubectl, "sharer", "b")? > after_snapshot))?;
    wait_for_warning(kubectl, "pod/wrong-mode", "list it in volumeDevices")?;

    // The image can be deleted only after the node has detached the device.
    let volume = kubectl.output(&["get", "pvc/clone", "-o=jsonpath={.spec.volumeName}"])?;
    kubectl.run_ok(&["delete", "pod/reader", "pvc/clone"])?;
    kubectl.wait(&["pv", &volume], "--for=delete")
}

mod long {
    use super::*;

    #[test]
    fn volumes_in_use_are_shared_cloned_and_restored() -> Result<()> {
        let env = test_env()?;
        copy_volumes_in_use(&env.cluster("copies", &[])?)?;
        env.run(&["cluster", "delete", "copies"])?;
        env.teardown()
    }
}
