//! Gets an app's short name before its release changes, so that a refused name changes nothing.

use crate::apply::Update;
use crate::cluster_settings::is_preview;
use crate::hosts::Address;
use crate::objects::Kind;
use crate::{Error, NAMESPACE, Settings, apply, name_of, text};
use api::Cluster;
use api::short_names::{MOVE_ANNOTATION, REQUEST_ANNOTATION, REQUEST_CLUSTER_ANNOTATION, Refusal, requested_labels};
use controller_runtime::{Client, DeleteOptions, Patch};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::Instant;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the labels that an Ingress asks for. The first is that of the app's URL.
pub(crate) fn requested<'a>(cluster: &Cluster, ingress: &'a Value) -> impl Iterator<Item = &'a str> {
    requested_labels(name_of(cluster), |key| ingress["metadata"]["annotations"][key].as_str())
}

/// Makes an Ingress ask for only `label`, or for nothing if that is empty. The rules of its other short names are
/// removed, including those that a copy has from its source.
pub(crate) fn edit_ingress(ingress: &mut Value, cluster: &Cluster, label: &str) {
    let former = text(&ingress["metadata"]["annotations"][REQUEST_ANNOTATION]).split(',').map(str::trim);
    let former = former.filter(|former| *former != label).filter_map(|former| Address::of_label(cluster, former));
    let former_hosts: Vec<String> = former.map(|address| address.host).collect();
    if let Some(rules) = ingress.pointer_mut("/spec/rules").and_then(Value::as_array_mut) {
        rules.retain(|rule| !former_hosts.iter().any(|host| rule["host"] == host.as_str()));
    }
    if !label.is_empty() {
        ingress["metadata"]["annotations"][REQUEST_ANNOTATION] = label.into();
        ingress["metadata"]["annotations"][REQUEST_CLUSTER_ANNOTATION] = name_of(cluster).into();
    } else if let Some(annotations) = ingress.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) {
        annotations.remove(REQUEST_ANNOTATION);
        annotations.remove(REQUEST_CLUSTER_ANNOTATION);
    }
}

/// Waits until `cluster` has the short name of `settings`, if they have one. Call it before [`deploy`](crate::deploy).
/// `workspace` must be connected to the Cluster's workspace, and `client` to the cluster. With `may_move`, it also takes a
/// name that another cluster of the account has released.
pub async fn claim_short_name(
    workspace: &Client,
    client: &Client,
    cluster: &Cluster,
    settings: &Settings,
    may_move: bool,
) -> Result<(), Error> {
    let Some(label) = settings.short_name.as_deref().filter(|label| !label.is_empty()) else { return Ok(()) };
    let Address { host, .. } =
        Address::of_label(cluster, label).ok_or_else(|| Error::Invalid(crate::NO_INGRESS.to_owned()))?;
    let current = apply::read(client, settings).await?;
    let update = Update::read(Some(client), cluster, settings, jiff::Timestamp::now()).await?;
    apply::check_replacement(client, &update, is_preview(cluster)).await?;
    let desired = update.desired;
    let (name, ingresses) = (&settings.name, client.dynamic(Kind::Ingress.api_kind()));
    let existing = current.get(&(Kind::Ingress, name.clone()));
    let mut labels: Vec<&str> = existing.into_iter().flat_map(|ingress| requested(cluster, ingress)).collect();
    let is_held = cluster.short_hosts().any(|held| held == host);
    if is_held && labels.contains(&label) {
        return Ok(());
    }
    if is_held {
        return Err(Error::Conflict(format!(
            "another app of this cluster has {host}; release it there, or choose another"
        )));
    }
    let set_move_annotation = async |label: Option<&str>| {
        if may_move {
            let patch = Patch::Merge(json!({"metadata": {"annotations": {MOVE_ANNOTATION: label}}}));
            workspace.patch::<Cluster>("", name_of(cluster), &patch).await?;
        }
        Ok::<(), Error>(())
    };
    let mut created = Vec::new();
    let request = async {
        set_move_annotation(Some(label)).await?;
        if let Some(existing) = existing {
            let mut requesting = existing.clone();
            // A copy has the rules of its source's short names, which only the present annotation identifies.
            if labels.is_empty() && existing["metadata"]["annotations"][REQUEST_ANNOTATION].is_string() {
                requesting["spec"] = desired[&(Kind::Ingress, name.clone())]["spec"].clone();
            }
            // The present name serves until the new one is certain.
            labels.push(label);
            requesting["metadata"]["annotations"][REQUEST_ANNOTATION] = labels.join(",").into();
            requesting["metadata"]["annotations"][REQUEST_CLUSTER_ANNOTATION] = name_of(cluster).into();
            ingresses.patch(NAMESPACE, name, &request_patch(&requesting)).await?;
        } else {
            for key in [Kind::Service, Kind::Ingress].map(|kind| (kind, name.clone())) {
                if !current.contains_key(&key) {
                    client.dynamic(key.0.api_kind()).create(NAMESPACE, &desired[&key]).await?;
                    created.push(key.0);
                }
            }
        }
        wait_for_answer(workspace, cluster, &host, may_move).await
    };
    let answer = request.await;
    set_move_annotation(None).await?;
    let Some(cause) = answer? else { return Ok(()) };
    if let Some(existing) = existing {
        ingresses.patch(NAMESPACE, name, &request_patch(existing)).await?;
    }
    for kind in created {
        client.dynamic(kind.api_kind()).delete(NAMESPACE, name, &DeleteOptions::default()).await?;
    }
    Err(Error::Conflict(format!("{cause}. The app is unchanged")))
}

/// Returns the patch that sets the request and the rules of `ingress`.
fn request_patch(ingress: &Value) -> Patch {
    let annotations = &ingress["metadata"]["annotations"];
    let request = json!({
        REQUEST_ANNOTATION: annotations[REQUEST_ANNOTATION],
        REQUEST_CLUSTER_ANNOTATION: annotations[REQUEST_CLUSTER_ANNOTATION],
    });
    Patch::Merge(json!({"metadata": {"annotations": request}, "spec": {"rules": ingress["spec"]["rules"]}}))
}

/// Returns the cause if the cluster does not get the host name.
async fn wait_for_answer(
    workspace: &Client,
    cluster: &Cluster,
    host: &str,
    may_move: bool,
) -> Result<Option<String>, Error> {
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    let mut interval = POLL_INTERVAL;
    while Instant::now() < deadline {
        tokio::time::sleep(interval).await;
        interval = interval.mul_f32(1.2);
        let Some(current) = workspace.get::<Cluster>("", name_of(cluster)).await? else { break };
        if current.short_hosts().any(|held| held == host) {
            return Ok(None);
        }
        // That answer is to an earlier request, which had no permission to move the name.
        let is_outdated = may_move && current.refused_short_hosts().any(|refused| refused == (host, Refusal::Held));
        if let Some(cause) = refusal(&current, host).filter(|_| !is_outdated) {
            return Ok(Some(cause));
        }
    }
    Ok(Some(format!("the server has not assigned {host} within {ANSWER_TIMEOUT:?}")))
}

/// Explains why the server has refused a short name to a cluster, if it has.
pub(crate) fn refusal(cluster: &Cluster, host: &str) -> Option<String> {
    cluster.refused_short_hosts().find(|(refused, _)| *refused == host).map(|(_, refusal)| refusal.describe(host))
}
