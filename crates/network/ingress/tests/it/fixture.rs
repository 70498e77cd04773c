//! A running proxy for the domain `test`, with the clusters `first` and `second`.
//!
//! The name of an endpoint's node selects its behaviour: `refusing` refuses connections, `crashing` closes them after
//! it has read a request, `silent` never responds, `resetting` aborts its response, `upgrading` runs [`upgrade`],
//! `starting` refuses connections until [`Proxy::start_listening`], and any other node runs [`application`].

use api::Cluster;
use async_trait::async_trait;
use axum::Router;
use axum::extract::{Request, WebSocketUpgrade};
use axum::routing::any;
use controller_runtime::{ApiResource, Client, FakeApi, InformerOptions, Informers, ObjectKey, Store};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use ingress::{Builder, Options, Stream};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::Ingress;
use runtime::{BoxError, Shutdown, TaskSet};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use test_support::{WAIT_TIMEOUT, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use transport::tcp::FramedStream;

pub(crate) struct Proxy {
    pub(crate) address: SocketAddr,
    clusters: Arc<FakeClusters>,
    client: Client,
    informers: Informers,
    _tasks: TaskSet,
}

impl Proxy {
    pub(crate) async fn start(options: Options) -> Self {
        Self::start_with(options, |builder| builder).await
    }

    pub(crate) async fn start_with(options: Options, configure: impl FnOnce(Builder) -> Builder) -> Self {
        let client = Client::wildcard(Arc::new(FakeApi::default()));
        let informers = Informers::new(&client, InformerOptions::default());
        let proxy = Self::start_on(client, informers, options, configure).await;
        for name in ["first", "second"] {
            proxy.create_cluster(name).await;
        }
        proxy
    }

    /// Starts a proxy without creating clusters.
    pub(crate) async fn start_on(
        client: Client,
        informers: Informers,
        options: Options,
        configure: impl FnOnce(Builder) -> Builder,
    ) -> Self {
        let clusters = Arc::new(FakeClusters { objects: informers.of().store().clone(), ..FakeClusters::default() });
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let address = listener.local_addr().expect("the listener is bound");
        let (options, mut tasks) = (Options { domain: "test".into(), ..options }, TaskSet::new(Shutdown::new()));
        configure(Builder::new(options)).start(
            vec![listener.into()],
            clusters.clone(),
            &client,
            &informers,
            &mut tasks,
        );
        informers.start(&mut tasks);
        Self { address, clusters, client, informers, _tasks: tasks }
    }

    /// Returns a client of the API server for one cluster.
    pub(crate) fn client(&self, cluster: &str) -> Client {
        self.client.cluster(cluster)
    }

    /// Returns a Cluster from the proxy's cache.
    pub(crate) fn cluster(&self, name: &str) -> Arc<Cluster> {
        self.clusters.objects.get(&ObjectKey::new("root", "", name)).expect("the cluster exists")
    }

    /// Changes a Cluster in the proxy's cache, with immediate effect.
    pub(crate) fn edit_cluster(&self, name: &str, edit: impl FnOnce(&mut Cluster)) {
        let (store, key) = (&self.clusters.objects, ObjectKey::new("root", "", name));
        let mut cluster = Cluster::clone(&store.get(&key).expect("the cluster exists"));
        cluster.metadata.resource_version = None;
        edit(&mut cluster);
        store.apply(&key.cluster, cluster);
    }

    /// Removes a Cluster from the proxy's cache, as the loss of its shard does.
    pub(crate) fn evict_cluster(&self, name: &str) {
        self.clusters.objects.remove(&"root".into(), &self.cluster(name));
    }

    /// Creates an object without a namespace, and waits until the proxy's cache has it.
    pub(crate) async fn create<K: ApiResource>(&self, cluster: &str, name: &str, mut object: Value) {
        object["metadata"]["name"] = name.into();
        let object: K = test_support::from_value(object).expect("the object is valid");
        self.client.cluster(cluster).create(&object).await.expect("the name is unused");
        let key = ObjectKey::new(cluster, "", name);
        eventually(name, || async { self.informers.of::<K>().store().get(&key).ok_or(()) }).await;
    }

    /// Creates a Cluster whose logical cluster has the same name.
    pub(crate) async fn create_cluster(&self, name: &str) {
        self.create::<Cluster>("root", name, json!({"apiVersion": api::API_VERSION, "kind": "Cluster"})).await;
        self.edit_cluster(name, |cluster| cluster.status.logical_cluster = Some(name.into()));
    }

    /// Creates a Service with one endpoint per node. Port 80 uses HTTP/1.1, and port 81 uses HTTP/2.
    pub(crate) async fn create_service(&self, cluster: &str, name: &str, nodes: &[&str]) {
        let ports = json!([{"name": "a", "port": 80}, {"name": "b", "port": 81, "appProtocol": "kubernetes.io/h2c"}]);
        self.create::<Service>(cluster, name, json!({"spec": {"ports": ports}})).await;
        let endpoint = |(index, node)| {
            let pod = json!({"name": format!("{name}-{index}")});
            json!({"addresses": [format!("10.244.{index}.2")], "nodeName": node, "targetRef": pod})
        };
        let endpoints: Value = nodes.iter().enumerate().map(endpoint).collect();
        let metadata = json!({"labels": {"kubernetes.io/service-name": name}});
        let slice = json!({"metadata": metadata, "addressType": "IPv4", "ports": ports, "endpoints": endpoints});
        self.create::<EndpointSlice>(cluster, name, slice).await;
    }

    /// Sends all requests for a cluster to a new Service `web`.
    pub(crate) async fn expose(&self, cluster: &str, nodes: &[&str]) {
        self.create_service(cluster, "web", nodes).await;
        self.create::<Ingress>(cluster, "web", json!({"spec": {"defaultBackend": backend("web", 80)}})).await;
    }

    /// Opens a connection and writes `data` to it.
    pub(crate) async fn send(&self, data: &str) -> TcpStream {
        let mut socket = TcpStream::connect(self.address).await.expect("the proxy listens");
        socket.write_all(data.as_bytes()).await.expect("the connection is open");
        socket
    }

    /// Sends a GET request, checks that the response contains `expected`, and returns the open connection.
    pub(crate) async fn expect(&self, host: &str, path: &str, expected: &str) -> TcpStream {
        let mut socket = self.send(&format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n")).await;
        read_until(&mut socket, expected).await;
        socket
    }

    /// Makes the node `starting` accept connections.
    pub(crate) fn start_listening(&self) {
        self.clusters.is_listening.store(true, Ordering::Relaxed);
    }

    pub(crate) fn backend_connection_count(&self) -> usize {
        self.clusters.connection_count.load(Ordering::Relaxed)
    }

    /// The number of requests that have woken a cluster or kept it awake.
    pub(crate) fn wake_count(&self) -> usize {
        self.clusters.wake_count.load(Ordering::Relaxed)
    }

    /// Waits until exactly `count` requests keep a cluster awake.
    pub(crate) async fn wait_for_open_requests(&self, count: usize) {
        let open = || Arc::strong_count(&self.clusters.awake_token) - 1;
        eventually("the open requests", || async { if open() == count { Ok(()) } else { Err(open()) } }).await;
    }
}

pub(crate) fn backend(service: &str, port: u16) -> Value {
    json!({"service": {"name": service, "port": {"number": port}}})
}

/// Reads until the data contains `expected`, and returns all of it.
pub(crate) async fn read_until(socket: &mut TcpStream, expected: &str) -> String {
    let (mut text, mut buffer) = (String::new(), [0; 4096]);
    while !text.contains(expected) {
        match tokio::time::timeout(WAIT_TIMEOUT, socket.read(&mut buffer)).await {
            Ok(Ok(length @ 1..)) => text.push_str(&String::from_utf8_lossy(&buffer[..length])),
            other => panic!("expected {expected:?}, but got {text:?} and then {other:?}"),
        }
    }
    text
}

/// Waits until the proxy closes the connection.
pub(crate) async fn wait_for_close(mut socket: TcpStream) {
    let closed = tokio::time::timeout(WAIT_TIMEOUT, socket.read_to_end(&mut Vec::new())).await;
    assert!(closed.is_ok(), "the connection is still open");
}

#[derive(Default)]
struct FakeClusters {
    objects: Store<Cluster>,
    /// Each open request holds a clone.
    awake_token: Arc<()>,
    wake_count: AtomicUsize,
    connection_count: AtomicUsize,
    is_listening: AtomicBool,
}

#[async_trait]
impl ingress::Clusters for FakeClusters {
    fn get(&self, cluster: &str) -> Option<Arc<Cluster>> {
        self.objects.get(&ObjectKey::new("root", "", cluster))
    }

    fn limit_reached(&self, _: &str) -> Option<&'static str> {
        None
    }

    fn keep_awake(&self, _cluster: &str) -> Box<dyn Send + Sync> {
        self.wake_count.fetch_add(1, Ordering::Relaxed);
        Box::new(self.awake_token.clone())
    }

    #[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
    async fn connect(&self, cluster: &str, node: &str, _address: SocketAddr) -> Result<Box<dyn Stream>, BoxError> {
        self.connection_count.fetch_add(1, Ordering::Relaxed);
        let (proxy_end, mut pod_end) = tokio::io::duplex(4096);
        let service = TowerToHyperService::new(application(format!("{cluster}/{node}")));
        match node {
            "refusing" => return Err("connection refused".into()),
            "starting" if !self.is_listening.load(Ordering::Relaxed) => return Err("connection refused".into()),
            "crashing" => runtime::spawn(async move { drop(pod_end.read_u8().await) }),
            "resetting" => {
                let mut pod_end = FramedStream::new(pod_end);
                runtime::spawn(async move {
                    pod_end.read_u8().await?;
                    pod_end.write_all(b"HTTP/1.0 200 OK\r\n\r\nthe first half").await?;
                    pod_end.flush().await
                });
                return Ok(Box::new(FramedStream::new(proxy_end)));
            }
            "upgrading" => {
                runtime::spawn(upgrade(FramedStream::new(pod_end)));
                return Ok(Box::new(FramedStream::new(proxy_end)));
            }
            "silent" => runtime::spawn(async move { drop(pod_end.read_to_end(&mut Vec::new()).await) }),
            _ => runtime::spawn(async move {
                let server = auto::Builder::new(TokioExecutor::new());
                drop(server.serve_connection_with_upgrades(TokioIo::new(pod_end), service).await);
            }),
        };
        Ok(Box::new(proxy_end))
    }
}

/// Switches protocols. It then resets the connection if it gets a byte, and sends `complete` after a normal end.
async fn upgrade(mut stream: impl Stream) -> std::io::Result<()> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await?);
    }
    stream.write_all(b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n").await?;
    stream.flush().await?;
    if stream.read(&mut [0]).await? == 0 {
        stream.write_all(b"complete").await?;
        stream.shutdown().await?;
    }
    Ok(())
}

/// Echoes the body at `/echo` and the messages at `/websocket`. Other paths describe the request.
fn application(name: String) -> Router {
    let echo_messages = |upgrade: WebSocketUpgrade| async {
        upgrade.on_upgrade(|mut socket| async move {
            while let Some(Ok(message)) = socket.recv().await
                && socket.send(message).await.is_ok()
            {}
        })
    };
    let describe = |request: Request| async move {
        format!("{:?} {} {:?} served by {name}.", request.version(), request.uri(), request.headers())
    };
    Router::new()
        .route("/echo", any(|request: Request| async { request.into_body() }))
        .route("/websocket", any(echo_messages))
        .fallback(describe)
}
