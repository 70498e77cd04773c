//! Two replicas on one API server. Clients connect to `front`, and `owner` owns the clusters `first` and `second`.

use crate::fixture::{Proxy, backend, read_until, wait_for_close};
use api::Cluster;
use api::access::{Credential, CredentialKind, MODE_ANNOTATION, RULES_ANNOTATION};
use api::ingress::HOSTS_ANNOTATION;
use async_trait::async_trait;
use controller_runtime::{Client, FakeApi, InformerOptions, Informers, Patch};
use futures_util::{SinkExt as _, StreamExt as _};
use ingress::{Options, PortReservations};
use k8s_openapi::api::core::v1::{Secret, Service};
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::jiff::Timestamp;
use runtime::BoxError;
use serde_json::{Value, json};
use std::net::Ipv4Addr;
use std::sync::Arc;
use test_support::eventually;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use transport::owners::testing::Replicas;
use transport::{roots, tls};

const FRONT_IP: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

#[derive(Debug)]
struct NoRivals;

#[async_trait]
impl PortReservations for NoRivals {
    async fn reserve(&self, _port: u16, _tenant: &str) -> Result<bool, BoxError> {
        Ok(true)
    }
}

/// The objects in the informers of `front`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FrontCaches {
    Nothing,
    /// It can take over a cluster.
    Everything,
}

struct Pair {
    front: Proxy,
    owner: Proxy,
    replicas: Replicas,
    /// The only port for LoadBalancers.
    port: u16,
}

impl Pair {
    async fn start(caches: FrontCaches) -> Self {
        let (client, replicas) = (Client::wildcard(Arc::new(FakeApi::default())), Replicas::with_resets());
        for name in ["first", "second"] {
            create_cluster(&client, name).await;
            replicas.assign(name, "owner");
        }
        let port = test_support::reserve_ports(1);
        let start = |name: &str, address: Ipv4Addr, is_cached: bool| {
            let informers = Informers::new(&client, InformerOptions::default()).with_filter(move |_, _| is_cached);
            let options = Options {
                load_balancer_address: address.into(),
                load_balancer_ports: Some(port..=port),
                endpoint_timeout: test_support::WAIT_TIMEOUT,
                ..Options::default()
            };
            let owners = replicas.replica(name);
            Proxy::start_on(client.clone(), informers, options, |builder| builder.replicas(owners, Arc::new(NoRivals)))
        };
        let front = start("front", FRONT_IP, caches == FrontCaches::Everything).await;
        let owner = start("owner", Ipv4Addr::LOCALHOST, true).await;
        owner.expose("first", &["node"]).await;
        Self { front, owner, replicas, port }
    }
}

async fn create_cluster(client: &Client, name: &str) {
    let metadata = json!({"name": name, "annotations": {HOSTS_ANNOTATION: format!("{name}.example")}});
    let cluster = json!({"apiVersion": api::API_VERSION, "kind": "Cluster", "metadata": metadata});
    let (root, status) = (client.cluster("root"), Patch::Merge(json!({"status": {"logicalCluster": name}})));
    root.create::<Cluster>(&test_support::from_value(cluster).expect("the object is valid")).await.expect("it is new");
    root.patch_status::<Cluster>("", name, &status).await.expect("the Cluster exists");
}

