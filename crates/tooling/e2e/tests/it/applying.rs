//! kubectl applies on its own side and on the server's, and goes from the one to the other. No node comes for it.

use crate::stage;
use anyhow::{Result, ensure};
use serde_json::json;

const SETTINGS: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {key: ours}}";

#[test]
fn kubectl_applies_on_both_sides() -> Result<()> {
    let stage = stage()?;
    let kubectl = stage.cluster("applying", &[])?;
    let server_side = |object: &str, more: &[&str]| {
        let arguments = [&["apply", "--server-side", "-f", "-"], more].concat();
        kubectl.run_with(&arguments, object)
    };

    // What kubectl applied by itself is its own afterwards too.
    kubectl.apply(SETTINGS)?;
    let changed = SETTINGS.replace("ours", "changed");
    let said = server_side(&changed, &[])?;
    ensure!(said.status.success() && said.output.contains("serverside-applied"), "{said:?}");
    ensure!(kubectl.get("configmap/settings")?["data"] == json!({"key": "changed"}), "it is applied");

    // Another's wish for the same field is a conflict, unless it is forced.
    let theirs = SETTINGS.replace("ours", "theirs");
    server_side(&theirs, &["--field-manager=they"])?.refused("conflict with \"kubectl\": .data.key")?;
    let said = server_side(&theirs, &["--field-manager=they", "--force-conflicts"])?;
    ensure!(said.status.success(), "{said:?}");
    server_side(&changed, &[])?.refused("conflict with \"they\": .data.key")?;

    // What its only manager does not want any more goes; what nobody changes is no difference.
    let said = server_side(&theirs.replace("key: theirs", "other: theirs"), &["--field-manager=they"])?;
    ensure!(said.status.success(), "{said:?}");
    let kept = kubectl.get("configmap/settings")?;
    ensure!(kept["data"] == json!({"other": "theirs"}), "{kept}");
    let diff = ["diff", "--server-side", "--field-manager=they", "-f", "-"];
    let same = kubectl.run_with(&diff, theirs.replace("key: theirs", "other: theirs"))?;
    ensure!(same.status.success() && same.output.is_empty(), "{same:?}");
    let differs = kubectl.run_with(&diff, theirs.replace("key: theirs", "other: new"))?;
    ensure!(differs.status.code() == Some(1) && differs.output.contains("+  other: new"), "{differs:?}");
    stage.run(&["cluster", "delete", "applying"])?;
    stage.strike()
}
