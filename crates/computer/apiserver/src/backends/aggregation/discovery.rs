//! Discovery and the list of OpenAPI documents, with what extension API servers serve.

use super::{Aggregator, Remote};
use crate::discovery::{Discovered, Served};
use crate::flow::wait_on_tenant;
use crate::paths;
use crate::registry::LogicalClusterRecord;
use crate::request::RequestInfo;
use crate::respond;
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use apimachinery::status::ApiError;
use controller_runtime::Body;
use futures_util::{StreamExt as _, stream};
use http::{HeaderMap, Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use std::time::Duration;

/// Extension API servers asked at once.
const AT_ONCE: usize = 8;
/// Longest wait for one of them.
const PATIENCE: Duration = Duration::from_secs(5);
/// Largest document taken from one of them, bytes.
const MAX_DOCUMENT: usize = 4 << 20;

const OPENAPI: &str = "/openapi/v3";

impl Aggregator {
    /// Answers a request for a document with what this server serves, and what is served in the cluster.
    ///
    /// # Errors
    /// When the store fails, or there is no such document.
    pub(crate) async fn describe(
        &self,
        record: &LogicalClusterRecord,
        served: &Served,
        prefix: &str,
        info: &RequestInfo,
        headers: &HeaderMap,
    ) -> Result<Response<Body>, ApiError> {
        let path = info.path.as_str();
        let group = path.strip_prefix("/apis/").filter(|group| !group.contains('/'));
        if path != "/apis" && path != OPENAPI && group.is_none() {
            return paths::answer(served, prefix, info, headers).await;
        }
        let mut remotes: Vec<Remote> = self.remotes(record).await?.into_iter().map(|(remote, _)| remote).collect();
        remotes.retain(|remote| group.is_none_or(|group| remote.group == group));
        if remotes.is_empty() {
            return paths::answer(served, prefix, info, headers).await;
        }
        // The document is another one, so that what the client has of it is compared afterwards.
        let mut fresh = headers.clone();
        fresh.remove(header::IF_NONE_MATCH);
        let (mut document, media_type) = match paths::answer(served, prefix, info, &fresh).await {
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
                for (remote, found) in self.ask(record, remotes, |_| OPENAPI.to_owned()).await {
                    add_document(&mut document, &remote, found.as_ref(), prefix);
                }
            }
            (_, Some("APIGroupDiscoveryList")) => {
                for (remote, found) in self.ask(record, remotes, Remote::path).await {
                    add_resources(&mut document, &remote, found.as_ref());
                }
            }
            (_, Some("APIGroupList")) => remotes.iter().for_each(|remote| add_group(&mut document, remote)),
            _ => remotes.iter().for_each(|remote| add_version(&mut document, remote)),
        }
        let made = Discovered::new(&document);
        let mut response = paths::tagged(headers, &made.etag, "application/json", made.json);
        if let Some(media_type) = media_type {
            response.headers_mut().insert(header::CONTENT_TYPE, media_type);
        }
        response.headers_mut().append(header::VARY, header::HeaderValue::from_static("Accept"));
        Ok(response)
    }

    /// A document of each, in their order; `None` of who does not answer.
    async fn ask(
        &self,
        record: &LogicalClusterRecord,
        remotes: Vec<Remote>,
        path: impl Fn(&Remote) -> String,
    ) -> Vec<(Remote, Option<Value>)> {
        let paths: Vec<String> = remotes.iter().map(path).collect();
        let asked: Vec<_> =
            remotes.into_iter().zip(paths).map(|(remote, path)| self.of(record, remote, path)).collect();
        stream::iter(asked).buffered(AT_ONCE).collect().await
    }

    async fn of(&self, record: &LogicalClusterRecord, remote: Remote, path: String) -> (Remote, Option<Value>) {
        let found = self.document(record, &remote, &path).await;
        if let Err(why) = &found {
            tracing::debug!(why, service = remote.host(), "an extension API server does not describe itself");
        }
        (remote, found.ok())
    }

    /// A document of an extension API server, or why there is none.
    pub(super) async fn document(
        &self,
        record: &LogicalClusterRecord,
        remote: &Remote,
        path: &str,
    ) -> Result<Value, String> {
        let request = Request::get(path).header(header::ACCEPT, "application/json").body(respond::whole(""));
        let user = UserInfo {
            name: "system:kube-aggregator".into(),
            groups: vec![GROUP_MASTERS.into()],
            ..UserInfo::default()
        };
        let work = async {
            let mut request = request.map_err(|error| error.to_string())?;
            super::remote::identify(request.headers_mut(), &user).map_err(|error| error.message)?;
            let response = self.call(record, remote, request).await.map_err(|error| error.message)?;
            if !response.status().is_success() {
                return Err(format!("bad status from https://{}{path}: {}", remote.host(), response.status().as_u16()));
            }
            let body = respond::limited(response.into_body(), MAX_DOCUMENT).collect().await;
            let body = body.map_err(|error| error.to_string())?.to_bytes();
            serde_json::from_slice(&body).map_err(|error| error.to_string())
        };
        let late = || "context deadline exceeded (Client.Timeout exceeded while awaiting headers)".to_owned();
        tokio::time::timeout(PATIENCE, wait_on_tenant(Box::pin(work))).await.unwrap_or_else(|_| Err(late()))
    }
}

fn items<'a>(document: &'a mut Value, field: &str) -> Option<&'a mut Vec<Value>> {
    document.get_mut(field)?.as_array_mut()
}

/// Adds a version to an `APIGroup`, behind those that there are.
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

/// The resources of an `APIResourceList` as aggregated discovery tells them.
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

/// Adds the document of a version to the list of OpenAPI documents, if its server has one.
fn add_document(index: &mut Value, remote: &Remote, theirs: Option<&Value>, prefix: &str) {
    let key = format!("apis/{}", remote.group_version());
    let place = theirs.and_then(|theirs| theirs["paths"][&key]["serverRelativeURL"].as_str());
    if let (Some(place), Some(paths)) = (place, index["paths"].as_object_mut()) {
        paths.entry(key).or_insert_with(|| json!({"serverRelativeURL": format!("{prefix}{place}")}));
    }
}

#[cfg(test)]
mod tests {
    //! What becomes of the documents.

    use super::*;

    fn remote(group: &str, version: &str) -> Remote {
        let service = json!({"namespace": "a", "name": "b"});
        Remote::read(&json!({"spec": {"group": group, "version": version, "service": service}})).unwrap()
    }

    #[test]
    fn groups_come_behind_those_of_the_server() {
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
    fn resources_are_told_as_this_servers_are() {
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
    fn documents_are_below_the_cluster() {
        let mut index = json!({"paths": {}});
        let theirs = json!({"paths": {"apis/g/v1": {"serverRelativeURL": "/openapi/v3/apis/g/v1?hash=1"}}});
        add_document(&mut index, &remote("g", "v1"), Some(&theirs), "/clusters/c");
        add_document(&mut index, &remote("g", "v2"), Some(&theirs), "/clusters/c");
        let url = "/clusters/c/openapi/v3/apis/g/v1?hash=1";
        assert_eq!(index, json!({"paths": {"apis/g/v1": {"serverRelativeURL": url}}}));
    }
}
