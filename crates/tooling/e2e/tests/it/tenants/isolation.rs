//! Shapes that try to write to another cluster, to store what cannot be read again, or to keep a node's access.

use super::Scene;
use super::client::{CRDS, any_content, crd};
use anyhow::{Context, Result, ensure};
use serde_json::json;

const RBAC: &str = "rbac.authorization.k8s.io";
const DEEPS: &str = "/apis/example.com/v1/deeps";

/// Tries to store a custom object under the key of a ClusterRoleBinding of `root` and of the quiet cluster.
pub(super) fn forged_crd_names(scene: &Scene<'_>) -> Result<()> {
    let quiet = scene.operator.get("/clusters/root:quiet/apis/socialweb.computer/v1alpha1/clusters/main")?.ok()?;
    let quiet = quiet["status"]["logicalCluster"].as_str().context("the Cluster has no logical cluster")?;
    let anonymous = scene.operator.with_certificate(None)?;
    scene.heavy.create(CRDS, &crd(RBAC, "Thing", any_content()))?;
    for (target, administrator) in [("root", &scene.operator), (quiet, &scene.quiet)] {
        let status = json!({"status": {"acceptedNames": {"plural": format!("clusterrolebindings/{target}/_")}}});
        scene.heavy.patch(&format!("{CRDS}/things.{RBAC}/status"), &status)?.refused(&[422], "acceptedNames.plural")?;
        let binding = json!({
            "metadata": {"name": target}, "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": "view"},
            "subjects": [{"apiGroup": RBAC, "kind": "User", "name": "system:anonymous"}],
        });
        scene.heavy.create(&format!("/apis/{RBAC}/v1/things"), &binding)?;
        let bindings = administrator.get(&format!("/apis/{RBAC}/v1/clusterrolebindings"))?.ok()?;
        let mut bindings = bindings["items"].as_array().into_iter().flatten();
        ensure!(bindings.all(|binding| binding["metadata"]["name"] != target), "{target} has the binding");
        anonymous.get(&format!("/clusters/{target}/api/v1/namespaces"))?.refused(&[403], "system:anonymous")?;
    }
    Ok(())
}

/// Stores the deepest object that is accepted, and tries to deepen it with a patch.
pub(super) fn deep_objects(scene: &Scene<'_>) -> Result<()> {
    let nested = |levels: usize| (1..levels).fold(json!([]), |inner, _| json!([inner]));
    scene.heavy.create(CRDS, &crd("example.com", "Deep", any_content()))?;
    for name in ["kept", "deleted"] {
        scene.heavy.create(DEEPS, &json!({"metadata": {"name": name}, "a": nested(99)}))?;
        let patch = json!([{"op": "add", "path": "/a/0/0/0", "value": nested(124)}]).to_string();
        let reply = scene.heavy.send("PATCH", &format!("{DEEPS}/{name}"), "application/json-patch+json", patch)?;
        reply.refused(&[422], "levels of nesting")?;
    }
    scene.heavy.get(DEEPS)?.ok()?;
    scene.heavy.delete(&format!("{DEEPS}/deleted"))
}

/// Sends JSON documents inside each other, which the parser would follow until the stack overflows.
pub(super) fn nested_json_documents(scene: &Scene<'_>) -> Result<()> {
    let wrap = |inner: String| {
        let quoted = inner.replace('\\', "\\u005c").replace('"', "\\u0022");
        format!(r#"{}{{"{}":"{quoted}"}}{}"#, "[".repeat(90), serde_json::RESERVED_KEY, "]".repeat(90))
    };
    let content = (0..200).fold("0".to_owned(), |inner, _| wrap(inner));
    let object = format!(r#"{{"metadata":{{"name":"documents"}},"a":{content}}}"#);
    scene.heavy.send("POST", DEEPS, "application/json", object)?.refused(&[400], "is reserved")?;
    let patch = format!(r#"[{{"op":"add","path":"/b","value":{content}}}]"#);
    scene
        .heavy
        .send("PATCH", &format!("{DEEPS}/kept"), "application/json-patch+json", patch)?
        .refused(&[400, 422], "is reserved")
}

/// Uses a node certificate for which no NodeClaim exists, as after the node's release.
pub(super) fn node_without_a_claim(scene: &Scene<'_>) -> Result<()> {
    let (node, request) = scene.heavy.as_node("rented")?;
    node.post("/api/v1/nodes", &json!({"metadata": {"name": "rented"}}))?.refused(&[401], "Unauthorized")?;
    node.post("/nodes/rented/join", &json!({"certificateRequest": request}))?.refused(&[401], "Unauthorized")
}