#[tokio::test]
async fn requests_bodies_and_websockets_reach_the_owner_with_the_clients_address() {
    let Pair { front, owner, .. } = Pair::start(FrontCaches::Nothing).await;
    front.expect("first.example", "/", "served by first/node").await;
    front.expect("third.test", "/", "404 Not Found").await;
    let forged =
        "GET / HTTP/1.1\r\nHost: first.test\r\nX-Forwarded-For: 192.0.2.1\r\nSocialweb-Forwarded: 0 tls first\r\n\r\n";
    let response = read_until(&mut front.send(forged).await, "served by").await;
    assert!(response.contains(r#""x-forwarded-for": "127.0.0.1""#), "{response}");
    assert!(response.contains(r#""x-forwarded-proto": "http""#) && !response.contains("socialweb"), "{response}");

    let mut socket = front.send("POST /echo HTTP/1.1\r\nHost: first.test\r\nTransfer-Encoding: chunked\r\n\r\n").await;
    for chunk in ["4\r\nping\r\n", "0\r\n\r\n"] {
        socket.write_all(chunk.as_bytes()).await.unwrap();
        read_until(&mut socket, chunk).await;
    }
    let (mut websocket, _) =
        tokio_tungstenite::client_async("ws://first.test/websocket", front.send("").await).await.unwrap();
    websocket.send("message".into()).await.unwrap();
    assert_eq!(websocket.next().await.unwrap().unwrap().to_text().unwrap(), "message");
    owner.wait_for_open_requests(1).await;
    drop(websocket);
    owner.wait_for_open_requests(0).await;
    assert_eq!(front.backend_connection_count(), 0);
}

#[tokio::test]
async fn a_subdomain_is_forwarded_after_its_cluster_has_lost_its_other_names() {
    let Pair { front, owner, .. } = Pair::start(FrontCaches::Nothing).await;
    owner.expose("second", &["node"]).await;
    for (cluster, hosts) in [("first", Value::Null), ("second", json!("*.test"))] {
        let patch = Patch::Merge(json!({"metadata": {"annotations": {HOSTS_ANNOTATION: hosts}}}));
        owner.client("root").patch::<Cluster>("", cluster, &patch).await.unwrap();
    }
    eventually("the wildcard", || async {
        let mut socket = front.send("GET / HTTP/1.1\r\nHost: third.test\r\n\r\n").await;
        let response = read_until(&mut socket, "\r\n").await;
        if response.starts_with("HTTP/1.1 200") { Ok(()) } else { Err(response) }
    })
    .await;
    front.expect("first.example", "/", "404 Not Found").await;
    for host in ["first.test", "app.first.test"] {
        front.expect(host, "/", "served by first/node").await;
    }
}

#[tokio::test]
async fn a_replica_terminates_tls_with_the_secret_that_the_owner_chooses() {
    let Pair { front, owner, .. } = Pair::start(FrontCaches::Nothing).await;
    let issued = rcgen::generate_simple_self_signed(["first.test".into()]).unwrap();
    let bytes = |pem: String| json!(k8s_openapi::ByteString(pem.into_bytes()));
    let data = json!({"tls.crt": bytes(issued.cert.pem()), "tls.key": bytes(issued.signing_key.serialize_pem())});
    owner.create::<Secret>("first", "site", json!({"data": data})).await;
    let spec = json!({"tls": [{"hosts": ["first.test"], "secretName": "site"}], "defaultBackend": backend("web", 80)});
    owner.create::<Ingress>("first", "site", json!({"spec": spec})).await;

    for (host, expected) in [("first.test", r#""x-forwarded-proto": "https""#), ("second.test", "421 Misdirected")] {
        let config = tls::client(roots::from_pem_lossy(issued.cert.pem().as_bytes()));
        let mut stream = tls::connect(config, "first.test", front.send("").await).await.unwrap();
        let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.contains(expected), "{response}");
    }
}

#[tokio::test]
async fn a_connection_follows_its_cluster_to_the_next_owner() {
    let Pair { front, owner, replicas, .. } = Pair::start(FrontCaches::Everything).await;
    // The caches of `front` have these objects once they have the later ones.
    front.create_service("first", "later", &[]).await;
    front.create::<Ingress>("first", "later", json!({})).await;
    let mut socket = front.expect("first.test", "/", "served by first/node.").await;
    assert_eq!((front.backend_connection_count(), owner.backend_connection_count()), (0, 1));
    replicas.assign("first", "front");
    socket.write_all(b"GET / HTTP/1.1\r\nHost: first.test\r\n\r\n").await.unwrap();
    read_until(&mut socket, "served by first/node.").await;
    assert_eq!(front.backend_connection_count(), 1);
}

#[tokio::test]
async fn a_request_that_waits_while_its_cluster_moves_is_told_to_retry() {
    let Pair { front, owner, replicas, .. } = Pair::start(FrontCaches::Nothing).await;
    owner.expose("second", &[]).await;
    let mut socket = front.send("GET / HTTP/1.1\r\nHost: second.test\r\n\r\n").await;
    owner.wait_for_open_requests(1).await;
    replicas.assign("second", "front");
    owner.evict_cluster("second");
    let response = read_until(&mut socket, "\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 503") && response.contains("retry-after"), "{response}");
}

#[tokio::test]
async fn every_replica_opens_and_closes_the_port_of_a_load_balancer() {
    let Pair { front: _front, owner, port, .. } = Pair::start(FrontCaches::Nothing).await;
    let set_type = async |kind: Value| {
        let patch = Patch::Merge(json!({"spec": {"type": kind, "ports": [{"name": "a", "port": 80}]}}));
        owner.client("first").patch::<Service>("", "web", &patch).await.unwrap();
    };
    set_type("LoadBalancer".into()).await;
    for address in [Ipv4Addr::LOCALHOST, FRONT_IP] {
        let mut socket = eventually("the port", || TcpStream::connect((address, port))).await;
        socket.write_all(b"GET / HTTP/1.1\r\nHost: any\r\n\r\n").await.unwrap();
        read_until(&mut socket, "served by first/node").await;
    }
    set_type(Value::Null).await;
    eventually("the port to close", || async { TcpStream::connect((FRONT_IP, port)).await.err().ok_or("it is open") })
        .await;
}

#[tokio::test]
async fn the_reset_of_a_pod_reaches_the_client() {
    let Pair { front: _front, owner, port, .. } = Pair::start(FrontCaches::Nothing).await;
    owner.expose("second", &["resetting"]).await;
    let patch = Patch::Merge(json!({"spec": {"type": "LoadBalancer", "ports": [{"name": "a", "port": 80}]}}));
    owner.client("second").patch::<Service>("", "web", &patch).await.unwrap();
    for address in [owner.address, (Ipv4Addr::LOCALHOST, port).into(), (FRONT_IP, port).into()] {
        let mut socket = eventually("the port", || TcpStream::connect(address)).await;
        // In HTTP/1.0, only the end of the connection delimits the body.
        socket.write_all(b"GET / HTTP/1.0\r\nHost: second.test\r\n\r\n").await.unwrap();
        let mut response = String::new();
        let end = tokio::time::timeout(test_support::WAIT_TIMEOUT, socket.read_to_string(&mut response)).await.unwrap();
        assert_eq!(
            end.map_err(|error| error.kind()),
            Err(std::io::ErrorKind::ConnectionReset),
            "{address}: {response}"
        );
    }
}

#[tokio::test]
async fn an_upgraded_connection_tells_a_reset_from_a_close_without_close_notify() {
    const REQUEST: &str = "GET / HTTP/1.1\r\nHost: second.test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
    let Pair { front, owner, .. } = Pair::start(FrontCaches::Nothing).await;
    let issued = rcgen::generate_simple_self_signed(["second.test".into()]).unwrap();
    let bytes = |pem: String| json!(k8s_openapi::ByteString(pem.into_bytes()));
    let data = json!({"tls.crt": bytes(issued.cert.pem()), "tls.key": bytes(issued.signing_key.serialize_pem())});
    owner.expose("second", &["upgrading"]).await;
    owner.create::<Secret>("second", "site", json!({"data": data})).await;
    let spec = json!({"tls": [{"hosts": ["second.test"], "secretName": "site"}], "defaultBackend": backend("web", 80)});
    owner.create::<Ingress>("second", "site", json!({"spec": spec})).await;

    for (proxy, pod_resets) in [(&owner, true), (&owner, false), (&front, true), (&front, false)] {
        let exchange = async {
            let config = tls::client(roots::from_pem_lossy(issued.cert.pem().as_bytes()));
            let mut stream = tls::connect(config, "second.test", proxy.send("").await).await.unwrap();
            stream.write_all(REQUEST.as_bytes()).await.unwrap();
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap());
            }
            assert!(head.starts_with(b"HTTP/1.1 101"), "{}", String::from_utf8_lossy(&head));
            if pod_resets {
                stream.write_u8(0).await.unwrap();
            } else {
                stream.get_mut().0.shutdown().await.unwrap();
            }
            let mut rest = String::new();
            stream.read_to_string(&mut rest).await.map(|_| rest).map_err(|error| error.kind())
        };
        let end = tokio::time::timeout(test_support::WAIT_TIMEOUT, exchange).await.unwrap();
        assert_eq!(end, if pod_resets { Err(std::io::ErrorKind::ConnectionReset) } else { Ok("complete".to_owned()) });
    }
}

async fn make_private(proxy: &Proxy, rules: Value) {
    let annotations = json!({MODE_ANNOTATION: "private", RULES_ANNOTATION: rules.to_string()});
    let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
    proxy.client("root").patch::<Cluster>("", "first", &patch).await.expect("the Cluster exists");
}

#[tokio::test]
async fn a_private_cluster_is_closed_through_another_replica_and_after_a_failover() {
    let Pair { front, owner, replicas, .. } = Pair::start(FrontCaches::Everything).await;
    // The caches of `front` have these objects once they have the later ones.
    front.create_service("first", "later", &[]).await;
    front.create::<Ingress>("first", "later", json!({})).await;
    let (secret, token) = Credential::generate(&owner.cluster("first"), CredentialKind::Secret, "ci", Timestamp::now());
    make_private(&owner, json!({"credentials": [secret]})).await;
    for proxy in [&front, &owner] {
        eventually("the annotation", || async { proxy.cluster("first").is_private().then_some(()).ok_or(()) }).await;
    }
    let with_secret = format!("GET / HTTP/1.1\r\nHost: first.example\r\nSocialweb-Access: {token}\r\n\r\n");
    for replica in ["owner", "front"] {
        replicas.assign("first", replica);
        front.expect("first.example", "/", "401 Unauthorized").await;
        let response = read_until(&mut front.send(&with_secret).await, "served by first/node").await;
        assert!(!response.contains(&token), "{response}");
    }
    assert_eq!((front.backend_connection_count(), owner.backend_connection_count()), (1, 1));
}

#[tokio::test]
async fn the_load_balancer_of_a_private_cluster_is_closed_until_it_is_opened() {
    let Pair { front: _front, owner, port, .. } = Pair::start(FrontCaches::Nothing).await;
    let patch = Patch::Merge(json!({"spec": {"type": "LoadBalancer", "ports": [{"name": "a", "port": 80}]}}));
    owner.client("first").patch::<Service>("", "web", &patch).await.unwrap();
    let reach_pod = async || {
        let mut socket = eventually("the port", || TcpStream::connect((FRONT_IP, port))).await;
        socket.write_all(b"GET / HTTP/1.1\r\nHost: any\r\n\r\n").await.unwrap();
        read_until(&mut socket, "served by first/node").await;
        socket
    };
    let open_connection = reach_pod().await;

    make_private(&owner, json!({})).await;
    wait_for_close(open_connection).await;
    for address in [Ipv4Addr::LOCALHOST, FRONT_IP] {
        eventually("the port to close", || async {
            TcpStream::connect((address, port)).await.err().ok_or("it is open")
        })
        .await;
    }
    make_private(&owner, json!({"openLoadBalancers": true})).await;
    reach_pod().await;
}
