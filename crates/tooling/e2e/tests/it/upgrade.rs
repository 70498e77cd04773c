//! The server loads everything in a state directory that release 0.1.0 wrote. The fixture has the clusters `custom`,
//! `empty` and `shop`; `fixtures/state-0.1.0/README.md` describes them. The submodules cover later releases.

mod backups_47379f5f;
mod d549371;
mod recorded;
mod workloads;

use anyhow::{Context, Result, ensure};
use e2e::{Artifacts, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::fs;
use std::process::Command;

const STATE_ARCHIVE: &[u8] = include_bytes!("fixtures/state-0.1.0/state.tar.xz");
const RECORDED_OBJECTS: &str = include_str!("fixtures/state-0.1.0/objects.jsonl");

/// Whether `actual` has every field of `recorded`. Later releases may add fields.
fn has_recorded_fields(actual: &Value, recorded: &Value) -> bool {
    match (actual, recorded) {
        (_, Value::Object(fields)) => fields.iter().all(|(name, field)| has_recorded_fields(&actual[name], field)),
        (Value::Array(actual), Value::Array(items)) => {
            actual.len() == items.len()
                && actual.iter().zip(items).all(|(actual, item)| has_recorded_fields(actual, item))
        }
        _ => actual == recorded,
    }
}

fn expect_fields(actual: &Value, expected: &Value) -> Result<()> {
    ensure!(has_recorded_fields(actual, expected), "expected: {expected}\nactual:   {actual}");
    Ok(())
}

fn check_recorded_objects(env: &TestEnv) -> Result<()> {
    for line in RECORDED_OBJECTS.lines() {
        let mut entry: Value = serde_json::from_str(line)?;
        let mut recorded = entry["object"].take();
        let to_string = |value: &Value| value.as_str().map(str::to_owned).context("a recorded field is missing");
        let kubectl = match to_string(&entry["cluster"])?.as_str() {
            "root" => env.root_kubectl(),
            cluster => env.kubectl(cluster)?,
        };
        let actual =
            kubectl.get(&format!("{}/{}", to_string(&recorded["kind"])?, to_string(&recorded["metadata"]["name"])?))?;
        // Ignore the resourceVersion, because controllers may update any object. Also ignore the status of the kinds
        // that change because the fixture's VM is no longer running.
        recorded["metadata"]["resourceVersion"] = actual["metadata"]["resourceVersion"].clone();
        if ["Cluster", "Deployment", "ReplicaSet"].iter().any(|kind| recorded["kind"] == *kind) {
            recorded["status"] = json!({});
        }
        ensure!(has_recorded_fields(&actual, &recorded), "recorded: {recorded}\nactual:   {actual}");
    }
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn upgrading_from_0_1_0_preserves_all_state() -> Result<()> {
        // Pick a free port, because the fixture's port may be in use.
        let env = TestEnv::new(Artifacts::from_environment()?, &["--listen", "127.0.0.1:0"])?;
        env.crash();
        fs::remove_dir_all(env.directory().join("state"))?;
        fs::write(env.directory().join("state.tar.xz"), STATE_ARCHIVE)?;
        ensure!(
            Command::new("tar").args(["-xof", "state.tar.xz"]).current_dir(env.directory()).status()?.success(),
            "cannot unpack the fixture"
        );
        let recorded_machine_id = env.wait_for_machine()?.id();
        env.start()?;

        check_recorded_objects(&env)?;
        ensure!(
            env.root_kubectl().names(&["clusters"])?.len() == 3,
            "expected three clusters, without the deleted one"
        );
        // A deleted built-in role stays deleted, and the stored quota and CRD validation rule still apply.
        let custom = env.kubectl("custom")?;
        custom.run(&["get", "clusterrole/view"])?.expect_error("NotFound")?;
        custom.run(&["create", "secret", "generic", "third"])?.expect_error("exceeded quota")?;
        custom
            .run(&["patch", "pool/pool-1", "--type=merge", "-p", r#"{"spec":{"size":0}}"#])?
            .expect_error("must be positive")?;

        let dry_run_create = ["create", "--dry-run=server", "-f", "-", "-o"];
        let token = custom.output(&["get", "secret/token", "-o", "go-template={{.data.token | base64decode}}"])?;
        let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}});
        let review = custom
            .run_with(&[&dry_run_create[..], &["jsonpath={.status.authenticated}"]].concat(), review.to_string())?;
        ensure!(review.ok()? == "true", "the stored ServiceAccount token is rejected");

        // Check each cluster's default StorageClass. `shop` has its own class named `standard`, which is not a default.
        let pvc = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "new"},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
        let arguments = [&dry_run_create[..], &["jsonpath={.spec.storageClassName}"]].concat();
        for (cluster, expected) in [("custom", "zonal"), ("empty", "standard"), ("shop", "")] {
            let class = env.kubectl(cluster)?.run_with(&arguments, pvc.to_string())?.ok()?;
            ensure!(class == expected, "{cluster} defaults to the class {class:?}");
        }

        // The recorded VM is gone: it is released, and the Deployment runs on a new node with its claim and Secret.
        let shop = env.kubectl("shop")?;
        until("the release of the recorded VM", WAIT_TIMEOUT, || {
            Ok(env.machines()?.iter().all(|machine| machine.id() != recorded_machine_id))
        })?;
        until("the Pod on a new node", WAIT_TIMEOUT, || {
            let pods = shop.list(&["pods"])?;
            Ok(pods.iter().any(|pod| pod["status"]["phase"] == "Running")
                && shop.run(&["exec", "deploy/web", "--", "cat", "/password/value"])?.output == "fixture-only")
        })?;
        ensure!(shop.get("pvc/data")?["status"]["phase"] == "Bound", "the PVC is not Bound");
        env.run(&["cluster", "delete", "shop"])?;
        env.wait_for_no_machines()?;
        env.teardown()
    }
}
