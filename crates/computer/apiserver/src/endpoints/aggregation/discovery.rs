//! Merges the APIs of extension API servers into discovery and the OpenAPI index.

use super::{Aggregator, Remote};
use crate::concurrency::limiter::wait_on_tenant;
use crate::endpoints::discovery::{ApiDocuments, Document};
use crate::endpoints::paths;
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

const OPENAPI: &str = "/openapi/v3";

impl Aggregator {
    /// Serves a discovery or OpenAPI document, including the cluster's aggregated APIs.
    ///
    /// # Errors
    /// If the store fails or the document does not exist.
    pub(crate) async fn describe(
        &self,
        record: &LogicalClusterRecord,
        served: &ApiDocuments,
        prefix: &str,
        info: &RequestInfo,
        headers: &HeaderMap,
    ) -> Result<Response<Body>, ApiError> {
        let path = info.path.as_str();
        let group = path.strip_prefix("/apis/").filter(|group| !group.contains('/'));
        if path != "/apis" && path != OPENAPI && group.is_none() {
            return paths::serve(served, prefix, info, headers).await;
        }
        let mut remotes: Vec<Remote> = self.remotes(record).await?.into_iter().map(|(remote, _)| remote).collect();
        remotes.retain(|remote| group.is_none_or(|group| remote.group == group));
        if remotes.is_empty() {
            return paths::serve(served, prefix, info, headers).await;
        }
        // Merging changes the ETag, so `If-None-Match` is evaluated afterwards.
        let mut fresh = headers.clone();
        fresh.remove(header::IF_NONE_MATCH);
        let (mut document, media_type) = match paths::serve(served, prefix, info, &fresh).await {
            Ok(response) if response.status() == StatusCode::OK => {
                let media_type = response.headers().get(header::CONTENT_TYPE).cloned();
                let bytes = response.into_body().collect().await.map_err(ApiError::internal)?.to_bytes();
                (serde_json::from_slice(&bytes).map_err(ApiError::internal)?, media_type)
            }
            Err(error) if group.is_none() || error.code != 404 => return Err(error),
            Err(_) => (json!({"kind": "APIGroup", "apiVersion": "v1", "name": group, "versions": []}), None),
            other => return other,
        };
        match (path, document["kind"].as_str()) {
            (OPENAPI, _) => {
                for (remote, found) in self.fetch_all(record, remotes, |_| OPENAPI.to_owned()).await {
                    add_document(&mut document, &remote, found.as_ref(), prefix);
                }
            }
            (_, Some("APIGroupDiscoveryList")) => {
                for (remote, found) in self.fetch_all(record, remotes, Remote::path).await {
                    add_resources(&mut document, &remote, found.as_ref());
                }
            }
            (_, Some("APIGroupList")) => remotes.iter().for_each(|remote| add_group(&mut document, remote)),
            _ => remotes.iter().for_each(|remote| add_version(&mut document, remote)),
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
        record: &LogicalClusterRecord,
        remotes: Vec<Remote>,
        path: impl Fn(&Remote) -> String,
    ) -> Vec<(Remote, Option<Value>)> {
        let paths: Vec<String> = remotes.iter().map(path).collect();
        let fetches: Vec<_> =
            remotes.into_iter().zip(paths).map(|(remote, path)| self.fetch_or_log(record, remote, path)).collect();
        stream::iter(fetches).buffered(MAX_CONCURRENT_REQUESTS).collect().await
    }

    async fn fetch_or_log(
        &self,
        record: &LogicalClusterRecord,
        remote: Remote,
        path: String,
    ) -> (Remote, Option<Value>) {
        let found = self.document(record, &remote, &path).await;
        if let Err(why) = &found {
            tracing::debug!(why, service = remote.host(), "failed to fetch a document from an extension API server");
        }
        (remote, found.ok())
    }

    /// Fetches a JSON document from an extension API server.
    pub(super) async fn document(
        &self,
        record: &LogicalClusterRecord,
        remote: &Remote,
        path: &str,
    ) -> Result<Value, String> {
        let request = Request::get(path).header(header::ACCEPT, "application/json").body(respond::full_body(""));
        let user = UserInfo {
            name: "system:kube-aggregator".into(),
            groups: vec![GROUP_MASTERS.into()],
            ..UserInfo::default()
        };
        let work = async {
            let mut request = request.map_err(|error| error.to_string())?;
            super::remote::set_identity_headers(request.headers_mut(), &user).map_err(|error| error.message)?;
            let response = self.call(record, remote, request).await.map_err(|error| error.message)?;
            if !response.status().is_success() {
                return Err(format!("bad status from https://{}{path}: {}", remote.host(), response.status().as_u16()));
            }
            let body = respond::limited(response.into_body(), MAX_DOCUMENT_BYTES).collect().await;
            let body = body.map_err(|error| error.to_string())?.to_bytes();
            serde_json::from_slice(&body).map_err(|error| error.to_string())
        };
        let timed_out = || "context deadline exceeded (Client.Timeout exceeded while awaiting headers)".to_owned();
        tokio::time::timeout(FETCH_TIMEOUT, wait_on_tenant(Box::pin(work))).await.unwrap_or_else(|_| Err(timed_out()))
    }
}

fn items<'a>(document: &'a mut Value, field: &str) -> Option<&'a mut Vec<Value>> {
    document.get_mut(field)?.as_array_mut()
}

