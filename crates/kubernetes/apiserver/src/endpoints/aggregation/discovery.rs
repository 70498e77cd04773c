//! Merges the APIs of extension API servers into discovery and the OpenAPI index.

use super::{Aggregator, ExtensionServer, REPLACEABLE_GROUP};
use crate::concurrency::limiter::release_seat_during;
use crate::endpoints::discovery::{ApiDocuments, Document};
use crate::endpoints::{paths, resource_metrics};
use crate::http_util::respond;
use crate::request::RequestInfo;
use crate::storage::LogicalClusterRecord;
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use apimachinery::status::ApiError;
use controller_runtime::Body;
use futures_util::{StreamExt as _, stream};
use http::{HeaderMap, Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use std::time::Duration;

const MAX_CONCURRENT_REQUESTS: usize = 8;
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_DOCUMENT_BYTES: usize = 4 << 20;

const OPENAPI_V3_PATH: &str = "/openapi/v3";

impl Aggregator {
    /// Serves a discovery or OpenAPI document, including the cluster's aggregated APIs.
    ///
    /// # Errors
    /// If the store fails or the document does not exist.
    pub(crate) async fn serve_discovery(
        &self,
        cluster_record: &LogicalClusterRecord,
        local_documents: &ApiDocuments,
        prefix: &str,
        info: &RequestInfo,
        headers: &HeaderMap,
    ) -> Result<Response<Body>, ApiError> {
        let path = info.path.as_str();
        let group = path.strip_prefix("/apis/").filter(|group| !group.contains('/'));
        if path != "/apis" && path != OPENAPI_V3_PATH && group.is_none() {
            return paths::serve(local_documents, prefix, info, headers).await;
        }
        let mut backends: Vec<ExtensionServer> =
            self.backends(cluster_record).await?.into_iter().map(|(backend, _)| backend).collect();
        backends.extend(self.built_in_metrics(cluster_record).filter(|_| path != OPENAPI_V3_PATH));
        backends.retain(|backend| group.is_none_or(|group| backend.group == group));
        if backends.is_empty() {
            return paths::serve(local_documents, prefix, info, headers).await;
        }
        // Merging changes the ETag, so `If-None-Match` is evaluated afterwards.
        let mut unconditional_headers = headers.clone();
        unconditional_headers.remove(header::IF_NONE_MATCH);
        let (mut document, media_type) = match paths::serve(local_documents, prefix, info, &unconditional_headers).await
        {
            Ok(response) if response.status() == StatusCode::OK => {
                let media_type = response.headers().get(header::CONTENT_TYPE).cloned();
                let bytes = response.into_body().collect().await.map_err(ApiError::internal)?.to_bytes();
                (serde_json::from_slice(&bytes).map_err(ApiError::internal)?, media_type)
            }
            Err(error) if group.is_none() || error.code != 404 => return Err(error),
            Err(_) => (json!({"kind": "APIGroup", "apiVersion": "v1", "name": group, "versions": []}), None),
            other => return other,
        };
        if backends.iter().any(|backend| backend.group == REPLACEABLE_GROUP) {
            let (custom, _) = self.registry.storage().custom_kinds(cluster_record).await?;
            let custom = custom.iter().filter(|kind| kind.gvk.group == REPLACEABLE_GROUP);
            let versions: Vec<&str> = custom.map(|kind| kind.gvk.version.as_str()).collect();
            retain_versions(&mut document, REPLACEABLE_GROUP, &versions);
        }
        match (path, document["kind"].as_str()) {
            (OPENAPI_V3_PATH, _) => {
                for (backend, fetched) in self.fetch_all(cluster_record, backends, |_| OPENAPI_V3_PATH.to_owned()).await
                {
                    add_document(&mut document, &backend, fetched.as_ref(), prefix);
                }
            }
            (_, Some("APIGroupDiscoveryList")) => {
                for (backend, fetched) in self.fetch_all(cluster_record, backends, ExtensionServer::path).await {
                    add_resources(&mut document, &backend, fetched.as_ref());
                }
            }
            (_, Some("APIGroupList")) => backends.iter().for_each(|backend| add_group(&mut document, backend)),
            _ => backends.iter().for_each(|backend| add_version(&mut document, backend)),
        }
        let generated = Document::new(&document);
        let mut response = paths::with_etag(headers, &generated.etag, "application/json", generated.json);
        if let Some(media_type) = media_type {
            response.headers_mut().insert(header::CONTENT_TYPE, media_type);
        }
        response.headers_mut().append(header::VARY, header::HeaderValue::from_static("Accept"));
        Ok(response)
    }

    /// Fetches a document from each server, preserving their order. A failed fetch yields `None`.
    async fn fetch_all(
        &self,
        cluster_record: &LogicalClusterRecord,
        backends: Vec<ExtensionServer>,
        path: impl Fn(&ExtensionServer) -> String,
    ) -> Vec<(ExtensionServer, Option<Value>)> {
        let paths: Vec<String> = backends.iter().map(path).collect();
        let fetches: Vec<_> = backends
            .into_iter()
            .zip(paths)
            .map(|(backend, path)| self.fetch_or_log(cluster_record, backend, path))
            .collect();
        stream::iter(fetches).buffered(MAX_CONCURRENT_REQUESTS).collect().await
    }

    async fn fetch_or_log(
        &self,
        cluster_record: &LogicalClusterRecord,
        backend: ExtensionServer,
        path: String,
    ) -> (ExtensionServer, Option<Value>) {
        if backend.is_built_in {
            return (backend, Some(resource_metrics::resource_list()));
        }
        let fetched = self.fetch_document(cluster_record, &backend, &path).await;
        if let Err(error) = &fetched {
            tracing::debug!(error, service = backend.host(), "failed to fetch a document from an extension API server");
        }
        (backend, fetched.ok())
    }

    /// Fetches a JSON document from an extension API server.
    pub(super) async fn fetch_document(
        &self,
        cluster_record: &LogicalClusterRecord,
        backend: &ExtensionServer,
        path: &str,
    ) -> Result<Value, String> {
        let request = Request::get(path).header(header::ACCEPT, "application/json").body(respond::full_body(""));
        let user = UserInfo {
            name: "system:kube-aggregator".into(),
            groups: vec![GROUP_MASTERS.into()],
            ..UserInfo::default()
        };
        let fetch = async {
            let mut request = request.map_err(|error| error.to_string())?;
            super::remote::set_identity_headers(request.headers_mut(), &user).map_err(|error| error.message)?;
            let response = self.call(cluster_record, backend, request).await.map_err(|error| error.message)?;
            if !response.status().is_success() {
                return Err(format!(
                    "bad status from https://{}{path}: {}",
                    backend.host(),
                    response.status().as_u16()
                ));
            }
            let body = respond::limit_body(response.into_body(), MAX_DOCUMENT_BYTES).collect().await;
            let body = body.map_err(|error| error.to_string())?.to_bytes();
            serde_json::from_slice(&body).map_err(|error| error.to_string())
        };
        let timed_out = || "context deadline exceeded (Client.Timeout exceeded while awaiting headers)".to_owned();
        // Give up the request's concurrency slot (seat) while waiting, so that a slow backend cannot block other
        // clusters.
        tokio::time::timeout(FETCH_TIMEOUT, release_seat_during(Box::pin(fetch)))
            .await
            .unwrap_or_else(|_| Err(timed_out()))
    }
}

fn array_mut<'a>(document: &'a mut Value, field: &str) -> Option<&'a mut Vec<Value>> {
    document.get_mut(field)?.as_array_mut()
}

