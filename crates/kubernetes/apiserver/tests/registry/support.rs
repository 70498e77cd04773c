//! Test harness: a registry with two clusters, and requests written as `verb /path?query`.

use apimachinery::auth::UserInfo;
use apimachinery::builtin::base::{BaseParams, objects};
use apimachinery::definition::GroupResource;
use apimachinery::protobuf;
use apimachinery::status::ApiError;
use apiserver::pki;
use apiserver::registry::{LogicalClusterKind, Options, Registry};
use apiserver::request::{ClusterScope, RequestContext, RequestInfo, ResourceRequest};
use async_trait::async_trait;
use bytes::Bytes;
use controller_runtime::Body;
use http::{HeaderMap, HeaderValue, Response};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use store::{Commit, Entry, KeyRange, Memory, Op, RangeOptions, RangeResult, Revision, Store, Txn, WatchStream};
use test_support::WAIT_TIMEOUT;

/// An in-memory store that counts reads and can simulate a full or slow disk.
pub(crate) struct TestStore {
    inner: Memory,
    is_full: AtomicBool,
    is_slow: AtomicBool,
    reads: AtomicUsize,
}

impl TestStore {
    pub(crate) fn set_full(&self, is_full: bool) {
        self.is_full.store(is_full, Ordering::SeqCst);
    }

    /// Adds latency to every commit.
    pub(crate) fn set_slow(&self, is_slow: bool) {
        self.is_slow.store(is_slow, Ordering::SeqCst);
    }

    /// Returns the number of point and range reads so far.
    pub(crate) fn reads(&self) -> usize {
        self.reads.load(Ordering::SeqCst)
    }
}

#[async_trait]
impl Store for TestStore {
    async fn get(&self, key: &[u8], revision: Option<Revision>) -> Result<Option<Entry>, store::Error> {
        self.reads.fetch_add(1, Ordering::SeqCst);
        self.inner.get(key, revision).await
    }
    async fn range(&self, range: &KeyRange, options: RangeOptions) -> Result<RangeResult, store::Error> {
        self.reads.fetch_add(1, Ordering::SeqCst);
        self.inner.range(range, options).await
    }
    async fn commit(&self, txn: Txn) -> Result<Commit, store::Error> {
        if self.is_full.load(Ordering::SeqCst) {
            return Err(store::Error::OutOfSpace);
        }
        if self.is_slow.load(Ordering::SeqCst) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        self.inner.commit(txn).await
    }
    async fn watch(&self, range: &KeyRange, after: Revision) -> Result<WatchStream, store::Error> {
        self.inner.watch(range, after).await
    }
    async fn compact(&self, revision: Revision) -> Result<(), store::Error> {
        self.inner.compact(revision).await
    }
    fn revision(&self) -> Revision {
        self.inner.revision()
    }
    fn compacted(&self) -> Revision {
        self.inner.compacted()
    }
}

/// A decoded response.
#[derive(Debug)]
pub(crate) struct TestResponse {
    pub(crate) code: u16,
    pub(crate) media_type: String,
    pub(crate) body: Value,
    pub(crate) warnings: Vec<String>,
}

impl TestResponse {
    /// Asserts the status code and returns the body.
    #[track_caller]
    pub(crate) fn expect(self, code: u16) -> Value {
        assert_eq!(self.code, code, "{}", self.body);
        self.body
    }

    /// Asserts the status code and reason, and returns the error message.
    #[track_caller]
    pub(crate) fn expect_error(self, code: u16, reason: &str) -> String {
        assert_eq!((self.code, self.body["reason"].as_str()), (code, Some(reason)), "{}", self.body);
        self.body["message"].as_str().unwrap().to_owned()
    }
}

pub(crate) struct Harness {
    pub(crate) registry: Registry,
    pub(crate) store: Arc<TestStore>,
}

pub(crate) fn options() -> Options {
    let cluster_resource = GroupResource { group: api::GROUP.into(), resource: "clusters".into() };
    // Test webhooks listen on loopback.
    let webhook_networks = vec!["127.0.0.0/8".parse().unwrap()];
    // `hosts` names the resource whose objects each get their own Kubernetes API.
    Options { hosts: Some(cluster_resource), webhook_networks, ..Options::default() }
}

impl Harness {
    /// Creates the clusters `a` and `b`, and `root`, which is a *workspace*: an API that also serves Cluster objects.
    pub(crate) async fn new() -> Self {
        Self::with(options(), store::memory::Options::default()).await
    }

