//! Client-side apply, server-side apply, and migration between them. No node starts.

use crate::test_env;
use anyhow::{Result, ensure};
use serde_json::json;

const SETTINGS: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {key: ours}}";

#[test]
fn server_side_apply_tracks_field_ownership() -> Result<()> {
    let env = test_env()?;
    let kubectl = env.cluster("applying", &[])?;
    let server_side = |object: &str, flags: &[&str]| {
        let arguments = [&["apply", "--server-side", "-f", "-"], flags].concat();
        kubectl.run_with(&arguments, object)
    };

    // Server-side apply takes over the fields of a client-side apply without a conflict.
    kubectl.apply(SETTINGS)?;
    let changed = SETTINGS.replace("ours", "changed");
    let result = server_side(&changed, &[])?;
    ensure!(result.status.success() && result.output.contains("serverside-applied"), "{result:?}");
    ensure!(kubectl.get("configmap/settings")?["data"] == json!({"key": "changed"}), "the change was not applied");

    // Another manager conflicts on the same field, unless it forces the change.
    let theirs = SETTINGS.replace("ours", "theirs");
    server_side(&theirs, &["--field-manager=other"])?.expect_error("conflict with \"kubectl\": .data.key")?;
    let result = server_side(&theirs, &["--field-manager=other", "--force-conflicts"])?;
    ensure!(result.status.success(), "{result:?}");
    server_side(&changed, &[])?.expect_error("conflict with \"other\": .data.key")?;

    // A field is removed when its only manager omits it. An unchanged manifest has an empty diff.
    let result = server_side(&theirs.replace("key: theirs", "other: theirs"), &["--field-manager=other"])?;
    ensure!(result.status.success(), "{result:?}");
    let stored = kubectl.get("configmap/settings")?;
    ensure!(stored["data"] == json!({"other": "theirs"}), "{stored}");
    let diff = ["diff", "--server-side", "--field-manager=other", "-f", "-"];
    let same = kubectl.run_with(&diff, theirs.replace("key: theirs", "other: theirs"))?;
    ensure!(same.status.success() && same.output.is_empty(), "{same:?}");
    let differs = kubectl.run_with(&diff, theirs.replace("key: theirs", "other: new"))?;
    ensure!(differs.status.code() == Some(1) && differs.output.contains("+  other: new"), "{differs:?}");
    env.run(&["cluster", "delete", "applying"])?;
    env.teardown()
}