/// Removes all versions of a group but `kept` from a discovery document or the OpenAPI v3 index.
fn retain_versions(document: &mut Value, group: &str, kept: &[&str]) {
    if let Some(paths) = document.get_mut("paths").and_then(Value::as_object_mut) {
        let prefix = format!("apis/{group}/");
        paths.retain(|path, _| path.strip_prefix(&prefix).is_none_or(|version| kept.contains(&version)));
    }
    for list in ["groups", "items"] {
        array_mut(document, list).into_iter().flatten().for_each(|entry| retain_versions(entry, group, kept));
    }
    if (document["name"] == group || document["metadata"]["name"] == group)
        && let Some(versions) = array_mut(document, "versions")
    {
        versions.retain(|entry| kept.iter().any(|version| entry["version"] == *version));
        let first = versions.first().cloned().unwrap_or_default();
        if let Some(preferred) = document.get_mut("preferredVersion") {
            *preferred = first;
        }
    }
}

/// Appends a version to an `APIGroup`.
fn add_version(group: &mut Value, backend: &ExtensionServer) {
    let version = json!({"groupVersion": backend.group_version(), "version": backend.version});
    let Some(versions) = array_mut(group, "versions") else { return };
    if !versions.contains(&version) {
        versions.push(version.clone());
    }
    if group["preferredVersion"].is_null() {
        group["preferredVersion"] = version;
    }
}

