//! A controller built with the `kube` crate that serves every cluster that binds the APIExport `shirts`. It maintains
//! one ConfigMap per Shirt, and has a single watch for all clusters.
//!
//! Its kubeconfig is for the cluster or workspace that contains the APIExport. `provider/` has the manifests.

use anyhow::{Context as _, Result};
use futures::{FutureExt as _, StreamExt as _};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams};
use kube::core::Request;
use kube::runtime::controller::{self, Action, applier, trigger_self};
use kube::runtime::{WatchStreamExt as _, reflector, watcher};
use kube::{Api, Client, Config, CustomResource, Resource, ResourceExt as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

const EXPORT: &str = "shirts";
/// Names the cluster of each object in a list or watch across clusters.
const CLUSTER_ANNOTATION: &str = "kcp.io/cluster";
const CONCURRENT_RECONCILES: u16 = 8;

#[derive(CustomResource, Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[kube(group = "shop.example", version = "v1", kind = "Shirt", namespaced, status = "ShirtStatus")]
struct ShirtSpec {
    colour: String,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
struct ShirtStatus {
    /// The colour in the ConfigMap.
    labelled: Option<String>,
}

/// Renames a Shirt to `<cluster>/<name>`. kube's store and queue identify an object by its namespace and name, so
/// Shirts with the same name in different clusters would otherwise replace each other.
fn qualify_name(shirt: &mut Shirt) {
    let cluster = shirt.annotations().get(CLUSTER_ANNOTATION).map_or("", String::as_str);
    shirt.metadata.name = Some(format!("{cluster}/{}", shirt.name_any()));
}

/// Builds requests for a kind in one cluster of the virtual workspace.
fn in_cluster<K: Resource<DynamicType = ()>>(cluster: &str, namespace: Option<&str>) -> Request {
    Request::new(format!("/clusters/{cluster}{}", K::url_path(&(), namespace)))
}

async fn reconcile(shirt: Arc<Shirt>, client: Arc<Client>) -> kube::Result<Action> {
    let (qualified_name, namespace, colour) =
        (shirt.name_any(), shirt.metadata.namespace.as_deref(), &shirt.spec.colour);
    if shirt.status.as_ref().and_then(|status| status.labelled.as_ref()) == Some(colour) {
        return Ok(Action::await_change());
    }
    let (cluster, name) = qualified_name.split_once('/').unwrap_or_default();
    let owner = json!({"apiVersion": "shop.example/v1", "kind": "Shirt", "name": name, "uid": shirt.uid()});
    // The label puts the ConfigMap within the permission claim.
    let config_map = Patch::Apply(json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": name, "labels": {"shop.example/managed": "true"}, "ownerReferences": [owner]},
        "data": {"colour": colour},
    }));
    let manager = PatchParams::apply("shirts");
    let request = in_cluster::<ConfigMap>(cluster, namespace).patch(name, &manager, &config_map);
    client.request::<Value>(request.map_err(kube::Error::BuildRequest)?).await?;
    let status =
        Patch::Apply(json!({"apiVersion": "shop.example/v1", "kind": "Shirt", "status": {"labelled": colour}}));
    let request = in_cluster::<Shirt>(cluster, namespace).patch_subresource("status", name, &manager, &status);
    client.request::<Value>(request.map_err(kube::Error::BuildRequest)?).await?;
    Ok(Action::await_change())
}

fn error_policy(shirt: Arc<Shirt>, error: &kube::Error, _: Arc<Client>) -> Action {
    eprintln!("{}: {error}", shirt.name_any());
    Action::requeue(Duration::from_secs(2))
}

/// Reads the URL of the export's virtual workspace.
async fn virtual_workspace(config: &Config) -> Result<String> {
    let kind = ApiResource::from_gvk(&GroupVersionKind::gvk("apis.kcp.io", "v1alpha2", "APIExport"));
    let export = Api::<DynamicObject>::all_with(Client::try_from(config.clone())?, &kind).get(EXPORT).await?;
    Ok(export.data["status"]["virtualWorkspaces"][0]["url"].as_str().context("the APIExport has no URL")?.to_owned())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let config = Config::infer().await?;
    let url = virtual_workspace(&config).await?;
    let client_for = |url: &str| {
        let mut config = config.clone();
        config.cluster_url = url.parse()?;
        anyhow::Ok(Client::try_from(config)?)
    };
    let (store, writer) = reflector::store();
    let shirts = watcher(Api::<Shirt>::all(client_for(&format!("{url}/clusters/*"))?), watcher::Config::default())
        .default_backoff()
        .modify(qualify_name)
        .reflect(writer)
        .applied_objects();
    let results = applier(
        |shirt, client| reconcile(shirt, client).boxed(),
        error_policy,
        Arc::new(client_for(&url)?),
        store,
        trigger_self(shirts, ()),
        controller::Config::default().concurrency(CONCURRENT_RECONCILES),
    );
    results
        .for_each(|result| {
            if let Err(controller::Error::QueueError(error)) = result {
                eprintln!("the watch failed: {error}");
            }
            std::future::ready(())
        })
        .await;
    Ok(())
}
