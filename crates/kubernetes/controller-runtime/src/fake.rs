//! An in-memory API server for controller tests. It has no validation or defaulting, and implements only resource
//! versions, uids, preconditions, finalizers, status subresources, propagation policies, and wildcard lists and
//! watches.
//!
//! Like the real server, it hosts several clusters, each under `/clusters/<name>`. The wildcard `*` selects them all.

mod store;

use crate::{Body, BoxError, Transport};
use api_values::status::ApiError;
use async_trait::async_trait;
use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full, StreamBody};
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::Arc;
use store::{FakeStore, StorageKey};
use tokio::sync::watch;

/// An in-memory API server. Clones share state.
#[derive(Clone)]
pub struct FakeApi {
    state: Arc<Mutex<FakeStore>>,
    changed: Arc<watch::Sender<u64>>,
}

impl std::fmt::Debug for FakeApi {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FakeApi").finish_non_exhaustive()
    }
}

impl Default for FakeApi {
    fn default() -> Self {
        Self { state: Arc::default(), changed: Arc::new(watch::channel(0).0) }
    }
}

/// A parsed request URI.
struct RequestUri {
    cluster: String,
    /// `v1` or `apps/v1`.
    api_version: String,
    plural: String,
    namespace: String,
    name: String,
    subresource: String,
    query: HashMap<String, String>,
}

impl RequestUri {
    fn parse(uri: &http::Uri) -> Option<Self> {
        let mut segments = uri.path().strip_prefix("/clusters/")?.split('/');
        let cluster = segments.next()?.to_owned();
        let api_version = match segments.next()? {
            "api" => segments.next()?.to_owned(),
            _ => format!("{}/{}", segments.next()?, segments.next()?),
        };
        let mut rest: Vec<&str> = segments.collect();
        let mut namespace = String::new();
        let targets_namespace = rest.len() <= 2 || matches!(rest.get(2), Some(&("status" | "finalize")));
        if rest.first() == Some(&"namespaces") && !targets_namespace {
            namespace = rest[1].to_owned();
            rest.drain(..2);
        }
        let segment = |index: usize| rest.get(index).map(|segment| (*segment).to_owned()).unwrap_or_default();
        let pairs = uri.query().unwrap_or_default().split('&').filter_map(|pair| pair.split_once('='));
        let query = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        Some(Self {
            cluster,
            api_version,
            plural: segment(0),
            namespace,
            name: segment(1),
            subresource: segment(2),
            query,
        })
    }

    fn kind(&self) -> String {
        format!("{}/{}", self.api_version, self.plural)
    }

    fn key(&self) -> StorageKey {
        StorageKey {
            kind: self.kind(),
            cluster: self.cluster.clone(),
            namespace: self.namespace.clone(),
            name: self.name.clone(),
        }
    }
}

impl FakeApi {
    fn lock(&self) -> MutexGuard<'_, FakeStore> {
        self.state.lock()
    }

    /// Discards the event history, so that watches from earlier versions fail with 410 Gone.
    pub fn expire(&self) {
        self.lock().expire();
    }

    fn handle(&self, method: &Method, target: &RequestUri, content_type: &str, body: &[u8]) -> Result<Value, ApiError> {
        let body: Value = if body.is_empty() {
            Value::Null
        } else {
            serde_json::from_slice(body).map_err(|error| ApiError::bad_request(error.to_string()))?
        };
        let key = target.key();
        let mut state = self.lock();
        let result = match (method.as_str(), target.name.is_empty()) {
            ("GET", true) => Ok(state.list(&target.kind(), &target.cluster, &target.namespace)),
            ("GET", false) => state.get(&key),
            ("POST", true) => state.create(key, &target.api_version, body),
            ("PUT", false) => state.update(&key, &target.subresource, body),
            ("PATCH", false) => {
                let mut object = state.get(&key)?;
                if content_type.starts_with("application/json-patch") {
                    // Supports only the operation that the controllers use: replacing a top-level field.
                    for operation in body.as_array().into_iter().flatten() {
                        let field = operation["path"].as_str().unwrap_or_default().trim_start_matches('/').to_owned();
                        object[field] = operation["value"].clone();
                    }
                } else {
                    merge(&mut object, &body);
                }
                state.update(&key, &target.subresource, object)
            }
            ("DELETE", false) => state.delete(&key, &body),
            ("DELETE", true) => {
                for key in state.keys_in(&target.kind(), &target.cluster, &target.namespace) {
                    state.delete(&key, &body)?;
                }
                Ok(json!({"kind": "Status", "status": "Success"}))
            }
            _ => Err(ApiError::method_not_supported("", &target.plural, method.as_str())),
        };
        self.changed.send_replace(state.version());
        result
    }

    fn watch(&self, target: &RequestUri) -> Body {
        let resource_version: u64 =
            target.query.get("resourceVersion").and_then(|version| version.parse().ok()).unwrap_or(0);
        let (state, changed) = (self.state.clone(), self.changed.subscribe());
        let (kind, cluster) = (target.kind(), target.cluster.clone());
        let lines = futures_util::stream::unfold(
            (resource_version, changed, false),
            move |(resource_version, mut changed, finished)| {
                let (state, kind, cluster) = (state.clone(), kind.clone(), cluster.clone());
                async move {
                    if finished {
                        return None;
                    }
                    loop {
                        changed.borrow_and_update();
                        let events = state.lock().events_since(&kind, &cluster, resource_version);
                        match events {
                            Ok((next, lines)) if !lines.is_empty() => {
                                return Some((frame(&lines), (next, changed, false)));
                            }
                            Ok(_) => {}
                            Err(error) => {
                                let line = json!({"type": "ERROR", "object": error.to_status()});
                                return Some((frame(&[line]), (resource_version, changed, true)));
                            }
                        }
                        changed.changed().await.ok()?;
                    }
                }
            },
        );
        Body::new(StreamBody::new(lines))
    }
}

fn frame(lines: &[Value]) -> Result<http_body::Frame<Bytes>, BoxError> {
    let text: String = lines.iter().map(|line| format!("{line}\n")).collect();
    Ok(http_body::Frame::data(Bytes::from(text)))
}

/// Applies a JSON Merge Patch (RFC 7386).
fn merge(target: &mut Value, patch: &Value) {
    let Some(fields) = patch.as_object() else {
        *target = patch.clone();
        return;
    };
    if !target.is_object() {
        *target = json!({});
    }
    for (key, value) in fields {
        if value.is_null() {
            if let Some(target) = target.as_object_mut() {
                target.remove(key);
            }
        } else {
            merge(&mut target[key.as_str()], value);
        }
    }
}

#[async_trait]
impl Transport for FakeApi {
    async fn send(&self, request: Request<Bytes>) -> Result<Response<Body>, BoxError> {
        let target = RequestUri::parse(request.uri()).ok_or("no such path")?;
        if target.query.get("watch").is_some_and(|watch| watch == "true") {
            return Ok(Response::new(self.watch(&target)));
        }
        let content_type = request.headers().get(http::header::CONTENT_TYPE);
        let content_type = content_type.and_then(|value| value.to_str().ok()).unwrap_or_default();
        let (status, body) = match self.handle(request.method(), &target, content_type, request.body()) {
            Ok(body) => (200, body),
            Err(error) => (error.code, error.to_status()),
        };
        let body = Full::new(Bytes::from(body.to_string())).map_err(|never| match never {});
        Ok(Response::builder().status(status).body(Body::new(body))?)
    }
}
