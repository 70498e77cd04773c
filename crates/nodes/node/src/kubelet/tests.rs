//! Tests of the kubelet's series, its summary and its port.

use super::access::AccessControl;
use super::server::{MAX_CONNECTIONS_PER_CLIENT, Render, Server};
use super::snapshot::{
    ContainerSnapshot, FileSystem, NodeSnapshot, PodSnapshot, Snapshot, VolumeSnapshot, parse_interfaces,
};
use super::tree_sizes::TreeSizes;
use super::{cadvisor, metrics, summary};
use crate::container::Usage;
use crate::container::counters::{Counters, FlatKeyed};
use crate::pod::views::ProbeCounts;
use async_trait::async_trait;
use bytes::Bytes;
use controller_runtime::{Body, BoxError, Client, Transport};
use futures_util::FutureExt;
use http_body_util::{BodyExt, Empty, Full};
use node_api::stats;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::net::{TcpListener, TcpStream};
use transport::{http1, tls};

const NET_DEV: &str = "\
Inter-|   Receive                                                |  Transmit
 face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo colls carrier compressed
    lo:     500       5    0    0    0     0          0         0      500       5    0    0    0     0       0          0
  eth0:    1000      10    1    2    0     0          0         0     2000      20    3    4    0     0       0          0
";

/// Returns a node with two Pods that share a claim. One has a running container with limits, the other an exited one.
fn snapshot() -> Snapshot {
    let cgroup = |path: &str| Counters {
        path: path.into(),
        usage: Usage { cpu_nanoseconds: 1_500_000_000, memory: 300, memory_working_set: 200, pids: 1 },
        cpu: FlatKeyed("usage_usec 1500000\nnr_periods 9\nnr_throttled 4\n".into()),
        ..Counters::default()
    };
    let file_system = FileSystem { capacity_bytes: 100, used_bytes: 40, ..FileSystem::default() };
    let claim = VolumeSnapshot { name: "data".into(), claim: Some("db".into()), file_system, tree: None };
    let container = ContainerSnapshot {
        name: "main".into(),
        id: "c1".into(),
        image: "quoted\"image".into(),
        cgroup: Counters { memory_limit_bytes: Some(1000), cpu_quota_microseconds: Some(5000), ..cgroup("/p/c1") },
        writable_layer: "/layer".into(),
        ..ContainerSnapshot::default()
    };
    let pod = |name: &str| PodSnapshot {
        namespace: "shop".into(),
        name: name.into(),
        uid: format!("{name}-uid"),
        volumes: vec![claim.clone()],
        ..PodSnapshot::default()
    };
    let running = PodSnapshot {
        cgroup: Some(cgroup("/p")),
        interfaces: parse_interfaces(NET_DEV),
        containers: vec![container],
        probes: vec![("main".into(), ProbeCounts { type_: "Readiness", successful: 5, failed: 2 })],
        ..pod("web")
    };
    Snapshot {
        node: NodeSnapshot { name: "n".into(), cpus: 2, cgroup: cgroup("/"), ..NodeSnapshot::default() },
        pods: vec![running, PodSnapshot { exited_containers: 1, ..pod("done") }],
        tree_bytes: [("/layer".into(), 70)].into(),
        ..Snapshot::default()
    }
}

/// Returns the values of the series of a family whose labels include a text.
fn values(text: &str, name: &str, labels: &str) -> Vec<f64> {
    let samples = text.lines().filter_map(|line| line.rsplit_once(' '));
    let matching = samples.filter(|(series, _)| series.split('{').next() == Some(name) && series.contains(labels));
    matching.map(|(_, value)| value.parse().unwrap()).collect()
}

