//! The routes with which the console reads and edits any object.

use super::*;
use e2e::Mode;
use e2e::gateway::output;
use serde_json::json;

#[test]
fn any_object_can_be_read_and_edited_but_not_from_a_stale_copy() -> Result<()> {
    let (_network, gateway, _) = open_gateway(Mode::InProcess, &[])?;
    let session = gateway.sign_in(HANDLE)?;
    let (kubectl, _) = gateway.cluster(&session, "ci")?;
    let read = |path: &str| output(&gateway.get(&session, &format!("/k8s/ci/{path}"))?);
    assert!(read("apis")?["groups"].to_string().contains("rbac.authorization.k8s.io"));
    assert_eq!(read("apis/metrics.k8s.io/v1beta1/pods")?["items"], json!([]));

    let (api_version, name) = ("rbac.authorization.k8s.io/v1", "a:<b>");
    kubectl
        .apply(&json!({"apiVersion": api_version, "kind": "ClusterRole", "metadata": {"name": name}}).to_string())?;
    let path = format!("apis/{api_version}/clusterroles/a%3A%3Cb%3E");
    let mut role = read(&path)?;
    role["metadata"]["labels"] = json!({"edited": "once"});
    let update = |manifest: &Value, dry_run: bool| {
        let input = json!({"cluster": "ci", "manifest": yaml_serde::to_string(manifest)?, "dryRun": dry_run});
        gateway.outcome(&session, "updateObject", &input)
    };
    assert_eq!(update(&role, true)?, "200");
    assert_eq!(read(&path)?["metadata"]["labels"], Value::Null);
    assert_eq!(update(&role, false)?, "200");
    assert_eq!(update(&role, false)?, "409 Conflict");
    let mut misspelled = read(&path)?;
    misspelled["rule"] = json!([]);
    assert_eq!(update(&misspelled, false)?, "400 InvalidRequest");

    let patch = json!([{"op": "add", "path": "/metadata/labels/patched", "value": "yes"}]);
    let input = json!({
        "cluster": "ci", "apiVersion": api_version, "kind": "ClusterRole", "name": name, "patchType": "json", "patch": patch,
    });
    let patched = gateway.call(&session, "patchObject", &input)?;
    assert_eq!(patched["object"]["metadata"]["labels"], json!({"edited": "once", "patched": "yes"}));
    gateway.env.teardown()
}