    pub(crate) async fn with(options: Options, store_options: store::memory::Options) -> Self {
        let store = Arc::new(TestStore {
            inner: Memory::new(store_options),
            is_full: AtomicBool::default(),
            is_slow: AtomicBool::default(),
            reads: AtomicUsize::new(0),
        });
        let definitions = apimachinery::builtin::definitions().into_iter().chain(api::definitions()).collect();
        let base = objects(&BaseParams {
            root_ca_pem: "PEM".into(),
            kubernetes_ip: Ipv4Addr::new(10, 96, 0, 1),
            dns_ip: Ipv4Addr::new(10, 96, 0, 10),
            api_server: (Ipv4Addr::new(10, 0, 2, 2), 6443).into(),
            service_network: (Ipv4Addr::new(10, 96, 0, 0), 16),
        });
        let registry = Registry::open(store.clone(), definitions, base, options).unwrap();
        for (name, kind) in [
            ("root", LogicalClusterKind::Workspace),
            ("a", LogicalClusterKind::Cluster),
            ("b", LogicalClusterKind::Cluster),
        ] {
            let ca = pki::new_client_authority(name).unwrap();
            registry.create_logical_cluster(name, kind, ca).await.unwrap();
        }
        Self { registry, store }
    }

    /// Sends `verb /path?query` to a cluster, or to all clusters if `cluster` is `*`.
    pub(crate) async fn send_raw(
        &self,
        cluster: &str,
        request_line: &str,
        headers: &[(&'static str, &str)],
        body: impl Into<Bytes>,
    ) -> Result<Response<Body>, ApiError> {
        let context = RequestContext {
            info: parse_request_line(cluster, request_line),
            user: UserInfo::anonymous(),
            create_refusal: None,
            signer: None,
            notes: Default::default(),
        };
        let mut header_map = HeaderMap::new();
        for (name, value) in headers {
            header_map.append(*name, HeaderValue::from_str(value).unwrap());
        }
        self.registry.serve(&context, &header_map, body.into()).await
    }

    pub(crate) async fn send(
        &self,
        cluster: &str,
        request_line: &str,
        headers: &[(&'static str, &str)],
        body: impl Into<Bytes>,
    ) -> TestResponse {
        match self.send_raw(cluster, request_line, headers, body).await {
            Ok(response) => {
                let code = response.status().as_u16();
                let warnings = response.headers().get_all("warning").iter();
                let warnings = warnings.map(|warning| warning.to_str().unwrap().to_owned()).collect();
                let media_type = response.headers()["content-type"].to_str().unwrap().to_owned();
                let bytes = response.into_body().collect().await.unwrap().to_bytes();
                let body = match media_type.as_str() {
                    "application/yaml" => yaml_serde::from_slice(&bytes).unwrap(),
                    protobuf::MEDIA_TYPE => protobuf::decode(&bytes).unwrap(),
                    _ => serde_json::from_slice(&bytes).unwrap(),
                };
                TestResponse { code, media_type, body, warnings }
            }
            Err(error) => {
                let (code, body) = (error.code, error.to_status());
                TestResponse { code, media_type: String::new(), body, warnings: Vec::new() }
            }
        }
    }

    /// Sends a request with a JSON body, or with none for null.
    pub(crate) async fn call(&self, cluster: &str, request_line: &str, body: Value) -> TestResponse {
        let body = if body.is_null() { Vec::new() } else { serde_json::to_vec(&body).unwrap() };
        self.send(cluster, request_line, &[("content-type", "application/json")], body).await
    }

    /// Sends a patch; its type is `json`, `merge`, `strategic` or `apply`.
    pub(crate) async fn patch(&self, cluster: &str, path: &str, patch_type: &str, body: Value) -> TestResponse {
        let media_type = match patch_type {
            "json" => "application/json-patch+json",
            "merge" => "application/merge-patch+json",
            "apply" => "application/apply-patch+yaml",
            "strategic" => "application/strategic-merge-patch+json",
            other => panic!("{other}"),
        };
        self.send(cluster, &format!("patch {path}"), &[("content-type", media_type)], body.to_string()).await
    }

    /// Returns the store's current revision.
    pub(crate) fn store_revision(&self) -> u64 {
        self.store.revision().0
    }

    /// Returns every key in the store, with its value.
    pub(crate) async fn store_content(&self) -> BTreeMap<String, Bytes> {
        let entries = self.store.range(&KeyRange::prefix(""), RangeOptions::default()).await.unwrap().entries;
        entries.into_iter().map(|entry| (String::from_utf8(entry.key.to_vec()).unwrap(), entry.value)).collect()
    }

    /// Writes to the store without the registry, as an earlier release or a faulty disk did.
    pub(crate) async fn put_raw(&self, key: &str, value: impl Into<Bytes>) {
        let ops = vec![Op::Put { key: key.to_owned().into(), value: value.into() }];
        self.store.commit(Txn { conditions: Vec::new(), ops }).await.unwrap();
    }

    /// Starts a watch.
    pub(crate) async fn watch(&self, cluster: &str, path: &str) -> Watch {
        self.watch_as(cluster, path, "application/json").await
    }

    pub(crate) async fn watch_as(&self, cluster: &str, path: &str, accept: &str) -> Watch {
        let response =
            self.send_raw(cluster, &format!("watch {path}"), &[("accept", accept)], Bytes::new()).await.unwrap();
        let is_protobuf = response.headers()["content-type"] == "application/vnd.kubernetes.protobuf;stream=watch";
        Watch { body: response.into_body(), buffer: Vec::new(), is_protobuf }
    }
}

/// A watch in progress.
pub(crate) struct Watch {
    body: Body,
    buffer: Vec<u8>,
    is_protobuf: bool,
}

impl Watch {
    /// The next event; `None` when the watch has ended.
    pub(crate) async fn next(&mut self) -> Option<Value> {
        loop {
            if self.is_protobuf
                && let Some((length, rest)) = self.buffer.split_first_chunk()
                && let Some(event) = rest.get(..u32::from_be_bytes(*length) as usize)
            {
                // The event contains its type, followed by the object in its own envelope.
                let event_type = std::str::from_utf8(&event[2..][..usize::from(event[1])]).unwrap();
                let object_offset = event.windows(4).position(|bytes| bytes == b"k8s\0").unwrap();
                let decoded = json!({"type": event_type, "object": protobuf::decode(&event[object_offset..]).unwrap()});
                self.buffer.drain(..length.len() + event.len());
                return Some(decoded);
            }
            let newline = self.buffer.iter().position(|byte| *byte == b'\n').filter(|_| !self.is_protobuf);
            if let Some(line_end) = newline {
                let event_line: Vec<u8> = self.buffer.drain(..=line_end).collect();
                return Some(serde_json::from_slice(&event_line).unwrap());
            }
            let frame = tokio::time::timeout(WAIT_TIMEOUT, self.body.frame()).await.expect("an event in time")?;
            self.buffer.extend_from_slice(&frame.unwrap().into_data().unwrap());
        }
    }

    /// The next event as `TYPE name`.
    pub(crate) async fn next_summary(&mut self) -> String {
        let event = self.next().await.expect("an event");
        let name = event["object"]["metadata"]["name"].as_str().unwrap_or_default();
        format!("{} {name}", event["type"].as_str().unwrap())
    }
}

fn parse_request_line(cluster: &str, request_line: &str) -> RequestInfo {
    let (verb, rest) = request_line.split_once(' ').unwrap();
    let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
    let mut parts = path.trim_start_matches('/').split('/').collect::<Vec<_>>();
    let (group, version) = match parts.remove(0) {
        "api" => (String::new(), parts.remove(0).to_owned()),
        _ => (parts.remove(0).to_owned(), parts.remove(0).to_owned()),
    };
    let mut namespace = None;
    if parts[0] == "namespaces" && parts.len() > 2 && !matches!(parts[2], "status" | "finalize") {
        namespace = Some(parts[1].to_owned());
        parts.drain(..2);
    }
    let mut parts = parts.into_iter().map(str::to_owned);
    let resource = ResourceRequest {
        group,
        version,
        resource: parts.next().unwrap(),
        namespace,
        name: parts.next(),
        subresource: parts.next(),
    };
    let query = query.split('&').filter_map(|pair| pair.split_once('='));
    RequestInfo {
        cluster: if cluster == "*" { ClusterScope::Every } else { ClusterScope::One(cluster.into()) },
        verb: verb.into(),
        path: path.into(),
        resource: Some(resource),
        query: query.map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
    }
}

pub(crate) const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
pub(crate) const PODS: &str = "/api/v1/namespaces/default/pods";
pub(crate) const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

pub(crate) const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// A CRD of the cluster-scoped kind Thing, which accepts any content.
pub(crate) fn thing_crd(group: &str) -> Value {
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("things.{group}"), "annotations": {"api-approved.kubernetes.io": "unapproved"}},
        "spec": {
            "group": group, "scope": "Cluster", "names": {"plural": "things", "kind": "Thing"},
            "versions": [{
                "name": "v1", "served": true, "storage": true,
                "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}},
            }],
        },
    })
}

pub(crate) fn config_map(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"k": "v"}})
}

pub(crate) fn labelled_config_map(name: &str, app: &str) -> Value {
    let mut object = config_map(name);
    object["metadata"]["labels"] = json!({"app": app});
    object
}

pub(crate) fn pod(name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": "x"}},
        "spec": {"containers": [{"name": "c", "image": "busybox"}]},
    })
}

pub(crate) fn deployment(name: &str) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
        "spec": {
            "replicas": 1, "selector": {"matchLabels": {"app": "x"}},
            "template": {
                "metadata": {"labels": {"app": "x"}},
                "spec": {"containers": [{"name": "c", "image": "busybox"}]},
            },
        },
    })
}

/// Returns the names of a list's items, in order.
pub(crate) fn names(list: &Value) -> Vec<String> {
    let items = list["items"].as_array().unwrap().iter();
    items.map(|item| item["metadata"]["name"].as_str().unwrap().to_owned()).collect()
}

pub(crate) fn resource_version(object: &Value) -> String {
    object["metadata"]["resourceVersion"].as_str().unwrap().to_owned()
}
