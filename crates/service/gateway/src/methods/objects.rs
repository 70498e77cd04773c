//! The methods that apply, edit and delete Kubernetes objects as the cluster's owner.

use super::{Call, elements, omit_nulls, path_segment};
use crate::auth::Caller;
use crate::cluster::ClusterName;
use crate::kubernetes::{check_status, read_json};
use crate::{CliHint as _, Error, ErrorKind, Result, manifest};
use controller_runtime::{Client, Reservation, encode};
use http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const DEFAULT_FIELD_MANAGER: &str = "socialweb-computer";
const EDIT_FIELD_MANAGER: &str = "socialweb-computer-edit";
/// `applyManifests` starts no further object after this time.
const APPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for a kind to be served after its CRD was applied.
const CRD_TIMEOUT: Duration = Duration::from_secs(5);
const CRD_POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ApplyRequest {
    cluster: ClusterName,
    #[serde(alias = "manifests")]
    manifest: Value,
    namespace: Option<String>,
    name: Option<String>,
    field_manager: Option<String>,
    #[serde(default)]
    force: bool,
    #[serde(default)]
    dry_run: bool,
}

impl ApplyRequest {
    /// The objects are charged until the reservation is dropped.
    async fn take_objects(&mut self, caller: &Caller) -> Result<(Vec<Value>, Reservation)> {
        let text = match self.manifest.take() {
            Value::String(text) => text,
            object => object.to_string(),
        };
        manifest::parse(&text, &caller.budget).await
    }

    async fn take_object(&mut self, caller: &Caller) -> Result<(Value, Reservation)> {
        let (objects, reservation) = self.take_objects(caller).await?;
        let [object] = <[Value; 1]>::try_from(objects).map_err(|_| {
            Error::invalid("the manifest must contain one object").with_cli_hint("; use applyManifests for several")
        })?;
        Ok((object, reservation))
    }
}

/// `kubectlApplyServerSide`.
pub(crate) async fn apply_one(Call { caller, input }: Call) -> Result<Value> {
    let mut request: ApplyRequest = input.parse()?;
    let (mut object, _reservation) = request.take_object(&caller).await?;
    for (field, requested) in [("name", &request.name), ("namespace", &request.namespace)] {
        if let Some(requested) = non_empty(requested)
            && default_metadata(&mut object, field, requested)? != requested
        {
            return Err(Error::invalid(format!("{field} differs from the manifest's metadata.{field}")));
        }
    }
    let client = caller.owner_client(&request.cluster).await?;
    let (_, applied) = apply(&client, &request, &mut object, Instant::now()).await?;
    let mut output = reference(&applied);
    for field in ["uid", "resourceVersion", "generation"] {
        output[field] = applied["metadata"][field].clone();
    }
    output["dryRun"] = request.dry_run.into();
    output["object"] = applied;
    Ok(omit_nulls(output))
}

/// `applyManifests`.
pub(crate) async fn apply_all(Call { caller, input }: Call) -> Result<Value> {
    let mut request: ApplyRequest = input.parse()?;
    let (objects, _reservation) = request.take_objects(&caller).await?;
    let cluster = caller.ready_cluster(&request.cluster).await?;
    let started = Instant::now();
    let (mut results, mut discovery_deadline) = (Vec::new(), started);
    for mut object in objects {
        let applied = if started.elapsed() < APPLY_TIMEOUT {
            apply(&caller.client_of(&cluster), &request, &mut object, discovery_deadline).await
        } else {
            Err(ErrorKind::ClusterUnavailable.with("skipped because the earlier objects took too long"))
        };
        if applied.is_ok() && !request.dry_run && object["kind"] == "CustomResourceDefinition" {
            discovery_deadline = Instant::now() + CRD_TIMEOUT;
        }
        let mut result = reference(&object);
        result["outcome"] = match applied {
            Ok((StatusCode::CREATED, _)) => "created".into(),
            Ok(_) => "configured".into(),
            Err(error) => {
                result["error"] = error.message.into();
                "failed".into()
            }
        };
        results.push(result);
    }
    Ok(json!({"results": results}))
}

/// `parseManifest`: returns the one object of a manifest, as `applyManifests` would read it.
pub(crate) async fn parse(Call { caller, input }: Call) -> Result<Value> {
    let mut request: ApplyRequest = input.parse()?;
    caller.cluster(&request.cluster).await?;
    let (object, _reservation) = request.take_object(&caller).await?;
    Ok(Value::from_iter([("object", object)]))
}

/// `updateObject`: replaces an object, unless it has changed since the manifest was read.
pub(crate) async fn update(Call { caller, input }: Call) -> Result<Value> {
    let mut request: ApplyRequest = input.parse()?;
    let client = caller.owner_client(&request.cluster).await?;
    let (mut object, _reservation) = request.take_object(&caller).await?;
    if object["metadata"]["resourceVersion"].as_str().is_none_or(str::is_empty) {
        return Err(Error::invalid(
            "the manifest needs the metadata.resourceVersion that the object had when it was read",
        ));
    }
    let path = object_path(&client, &mut object, non_empty(&request.namespace), Instant::now()).await?;
    edit(&client, Method::PUT, &path, "application/json", &object, request.dry_run).await
}

/// `patchObject`.
pub(crate) async fn patch(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Request {
        patch_type: String,
        patch: Value,
        #[serde(default)]
        dry_run: bool,
    }
    let (client, path) = input.parse::<Target>()?.locate(&caller).await?;
    let Request { patch_type, patch, dry_run } = input.parse()?;
    let content_type = match patch_type.as_str() {
        "merge" => "application/merge-patch+json",
        "json" => "application/json-patch+json",
        "strategic" => "application/strategic-merge-patch+json",
        _ => return Err(Error::invalid("patchType must be merge, json or strategic")),
    };
    edit(&client, Method::PATCH, &path, content_type, &patch, dry_run).await
}