#[test]
fn cadvisor_has_series_for_the_node_each_pod_and_each_container() {
    let text = cadvisor::metrics(&snapshot()).encode().unwrap();
    let container = r#"{container="main",id="/p/c1",image="quoted\"image",name="c1",namespace="shop",pod="web"}"#;
    for (name, labels, expected) in [
        ("container_cpu_usage_seconds_total", r#"cpu="total""#, &[1.5, 1.5, 1.5][..]),
        ("container_memory_working_set_bytes", container, &[200.0]),
        ("container_memory_working_set_bytes", r#"container="",id="/p",image="""#, &[200.0]),
        ("container_spec_memory_limit_bytes", r#"pod="web""#, &[0.0, 1000.0]),
        ("container_cpu_cfs_throttled_periods_total", "", &[4.0]),
        ("container_network_receive_bytes_total", r#"image="pause",interface="eth0",name="web-uid""#, &[1000.0]),
        ("container_network_transmit_packets_dropped_total", r#"interface="eth0""#, &[4.0]),
        ("container_fs_usage_bytes", r#"container="main""#, &[70.0]),
        ("machine_cpu_cores", "", &[2.0]),
    ] {
        assert_eq!(values(&text, name, labels), expected, "{name} {labels}\n{text}");
    }
    assert!(text.contains("# TYPE container_cpu_usage_seconds_total counter\n"));
    assert!(text.contains("# TYPE container_memory_rss gauge\n"));
    assert!(!text.contains("done"));
}

#[test]
fn pods_are_counted_and_a_shared_claim_has_one_series() {
    let snapshot = snapshot();
    let [kubelet, resource, probes] =
        [metrics::kubelet, metrics::resource, metrics::probes].map(|build| build(&snapshot).encode().unwrap());
    for (text, name, labels, expected) in [
        (&kubelet, "kubelet_running_pods", "", 1.0),
        (&kubelet, "kubelet_running_containers", "exited", 1.0),
        (&kubelet, "kubelet_volume_stats_used_bytes", r#"{namespace="shop",persistentvolumeclaim="db"}"#, 40.0),
        (&resource, "pod_memory_working_set_bytes", r#"{namespace="shop",pod="web"}"#, 200.0),
        (&resource, "container_cpu_usage_seconds_total", r#"{container="main",namespace="shop",pod="web"}"#, 1.5),
        (&probes, "prober_probe_total", r#"probe_type="Readiness",result="failed""#, 2.0),
    ] {
        assert_eq!(values(text, name, labels), [expected], "{name} {labels}\n{text}");
    }
    // metrics-server matches the node's series by their whole name, without braces.
    assert!(resource.contains("\nnode_cpu_usage_seconds_total 1.5\n"), "{resource}");
}

#[test]
fn the_summary_has_the_running_pods_and_omits_unmeasured_fields() {
    let usage = stats::Usage { cpu_nanocores: 250, memory_working_set_bytes: 0 };
    let containers = vec![stats::ContainerStats { name: "main".into(), usage }];
    let pods = vec![stats::PodStats { uid: "web-uid".into(), containers, ..Default::default() }];
    let summary = summary::build(&snapshot(), &stats::Summary { pods, ..Default::default() });
    let [pod] = summary["pods"].as_array().unwrap().as_slice() else { panic!("expected one Pod: {summary}") };
    assert_eq!(pod["podRef"], json!({"name": "web", "namespace": "shop", "uid": "web-uid"}));
    let cpu = json!({"time": "1970-01-01T00:00:00Z", "usageNanoCores": 250, "usageCoreNanoSeconds": 1_500_000_000});
    assert_eq!((&pod["cpu"], &pod["containers"][0]["cpu"]), (&cpu, &cpu));
    assert_eq!(pod["containers"][0]["memory"]["availableBytes"], 800);
    assert_eq!(pod["ephemeral-storage"]["usedBytes"], 70);
    assert_eq!(pod["network"]["txBytes"], 2000);
    assert_eq!(pod["volume"][0]["pvcRef"], json!({"name": "db", "namespace": "shop"}));
    assert!(!summary.to_string().contains("null"), "{summary}");
}

#[tokio::test]
async fn the_size_of_a_directory_is_cached() {
    let directory = tempfile::tempdir().unwrap();
    let (sizes, path) = (TreeSizes::default(), directory.path().to_owned());
    std::fs::write(path.join("first"), [1; 8192]).unwrap();
    let first = sizes.get(vec![path.clone(), path.join("missing")]).await;
    assert_eq!(first, [(path.clone(), os_linux::tree::size(&path).unwrap())].into());
    std::fs::write(path.join("second"), [1; 8192]).unwrap();
    assert_eq!(sizes.get(vec![path]).await, first);
}

/// Answers reviews. The token `scraper` belongs to a group that may get `nodes/metrics` of the node `n`, and the token
/// `outage` causes an error.
#[derive(Default)]
pub(super) struct ReviewApi {
    token_reviews: AtomicU32,
}

impl ReviewApi {
    pub(super) fn token_reviews(&self) -> u32 {
        self.token_reviews.load(Ordering::Relaxed)
    }
}

#[async_trait]
impl Transport for ReviewApi {
    async fn send(&self, request: http::Request<Bytes>) -> Result<http::Response<Body>, BoxError> {
        let review: Value = serde_json::from_slice(request.body())?;
        let spec = &review["spec"];
        let status = if review["kind"] == "TokenReview" {
            self.token_reviews.fetch_add(1, Ordering::Relaxed);
            if spec["token"] == "outage" {
                return Err("connection refused".into());
            }
            json!({"authenticated": spec["token"] == "scraper", "user": {"username": "u", "groups": ["monitoring"]}})
        } else {
            let resource = &spec["resourceAttributes"];
            let is_granted = resource["subresource"] == "metrics" && resource["name"] == "n";
            json!({"allowed": is_granted && spec["groups"][0] == "monitoring"})
        };
        let body = Full::new(Bytes::from(json!({"status": status}).to_string())).map_err(|never| match never {});
        Ok(http::Response::new(Body::new(body)))
    }
}

async fn start_server(clients: &str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let access = AccessControl::new(Client::new(Arc::new(ReviewApi::default()), "c"), "n".into());
    let render: Render = Box::new(|endpoint| std::future::ready(Ok(format!("{endpoint:?}"))).boxed());
    let server = Server { node_name: "n".into(), clients: clients.parse().unwrap(), access, render };
    tokio::spawn(Arc::new(server).serve(listener));
    address
}

async fn connect(address: SocketAddr) -> Result<impl transport::tcp::Stream, BoxError> {
    tls::connect(tls::unverified_client(), "n", TcpStream::connect(address).await?).await
}

#[tokio::test]
async fn the_port_serves_only_authorized_reads() {
    let address = start_server("127.0.0.0/8").await;
    for (method, path, authorization, status, body) in [
        ("GET", "/metrics/cadvisor", "Bearer scraper", 200, "Cadvisor"),
        ("GET", "/metrics?timeout=1", "bearer scraper", 200, "Metrics"),
        ("GET", "/stats/summary", "Bearer scraper", 403, "user=u, verb=get, resource=nodes, subresource=stats"),
        ("GET", "/metrics", "Bearer wrong", 401, "Unauthorized"),
        ("GET", "/metrics", "Basic scraper", 401, "Unauthorized"),
        ("GET", "/metrics", "", 401, "Unauthorized"),
        ("GET", "/metrics", "Bearer outage", 503, "retry later"),
        ("POST", "/metrics", "Bearer scraper", 405, "only GET"),
        ("GET", "/logs/d/p/u/c", "Bearer scraper", 404, "serves only"),
    ] {
        let request = http::Request::builder().method(method).uri(path).header("authorization", authorization);
        let request = request.body(Empty::<Bytes>::new()).unwrap();
        let response = http1::send(connect(address).await.unwrap(), request).await.unwrap();
        assert_eq!(response.status(), status, "{method} {path} {authorization}");
        let received = response.into_body().collect().await.unwrap().to_bytes();
        assert!(String::from_utf8_lossy(&received).contains(body), "{received:?}");
    }
}

#[tokio::test]
async fn the_port_closes_connections_from_outside_the_cluster_and_above_the_limit() {
    assert!(connect(start_server("10.244.0.0/16").await).await.is_err());
    let address = start_server("127.0.0.0/8").await;
    let mut open = Vec::new();
    for _ in 0..MAX_CONNECTIONS_PER_CLIENT {
        open.push(connect(address).await.unwrap());
    }
    assert!(connect(address).await.is_err());
}