/// Adds a version to an `APIGroupList`.
fn add_group(list: &mut Value, backend: &ExtensionServer) {
    let Some(groups) = array_mut(list, "groups") else { return };
    if !groups.iter().any(|group| group["name"] == *backend.group) {
        groups.push(json!({"name": backend.group, "versions": []}));
    }
    groups.iter_mut().filter(|group| group["name"] == *backend.group).for_each(|group| add_version(group, backend));
}

/// Adds a version with its resources to an `APIGroupDiscoveryList`.
fn add_resources(list: &mut Value, backend: &ExtensionServer, resources: Option<&Value>) {
    let Some(groups) = array_mut(list, "items") else { return };
    if !groups.iter().any(|group| group["metadata"]["name"] == *backend.group) {
        groups.push(json!({"metadata": {"name": backend.group}, "versions": []}));
    }
    let Some(group) = groups.iter_mut().find(|group| group["metadata"]["name"] == *backend.group) else { return };
    let Some(versions) = array_mut(group, "versions") else { return };
    if versions.iter().all(|version| version["version"] != *backend.version) {
        versions.push(match resources {
            Some(list) => {
                let resources = to_aggregated_resources(backend, list);
                json!({"version": backend.version, "freshness": "Current", "resources": resources})
            }
            None => json!({"version": backend.version, "freshness": "Stale"}),
        });
    }
}

/// Converts an `APIResourceList` to the format of aggregated discovery.
fn to_aggregated_resources(backend: &ExtensionServer, list: &Value) -> Vec<Value> {
    let mut entries: Vec<Value> = Vec::new();
    for resource in list["resources"].as_array().into_iter().flatten() {
        let field_or = |field: &str, default: &str| match resource[field].as_str() {
            Some(text) if !text.is_empty() => text.to_owned(),
            _ => default.to_owned(),
        };
        let kind = json!({
            "group": field_or("group", &backend.group), "version": field_or("version", &backend.version),
            "kind": resource["kind"],
        });
        let name = resource["name"].as_str().unwrap_or_default();
        if let Some((parent, name)) = name.split_once('/') {
            let subresource = json!({"subresource": name, "responseKind": kind, "verbs": resource["verbs"]});
            let Some(parent) = entries.iter_mut().find(|existing| existing["resource"] == parent) else { continue };
            match array_mut(parent, "subresources") {
                Some(existing) => existing.push(subresource),
                None => parent["subresources"] = json!([subresource]),
            }
            continue;
        }
        let mut entry = json!({
            "resource": name, "responseKind": kind, "verbs": resource["verbs"],
            "scope": if resource["namespaced"] == true { "Namespaced" } else { "Cluster" },
            "singularResource": resource["singularName"],
        });
        for optional in ["shortNames", "categories"] {
            if let Some(value) = resource.get(optional) {
                entry[optional] = value.clone();
            }
        }
        entries.push(entry);
    }
    entries
}