async fn edit(
    client: &Client,
    method: Method,
    path: &str,
    content_type: &str,
    body: &Value,
    dry_run: bool,
) -> Result<Value> {
    let dry_run = if dry_run { "&dryRun=All" } else { "" };
    let path = format!("{path}?fieldValidation=Strict&fieldManager={EDIT_FIELD_MANAGER}{dry_run}");
    let response = client.raw(method, &path, content_type, body.to_string().into()).await?;
    Ok(json!({"object": read_json(client, check_status(client, response).await?).await?}))
}

/// The fields that name an existing object.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Target {
    cluster: ClusterName,
    api_version: String,
    kind: String,
    namespace: Option<String>,
    name: String,
}

impl Target {
    /// Returns a client for the object's cluster, and the object's path.
    async fn locate(self, caller: &Caller) -> Result<(Client, String)> {
        let client = caller.owner_client(&self.cluster).await?;
        let mut object = json!({"apiVersion": self.api_version, "kind": self.kind, "metadata": {"name": self.name}});
        let path = object_path(&client, &mut object, non_empty(&self.namespace), Instant::now()).await?;
        Ok((client, path))
    }
}

/// `deleteObject`.
pub(crate) async fn delete(Call { caller, input }: Call) -> Result<Value> {
    let (client, path) = input.parse::<Target>()?.locate(&caller).await?;
    let options = json!({"apiVersion": "v1", "kind": "DeleteOptions", "propagationPolicy": "Background"});
    let response = client.raw(Method::DELETE, &path, "application/json", options.to_string().into()).await?;
    check_status(&client, response).await?;
    Ok(json!({}))
}

async fn apply(
    client: &Client,
    request: &ApplyRequest,
    object: &mut Value,
    discovery_deadline: Instant,
) -> Result<(StatusCode, Value)> {
    let path = format!(
        "{}?fieldValidation=Strict&fieldManager={}&force={}{}",
        object_path(client, object, non_empty(&request.namespace), discovery_deadline).await?,
        encode(non_empty(&request.field_manager).unwrap_or(DEFAULT_FIELD_MANAGER)),
        request.force,
        if request.dry_run { "&dryRun=All" } else { "" },
    );
    let response = client.raw(Method::PATCH, &path, "application/apply-patch+yaml", object.to_string().into()).await?;
    let response = check_status(client, response).await?;
    Ok((response.status(), read_json(client, response).await?))
}

/// Finds an object's path through discovery, and sets or removes its namespace according to the kind's scope.
async fn object_path(
    client: &Client,
    object: &mut Value,
    default_namespace: Option<&str>,
    discovery_deadline: Instant,
) -> Result<String> {
    let name = path_segment("metadata.name", object["metadata"]["name"].as_str().unwrap_or_default())?;
    let api_version = object["apiVersion"].as_str().unwrap_or_default();
    let prefix = match api_version.split_once('/') {
        Some((group, version)) => {
            format!("/apis/{}/{}", path_segment("apiVersion", group)?, path_segment("apiVersion", version)?)
        }
        None => format!("/api/{}", path_segment("apiVersion", api_version)?),
    };
    let resource = loop {
        match discover(client, &prefix, &object["kind"]).await? {
            Some(resource) => break resource,
            None if Instant::now() < discovery_deadline => tokio::time::sleep(CRD_POLL_INTERVAL).await,
            None => return Err(Error::invalid(format!("the cluster has no kind {} in {api_version}", object["kind"]))),
        }
    };
    let plural = path_segment("the resource name", resource["name"].as_str().unwrap_or_default())?;
    if resource["namespaced"] == true {
        let namespace = default_metadata(object, "namespace", default_namespace.unwrap_or("default"))?;
        return Ok(format!("{prefix}/namespaces/{}/{plural}/{name}", path_segment("metadata.namespace", namespace)?));
    }
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.remove("namespace");
    }
    Ok(format!("{prefix}/{plural}/{name}"))
}

/// Returns the `APIResource` of a kind in the group version at `prefix`.
async fn discover(client: &Client, prefix: &str, kind: &Value) -> Result<Option<Value>> {
    let list: Value = match client.get_json(prefix).await {
        Err(error) if error.is_not_found() => return Ok(None),
        result => result?,
    };
    let is_subresource = |resource: &Value| resource["name"].as_str().is_some_and(|name| name.contains('/'));
    Ok(elements(&list["resources"])
        .iter()
        .find(|resource| resource["kind"] == *kind && !is_subresource(resource))
        .cloned())
}

/// Sets a metadata field if it is missing or empty, and returns its value.
fn default_metadata<'a>(object: &'a mut Value, field: &str, default: &str) -> Result<&'a str> {
    if !matches!(object["metadata"], Value::Null | Value::Object(_)) {
        return Err(Error::invalid("metadata must be an object"));
    }
    let value = &mut object["metadata"][field];
    if value.is_null() || value == "" {
        *value = default.into();
    }
    value.as_str().ok_or_else(|| Error::invalid(format!("metadata.{field} must be a string")))
}

fn non_empty(text: &Option<String>) -> Option<&str> {
    text.as_deref().filter(|text| !text.is_empty())
}

/// Returns the fields that identify an object.
fn reference(object: &Value) -> Value {
    omit_nulls(json!({
        "apiVersion": object["apiVersion"],
        "kind": object["kind"],
        "namespace": object["metadata"]["namespace"].as_str(),
        "name": object["metadata"]["name"].as_str(),
    }))
}
