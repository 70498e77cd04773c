//! Starts a separate server for each test and creates clients for it.

use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use apimachinery::builtin::{self, base};
use apimachinery::definition::ResourceDefinition;
use apiserver::registry::LogicalClusterKind;
use apiserver::{Options, Server, ServerBuilder, pki, registry};
use bytes::Bytes;
use controller_runtime::{ClientCredential, HttpOptions, HttpTransport, LogicalClusters as _, Transport};
use http_body_util::BodyExt as _;
use runtime::Shutdown;
use serde_json::{Value, json};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use test_support::WAIT_TIMEOUT;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

/// The lifetime of credentials that must not expire during a test.
pub(crate) const CREDENTIAL_LIFETIME: Duration = Duration::from_secs(600);

/// A running server.
pub(crate) struct TestServer {
    pub(crate) server: Server,
    pub(crate) address: SocketAddr,
    pub(crate) shutdown: Shutdown,
    pub(crate) task: JoinHandle<()>,
}

impl Drop for TestServer {
    fn drop(&mut self) {
        self.shutdown.trigger();
    }
}

/// A response with its body buffered.
#[derive(Debug)]
pub(crate) struct TestResponse {
    pub(crate) status: u16,
    pub(crate) headers: http::HeaderMap,
    pub(crate) bytes: Bytes,
}

impl TestResponse {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.bytes).unwrap_or_default()
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.bytes).into_owned()
    }
}

/// Returns a builder with an in-memory store, all built-in kinds, and the default objects that all clusters share.
pub(crate) async fn builder(options: Options) -> ServerBuilder {
    // Test webhooks listen on loopback.
    let webhook_networks = vec!["127.0.0.0/8".parse().unwrap()];
    builder_with(options, registry::Options { webhook_networks, ..registry::Options::default() }).await
}

/// Like `builder`, with custom registry options.
pub(crate) async fn builder_with(options: Options, registry: registry::Options) -> ServerBuilder {
    builder_on(Arc::new(store::Memory::default()), builtin::definitions(), options, registry).await
}

/// Like `builder_with`, with a given store and set of kinds.
pub(crate) async fn builder_on(
    store: Arc<dyn store::Store>,
    definitions: Vec<ResourceDefinition>,
    options: Options,
    registry: registry::Options,
) -> ServerBuilder {
    let base = |root_ca_pem: &str| {
        base::objects(&base::BaseParams {
            root_ca_pem: root_ca_pem.to_owned(),
            kubernetes_ip: Ipv4Addr::new(10, 96, 0, 1),
            dns_ip: Ipv4Addr::new(10, 96, 0, 10),
            api_server: (Ipv4Addr::new(10, 0, 2, 2), 6443).into(),
            service_network: (Ipv4Addr::new(10, 96, 0, 0), 16),
        })
    };
    ServerBuilder::open(store, definitions, base, options, registry).await.unwrap()
}

/// Builds a server and starts it on an ephemeral port.
pub(crate) async fn start_with(builder: ServerBuilder) -> TestServer {
    let server = builder.build();
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let shutdown = Shutdown::new();
    let task = tokio::spawn({
        let (server, shutdown) = (server.clone(), shutdown.clone());
        async move { server.serve(listener.into(), shutdown).await }
    });
    TestServer { server, address, shutdown, task }
}

/// Starts a server with the default options.
pub(crate) async fn start() -> TestServer {
    start_with(builder(Options::default()).await).await
}

/// Starts two servers that share a store, as two processes do with an external one.
pub(crate) async fn start_pair(store: &Arc<dyn store::Store>) -> [TestServer; 2] {
    let open = || builder_on(store.clone(), builtin::definitions(), Options::default(), registry::Options::default());
    [start_with(open().await).await, start_with(open().await).await]
}

impl TestServer {
    /// The value of a series in `/metrics`, given with its labels.
    pub(crate) async fn metric(&self, series: &str) -> Option<f64> {
        let text = get(&self.local(&[GROUP_MASTERS]), "/metrics").await.text();
        text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
    }