/// Appends a version to an `APIGroup`.
fn add_version(group: &mut Value, remote: &Remote) {
    let version = json!({"groupVersion": remote.group_version(), "version": remote.version});
    let Some(versions) = items(group, "versions") else { return };
    if !versions.contains(&version) {
        versions.push(version.clone());
    }
    if group["preferredVersion"].is_null() {
        group["preferredVersion"] = version;
    }
}

/// Adds a version to an `APIGroupList`.
fn add_group(list: &mut Value, remote: &Remote) {
    let Some(groups) = items(list, "groups") else { return };
    if !groups.iter().any(|group| group["name"] == *remote.group) {
        groups.push(json!({"name": remote.group, "versions": []}));
    }
    groups.iter_mut().filter(|group| group["name"] == *remote.group).for_each(|group| add_version(group, remote));
}

/// Adds a version with its resources to an `APIGroupDiscoveryList`.
fn add_resources(list: &mut Value, remote: &Remote, resources: Option<&Value>) {
    let Some(groups) = items(list, "items") else { return };
    if !groups.iter().any(|group| group["metadata"]["name"] == *remote.group) {
        groups.push(json!({"metadata": {"name": remote.group}, "versions": []}));
    }
    let Some(group) = groups.iter_mut().find(|group| group["metadata"]["name"] == *remote.group) else { return };
    let Some(versions) = items(group, "versions") else { return };
    if versions.iter().all(|version| version["version"] != *remote.version) {
        versions.push(match resources {
            Some(list) => {
                json!({"version": remote.version, "freshness": "Current", "resources": aggregated(remote, list)})
            }
            None => json!({"version": remote.version, "freshness": "Stale"}),
        });
    }
}

/// Converts an `APIResourceList` to the format of aggregated discovery.
fn aggregated(remote: &Remote, list: &Value) -> Vec<Value> {
    let mut found: Vec<Value> = Vec::new();
    for resource in list["resources"].as_array().into_iter().flatten() {
        let or = |field: &str, otherwise: &str| match resource[field].as_str() {
            Some(text) if !text.is_empty() => text.to_owned(),
            _ => otherwise.to_owned(),
        };
        let kind = json!({
            "group": or("group", &remote.group), "version": or("version", &remote.version), "kind": resource["kind"],
        });
        let name = resource["name"].as_str().unwrap_or_default();
        if let Some((parent, name)) = name.split_once('/') {
            let subresource = json!({"subresource": name, "responseKind": kind, "verbs": resource["verbs"]});
            let Some(parent) = found.iter_mut().find(|known| known["resource"] == parent) else { continue };
            match items(parent, "subresources") {
                Some(known) => known.push(subresource),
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
        found.push(entry);
    }
    found
}

/// Adds a group version to the OpenAPI v3 index, if its server has a document for it.
fn add_document(index: &mut Value, remote: &Remote, remote_index: Option<&Value>, prefix: &str) {
    let key = format!("apis/{}", remote.group_version());
    let url = remote_index.and_then(|remote_index| remote_index["paths"][&key]["serverRelativeURL"].as_str());
    if let (Some(url), Some(paths)) = (url, index["paths"].as_object_mut()) {
        paths.entry(key).or_insert_with(|| json!({"serverRelativeURL": format!("{prefix}{url}")}));
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn remote(group: &str, version: &str) -> Remote {
        let service = json!({"namespace": "a", "name": "b"});
        Remote::read(&json!({"spec": {"group": group, "version": version, "service": service}})).unwrap()
    }

    #[test]
    fn aggregated_groups_follow_local_groups() {
        let own = json!({"groupVersion": "g/v1", "version": "v1"});
        let mut list = json!({"groups": [{"name": "g", "versions": [own], "preferredVersion": own}]});
        for version in [remote("g", "v2"), remote("h", "v1"), remote("h", "v1")] {
            add_group(&mut list, &version);
        }
        let (second, third) =
            (json!({"groupVersion": "g/v2", "version": "v2"}), json!({"groupVersion": "h/v1", "version": "v1"}));
        let expected = json!([
            {"name": "g", "versions": [own, second], "preferredVersion": own},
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
        add_resources(&mut list, &remote("g", "v1"), Some(&resources));
        add_resources(&mut list, &remote("g", "v2"), None);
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
        let remote_index = json!({"paths": {"apis/g/v1": {"serverRelativeURL": "/openapi/v3/apis/g/v1?hash=1"}}});
        add_document(&mut index, &remote("g", "v1"), Some(&remote_index), "/clusters/c");
        add_document(&mut index, &remote("g", "v2"), Some(&remote_index), "/clusters/c");
        let url = "/clusters/c/openapi/v3/apis/g/v1?hash=1";
        assert_eq!(index, json!({"paths": {"apis/g/v1": {"serverRelativeURL": url}}}));
    }
}
