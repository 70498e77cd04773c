//! A controller written with the `kube` crate, and what it is there for: every Shirt has a ConfigMap
//! as its label, which follows it, comes back when it is deleted, and goes with it.

use anyhow::{Context as _, Result};
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use kube::runtime::controller::{Action, Controller};
use kube::runtime::wait::{Condition, await_condition, conditions};
use kube::runtime::watcher;
use kube::{Api, Client, CustomResource, CustomResourceExt as _, Resource as _, ResourceExt as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(60);

#[derive(CustomResource, Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[kube(group = "shop.example", version = "v1", kind = "Shirt", namespaced, status = "ShirtStatus")]
struct ShirtSpec {
    colour: String,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
struct ShirtStatus {
    labelled: bool,
}

async fn reconcile(shirt: Arc<Shirt>, client: Arc<Client>) -> kube::Result<Action> {
    let (name, manager) = (shirt.name_any(), PatchParams::apply("shirts"));
    let label = json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": name, "ownerReferences": [shirt.controller_owner_ref(&())]},
        "data": {"colour": shirt.spec.colour},
    });
    let client = Client::clone(&client);
    Api::<ConfigMap>::default_namespaced(client.clone()).patch(&name, &manager, &Patch::Apply(label)).await?;
    let status = json!({"apiVersion": "shop.example/v1", "kind": "Shirt", "status": {"labelled": true}});
    Api::<Shirt>::default_namespaced(client).patch_status(&name, &manager, &Patch::Apply(status)).await?;
    Ok(Action::await_change())
}

fn try_again(_: Arc<Shirt>, error: &kube::Error, _: Arc<Client>) -> Action {
    // A Shirt may go while it is looked after.
    if !matches!(error, kube::Error::Api(status) if status.code == 404) {
        eprintln!("{error}");
    }
    Action::requeue(Duration::from_secs(1))
}

/// Waits until the object of this name is as it should be.
async fn until<K>(api: &Api<K>, name: &str, condition: impl Condition<K>) -> Result<()>
where
    K: Clone + std::fmt::Debug + Send + for<'de> Deserialize<'de> + kube::Resource + 'static,
{
    let found = tokio::time::timeout(PATIENCE, await_condition(api.clone(), name, condition)).await;
    found.with_context(|| format!("{name} is not as it should be"))??;
    Ok(())
}

fn has_colour(colour: &'static str) -> impl Condition<ConfigMap> {
    move |label: Option<&ConfigMap>| {
        label.and_then(|label| label.data.as_ref()?.get("colour")).is_some_and(|found| found == colour)
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let client = Client::try_default().await?;
    let kinds: Api<CustomResourceDefinition> = Api::all(client.clone());
    let manager = PatchParams::apply("shirts");
    kinds.patch(Shirt::crd_name(), &manager, &Patch::Apply(Shirt::crd())).await?;
    until(&kinds, Shirt::crd_name(), conditions::is_crd_established()).await?;

    let shirts: Api<Shirt> = Api::default_namespaced(client.clone());
    let labels: Api<ConfigMap> = Api::default_namespaced(client.clone());
    let controller = Controller::new(shirts.clone(), watcher::Config::default())
        .owns(labels.clone(), watcher::Config::default())
        .run(reconcile, try_again, Arc::new(client))
        .for_each(|_| std::future::ready(()));
    let controller = tokio::spawn(controller);

    let shirt = Shirt::new("one", ShirtSpec { colour: "red".into() });
    shirts.create(&PostParams::default(), &shirt).await?;
    until(&labels, "one", has_colour("red")).await?;
    let blue = Patch::Merge(json!({"spec": {"colour": "blue"}}));
    shirts.patch("one", &PatchParams::default(), &blue).await?;
    until(&labels, "one", has_colour("blue")).await?;
    until(&shirts, "one", |shirt: Option<&Shirt>| {
        shirt.and_then(|shirt| shirt.status.as_ref()).is_some_and(|status| status.labelled)
    })
    .await?;

    let uid = |label: ConfigMap| label.uid().unwrap_or_default();
    let first = uid(labels.get("one").await?);
    labels.delete("one", &DeleteParams::default()).await?;
    until(&labels, "one", conditions::is_deleted(&first)).await?;
    until(&labels, "one", has_colour("blue")).await?;

    let second = uid(labels.get("one").await?);
    shirts.delete("one", &DeleteParams::default()).await?;
    until(&labels, "one", conditions::is_deleted(&second)).await?;
    controller.abort();
    println!("the day is over");
    Ok(())
}