    pub(crate) fn ca_pem(&self) -> String {
        self.server.administration().certificate_authority()
    }

    /// Adds a cluster with its own objects and client CA. The server starts with only the cluster `root`.
    pub(crate) async fn create_cluster(&self, name: &str) {
        let ca = pki::new_client_authority(name).unwrap();
        self.server.registry().create_logical_cluster(name, LogicalClusterKind::Cluster, ca).await.unwrap();
    }

    pub(crate) async fn credential(&self, cluster: &str, user: &str, groups: &[&str]) -> ClientCredential {
        let groups: Vec<String> = groups.iter().map(|g| (*g).to_owned()).collect();
        self.server.administration().issue_credential(cluster, user, &groups, CREDENTIAL_LIFETIME).await.unwrap()
    }

    fn options(&self) -> HttpOptions {
        HttpOptions::new(format!("https://{}", self.address), self.ca_pem())
    }

    pub(crate) fn anonymous(&self) -> HttpTransport {
        HttpTransport::new(self.options()).unwrap()
    }

    pub(crate) fn with_certificate(&self, credential: &ClientCredential) -> HttpTransport {
        let certificate_and_key = (credential.certificate.clone(), credential.key.clone());
        HttpTransport::new(HttpOptions { client_certificate: Some(certificate_and_key), ..self.options() }).unwrap()
    }

    pub(crate) fn with_token(&self, token: &str) -> HttpTransport {
        HttpTransport::new(HttpOptions { token: Some(token.to_owned()), ..self.options() }).unwrap()
    }

    /// A client with a certificate for a user of a cluster.
    pub(crate) async fn user(&self, cluster: &str, user: &str, groups: &[&str]) -> HttpTransport {
        self.with_certificate(&self.credential(cluster, user, groups).await)
    }

    /// Returns a client for a cluster's administrator.
    pub(crate) async fn admin(&self, cluster: &str) -> HttpTransport {
        self.user(cluster, "admin", &[GROUP_MASTERS]).await
    }

    /// Returns an in-process client.
    pub(crate) fn local(&self, groups: &[&str]) -> impl Transport {
        let groups = groups.iter().map(|g| (*g).to_owned()).collect();
        self.server.local(UserInfo { name: "local".into(), groups, ..UserInfo::default() })
    }
}

/// Sends a request and reads the response.
pub(crate) async fn send(client: &impl Transport, method: &str, path: &str, body: Value) -> TestResponse {
    let body = if body.is_null() { Bytes::new() } else { Bytes::from(body.to_string()) };
    let content_type = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
    send_with(client, method, path, &[("content-type", content_type)], body).await
}

/// Sends a request with headers and reads the response.
pub(crate) async fn send_with(
    client: &impl Transport,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: Bytes,
) -> TestResponse {
    let mut request = http::Request::builder().method(method).uri(path);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let exchange = async {
        let response = client.send(request.body(body).unwrap()).await.unwrap();
        let (parts, body) = response.into_parts();
        let bytes = body.collect().await.unwrap().to_bytes();
        TestResponse { status: parts.status.as_u16(), headers: parts.headers, bytes }
    };
    tokio::time::timeout(WAIT_TIMEOUT, exchange).await.unwrap()
}

pub(crate) async fn get(client: &impl Transport, path: &str) -> TestResponse {
    send(client, "GET", path, Value::Null).await
}

pub(crate) async fn post(client: &impl Transport, path: &str, body: Value) -> TestResponse {
    send(client, "POST", path, body).await
}

/// Creates a ValidatingAdmissionPolicy and its binding with these actions.
pub(crate) async fn create_policy(client: &impl Transport, name: &str, spec: Value, actions: &[&str]) {
    let binding = json!({"policyName": name, "validationActions": actions});
    for (kind, spec) in [("policies", spec), ("policybindings", binding)] {
        let path = format!("/apis/admissionregistration.k8s.io/v1/validatingadmission{kind}");
        let created = post(client, &path, json!({"metadata": {"name": name}, "spec": spec})).await;
        assert_eq!(created.status, 201, "{}", created.text());
    }
}
