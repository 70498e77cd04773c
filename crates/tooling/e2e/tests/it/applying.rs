//! Client-side apply, server-side apply, and migration between them. No node starts.

use anyhow::{Result, ensure};
use e2e::TestEnv;
use serde_json::json;

const CONFIG_MAP: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {key: ours}}";

#[test]
fn server_side_apply_tracks_field_ownership() -> Result<()> {
    let env = TestEnv::simulated(&[])?;
    let kubectl = env.cluster("applying", &[])?;
    let apply_server_side = |object: &str, flags: &[&str]| {
        let arguments = [&["apply", "--server-side", "-f", "-"], flags].concat();
        kubectl.run_with(&arguments, object)
    };

    // Server-side apply takes over the fields of a client-side apply without a conflict.
    kubectl.apply(CONFIG_MAP)?;
    let changed_manifest = CONFIG_MAP.replace("ours", "changed");
    let result = apply_server_side(&changed_manifest, &[])?;
    ensure!(result.status.success() && result.output.contains("serverside-applied"), "apply failed: {result:?}");
    ensure!(kubectl.get("configmap/settings")?["data"] == json!({"key": "changed"}), "the change was not applied");

    // Another manager conflicts on the same field, unless it forces the change.
    let other_manifest = CONFIG_MAP.replace("ours", "theirs");
    apply_server_side(&other_manifest, &["--field-manager=other"])?
        .expect_error("conflict with \"kubectl\": .data.key")?;
    let result = apply_server_side(&other_manifest, &["--field-manager=other", "--force-conflicts"])?;
    ensure!(result.status.success(), "the forced apply failed: {result:?}");
    apply_server_side(&changed_manifest, &[])?.expect_error("conflict with \"other\": .data.key")?;

    // A field is removed when its only manager omits it. An unchanged manifest has an empty diff.
    let result =
        apply_server_side(&other_manifest.replace("key: theirs", "other: theirs"), &["--field-manager=other"])?;
    ensure!(result.status.success(), "apply failed: {result:?}");
    let stored = kubectl.get("configmap/settings")?;
    ensure!(stored["data"] == json!({"other": "theirs"}), "the omitted field was not removed: {stored}");
    let diff_arguments = ["diff", "--server-side", "--field-manager=other", "-f", "-"];
    let empty_diff = kubectl.run_with(&diff_arguments, other_manifest.replace("key: theirs", "other: theirs"))?;
    ensure!(empty_diff.status.success() && empty_diff.output.is_empty(), "expected an empty diff: {empty_diff:?}");
    let nonempty_diff = kubectl.run_with(&diff_arguments, other_manifest.replace("key: theirs", "other: new"))?;
    ensure!(
        nonempty_diff.status.code() == Some(1) && nonempty_diff.output.contains("+  other: new"),
        "the diff does not show the change: {nonempty_diff:?}"
    );
    env.run(&["cluster", "delete", "applying"])?;
    env.teardown()
}
