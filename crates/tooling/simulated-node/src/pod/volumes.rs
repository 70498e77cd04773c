//! Opens the volumes of a Pod. The content of a ConfigMap, a Secret or a token is read once.

use super::environment::{DataKind, downward_value, read_data};
use super::state::PodState;
use super::{items, text};
use crate::agent::Node;
use crate::container::files::{self, Entry, Source, Tree};
use crate::volume::Claim;
use node_api::start_values::Usage;
use runtime::BoxError;
use serde_json::{Value, json};

pub(super) async fn open(node: &Node, pod: &PodState, volume: &Value) -> Result<Source, BoxError> {
    if let Some(source) = volume.get("persistentVolumeClaim") {
        return open_claim(node, pod, text(&source["claimName"])).await;
    }
    if volume.get("ephemeral").is_some() {
        return open_claim(node, pod, &format!("{}-{}", pod.name, text(&volume["name"]))).await;
    }
    let sources = match volume.get("projected") {
        Some(projected) => items(&projected["sources"]),
        None if volume.get("emptyDir").is_some() => &[],
        // The agent is one of the simulated programs.
        None if volume["hostPath"]["path"] == node_api::cloud_check::AGENT_ON_NODE => &[],
        None => std::slice::from_ref(volume),
    };
    let mut tree = Tree::new();
    for source in sources {
        for (path, content) in read_files(node, pod, source).await? {
            let path = files::normalize(&path);
            files::insert_directories(&mut tree, files::parent(&path));
            tree.insert(path, Entry::file(content));
        }
    }
    Ok(Source::memory(tree))
}

/// Returns the paths and contents of a volume, or of one source of a projected volume.
async fn read_files(node: &Node, pod: &PodState, source: &Value) -> Result<Vec<(String, Vec<u8>)>, BoxError> {
    for (field, kind) in [("configMap", DataKind::ConfigMap), ("secret", DataKind::Secret)] {
        let Some(reference) = source.get(field) else { continue };
        let name = reference.get("secretName").unwrap_or(&reference["name"]);
        let data = read_data(node, pod, kind, text(name), reference, Usage::Mount).await?;
        let Some(selected) = reference["items"].as_array() else { return Ok(data.into_iter().collect()) };
        let file = |item: &Value| Some((text(&item["path"]).to_owned(), data.get(text(&item["key"]))?.clone()));
        return Ok(selected.iter().filter_map(file).collect());
    }
    if let Some(downward) = source.get("downwardAPI") {
        let file = |item: &Value| Ok((text(&item["path"]).to_owned(), downward_value(node, pod, item)?.into_bytes()));
        return items(&downward["items"]).iter().map(file).collect();
    }
    if let Some(token) = source.get("serviceAccountToken") {
        return Ok(vec![(text(&token["path"]).to_owned(), request_token(node, pod, token).await?.into_bytes())]);
    }
    Err(node.guest.host.report_unsupported(&format!("the volume {source}")).into())
}

async fn request_token(node: &Node, pod: &PodState, source: &Value) -> Result<String, BoxError> {
    let reference = json!({"apiVersion": "v1", "kind": "Pod", "name": pod.name, "uid": pod.uid});
    let mut spec = json!({"expirationSeconds": source["expirationSeconds"], "boundObjectRef": reference});
    if let Some(audience) = source.get("audience") {
        spec["audiences"] = json!([audience]);
    }
    let object = pod.object();
    let account = text(&object["spec"]["serviceAccountName"]);
    let path = format!("/api/v1/namespaces/{}/serviceaccounts/{account}/token", pod.namespace);
    let response: Value = node.client.post_json(&path, &json!({"spec": spec})).await?;
    Ok(text(&response["status"]["token"]).to_owned())
}

async fn open_claim(node: &Node, pod: &PodState, name: &str) -> Result<Source, BoxError> {
    let path = format!("/api/v1/namespaces/{}/persistentvolumeclaims/{name}", pod.namespace);
    let claim: Value = node.client.get_json(&path).await?;
    if claim["metadata"]["deletionTimestamp"].is_string() {
        return Err(format!("PVC {name} is being deleted").into());
    }
    if claim["status"]["phase"] != "Bound" {
        return Err(format!("PVC {name} is not bound").into());
    }
    let path = format!("/api/v1/persistentvolumes/{}", text(&claim["spec"]["volumeName"]));
    let volume: Value = node.client.get_json(&path).await?;
    let spec = &volume["spec"];
    if spec["claimRef"]["uid"] != claim["metadata"]["uid"] {
        return Err(format!("the volume of PVC {name} is bound to another claim").into());
    }
    if spec["csi"]["driver"] != node_api::volume::DRIVER || spec["volumeMode"] == "Block" {
        return Err(node.guest.host.report_unsupported("block volumes, or volumes of other drivers").into());
    }
    let handle = text(&spec["csi"]["volumeHandle"]).to_owned();
    let claim = Claim { namespace: pod.namespace.clone(), name: name.to_owned(), handle };
    Ok(Source::Volume(node.volumes.acquire(&pod.uid, claim).await?))
}