/// Adds a group version to the OpenAPI v3 index, if its server has a document for it.
fn add_document(index: &mut Value, backend: &ExtensionServer, backend_index: Option<&Value>, prefix: &str) {
    let key = format!("apis/{}", backend.group_version());
    let url = backend_index.and_then(|backend_index| backend_index["paths"][&key]["serverRelativeURL"].as_str());
    if let (Some(url), Some(paths)) = (url, index["paths"].as_object_mut()) {
        paths.entry(key).or_insert_with(|| json!({"serverRelativeURL": format!("{prefix}{url}")}));
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn test_backend(group: &str, version: &str) -> ExtensionServer {
        let service = json!({"namespace": "a", "name": "b"});
        ExtensionServer::parse(&json!({"spec": {"group": group, "version": version, "service": service}})).unwrap()
    }

    #[test]
    fn aggregated_groups_follow_local_groups() {
        let local_version = json!({"groupVersion": "g/v1", "version": "v1"});
        let mut list =
            json!({"groups": [{"name": "g", "versions": [local_version], "preferredVersion": local_version}]});
        for version in [test_backend("g", "v2"), test_backend("h", "v1"), test_backend("h", "v1")] {
            add_group(&mut list, &version);
        }
        let (second, third) =
            (json!({"groupVersion": "g/v2", "version": "v2"}), json!({"groupVersion": "h/v1", "version": "v1"}));
        let expected = json!([
            {"name": "g", "versions": [local_version, second], "preferredVersion": local_version},
            {"name": "h", "versions": [third], "preferredVersion": third},
        ]);
        assert_eq!(list["groups"], expected);
    }

    #[test]
    fn resource_lists_are_converted_to_aggregated_discovery() {
        let resources = json!({"resources": [
            {"name": "things", "singularName": "thing", "namespaced": true, "kind": "Thing", "verbs": ["get"],
             "shortNames": ["th"]},
            {"name": "things/scale", "singularName": "", "namespaced": true, "group": "autoscaling", "version": "v1",
             "kind": "Scale", "verbs": ["get", "update"]},
        ]});
        let mut list = json!({"items": []});
        add_resources(&mut list, &test_backend("g", "v1"), Some(&resources));
        add_resources(&mut list, &test_backend("g", "v2"), None);
        let thing = json!({
            "resource": "things", "singularResource": "thing", "scope": "Namespaced", "verbs": ["get"],
            "shortNames": ["th"], "responseKind": {"group": "g", "version": "v1", "kind": "Thing"},
            "subresources": [{
                "subresource": "scale", "verbs": ["get", "update"],
                "responseKind": {"group": "autoscaling", "version": "v1", "kind": "Scale"},
            }],
        });
        let versions = json!([
            {"version": "v1", "freshness": "Current", "resources": [thing]},
            {"version": "v2", "freshness": "Stale"},
        ]);
        assert_eq!(list["items"], json!([{"metadata": {"name": "g"}, "versions": versions}]));
    }

    #[test]
    fn openapi_urls_get_the_cluster_prefix() {
        let mut index = json!({"paths": {}});
        let backend_index = json!({"paths": {"apis/g/v1": {"serverRelativeURL": "/openapi/v3/apis/g/v1?hash=1"}}});
        add_document(&mut index, &test_backend("g", "v1"), Some(&backend_index), "/clusters/c");
        add_document(&mut index, &test_backend("g", "v2"), Some(&backend_index), "/clusters/c");
        let url = "/clusters/c/openapi/v3/apis/g/v1?hash=1";
        assert_eq!(index, json!({"paths": {"apis/g/v1": {"serverRelativeURL": url}}}));
    }
}
