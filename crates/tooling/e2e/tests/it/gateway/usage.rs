//! The storage and the traffic of an account by month, and its monthly limits.

use super::*;
use crate::remote_cli::Fixture;
use anyhow::ensure;
use e2e::ingress::{LISTEN_FLAG, Site, single_port_flag};
use e2e::{IMAGE, until};
use serde_json::json;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};

const INTERVAL_FLAG: &str = "--usage-interval=1s";
const VOLUME_MIB: u64 = 16;
const PAGE_BYTES: u64 = 600_000;
/// The Pod writes the file `stopped` to its volume at SIGTERM.
const SCRIPT: &str = "trap 'echo gracefully > /data/stopped; exit' TERM; httpd -f -p 80 -h /data & wait";

/// Creates the cluster `shop` with a site on a volume, behind an Ingress and a LoadBalancer.
fn start_site(flags: &[&str]) -> Result<(Fixture, Kubectl, Site)> {
    let port_flag = single_port_flag()?;
    let fixture = Fixture::with_mode(Mode::InProcess, &[&[INTERVAL_FLAG, LISTEN_FLAG, &port_flag], flags].concat())?;
    fixture.cli.output("cluster create shop")?;
    let kubectl = fixture.cli.kubectl("shop.kubeconfig", "shop")?;
    let labels = json!({"app": "web"});
    let script = format!("truncate -s {PAGE_BYTES} /data/page; {SCRIPT}");
    let container = json!({"name": "main", "image": IMAGE, "command": ["sh", "-c", script],
        "readinessProbe": {"tcpSocket": {"port": 80}, "periodSeconds": 1},
        "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
    let pod = json!({"containers": [container],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]});
    let items = json!([
        crate::volumes::claim("data", &format!("{VOLUME_MIB}Mi")),
        {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
            "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}},
        {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
            "spec": {"type": "LoadBalancer", "selector": labels, "ports": [{"port": 80}]}},
        {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "web"},
            "spec": {"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}}},
    ]);
    kubectl.apply(&json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string())?;
    kubectl.wait(&["deployment/web"], "--for=condition=Available")?;
    let site = Site::of_cluster(&fixture.cli.json("cluster get shop")?)?;
    site.wait_for("/missing", 404, "")?;
    Ok((fixture, kubectl, site))
}

fn owner_usage(fixture: &Fixture) -> Result<Value> {
    Ok(fixture.cli.json("whoami")?["monthlyUsage"].take())
}

/// Returns a field of the cluster `shop`, as its owner sees it.
fn amount(fixture: &Fixture, field: &str) -> Result<u64> {
    let usage = owner_usage(fixture)?;
    let shop = usage["clusters"].as_array().into_iter().flatten().find(|entry| entry["cluster"] == "shop");
    Ok(shop.and_then(|shop| shop[field].as_u64()).unwrap_or(0))
}

fn first_problem(fixture: &Fixture) -> Result<Value> {
    let mut health = fixture.gateway.call(&fixture.user(HANDLE)?.tokens(), "listClusterHealth", &json!({}))?;
    Ok(health["clusters"][0]["problems"][0].take())
}

fn set_limits(fixture: &Fixture, flag: &str) -> Result<String> {
    fixture.gateway.env.run(&["admin", "account", "set-limits", HANDLE, flag])
}

fn wait_for_annotation(fixture: &Fixture, name: &str, value: &str) -> Result<()> {
    let root = fixture.gateway.env.root_kubectl();
    until(&format!("{name}={value}"), WAIT_TIMEOUT, || {
        Ok(root.list(&["workspaces"])?[0]["metadata"]["annotations"][format!("socialweb.computer/{name}")] == value)
    })
}

/// Returns the number of bytes that arrive until the connection is closed or reset.
fn received_bytes(mut socket: TcpStream) -> usize {
    let mut response = Vec::new();
    let _ = socket.read_to_end(&mut response);
    response.len()
}

#[test]
fn traffic_warns_then_stops_at_its_limit_and_is_kept_after_a_deletion() -> Result<()> {
    let (fixture, kubectl, site) = start_site(&["--account-max-traffic=2Mi"])?;
    let balancer = Site::of_service(&kubectl, "web")?;
    site.wait_for("/page", 200, "")?;
    site.expect("/page", 200, "")?;
    balancer.expect("/page", 200, "")?;
    wait_for_annotation(&fixture, "traffic-state", "Warning")?;
    until("all traffic", WAIT_TIMEOUT, || Ok(amount(&fixture, "outboundBytes")? >= 3 * PAGE_BYTES))?;
    let bytes = [amount(&fixture, "inboundBytes")?, amount(&fixture, "outboundBytes")?];
    ensure!((1..64 << 10).contains(&bytes[0]) && bytes[1] < 3 * PAGE_BYTES + (64 << 10), "{bytes:?}");
    let summary = fixture.cli.output("whoami")?;
    ensure!(summary.contains("at the limit, the account's Ingresses and LoadBalancers refuse traffic"), "{summary}");

    let mut open_connection = TcpStream::connect((Ipv4Addr::LOCALHOST, balancer.port))?;
    open_connection.set_read_timeout(Some(WAIT_TIMEOUT))?;
    open_connection.write_all(b"GET /page HTTP/1.0\r\n")?;
    site.expect("/page", 200, "")?;
    site.wait_for("/missing", 503, "its account has reached its monthly limit on traffic")?;
    open_connection.write_all(b"\r\n")?;
    assert_eq!([received_bytes(open_connection), received_bytes(balancer.send("/page")?)], [0, 0]);
    assert_eq!(owner_usage(&fixture)?["limits"][0]["state"], "Exhausted");
    assert_eq!(first_problem(&fixture)?["reason"], "TrafficLimit");
    let through_proxy = ["get", "--raw", "/api/v1/namespaces/default/services/web/proxy/page"];
    kubectl.run(&through_proxy)?.expect_error("the account has reached its monthly limit on traffic")?;
    // The owner can still reach the data.
    ensure!(kubectl.output(&["exec", "deployment/web", "--", "ls", "/data"])?.contains("page"));

    let account = set_limits(&fixture, "--traffic=1Gi")?;
    ensure!(account.contains("of 1.00 GiB used this month"), "{account}");
    site.wait_for("/page", 200, "")?;
    fixture.cli.output("cluster delete shop")?;
    until("the last traffic", WAIT_TIMEOUT, || Ok(amount(&fixture, "outboundBytes")? >= 9 * PAGE_BYTES / 2))?;
    let table = fixture.gateway.env.run(&["admin", "usage"])?;
    ensure!(table.contains("OUTBOUND-GIB") && table.matches("shop").count() == 2, "{table}");
    fixture.gateway.env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn a_restored_server_has_its_takedowns_and_the_time_of_running_nodes() -> Result<()> {
        let (fixture, _, site) = start_site(&[])?;
        let env = &fixture.gateway.env;
        env.run(&["admin", "abuse", "take-offline", &site.host, "--reason=phishing"])?;
        let node_seconds = |env: &e2e::TestEnv| {
            let report: Value = serde_json::from_str(&env.run(&["admin", "usage", "-o=json"])?)?;
            anyhow::Ok(report["accounts"][0]["nodes"][0]["nodeSeconds"].as_u64().unwrap_or(0))
        };
        until("twenty intervals of node time", WAIT_TIMEOUT, || Ok(node_seconds(env)? > 22))?;
        let key_flag = format!("--encryption-key-file={}", env.directory().join("state/encryption.key").display());
        until("a backup with the node's time", WAIT_TIMEOUT, || {
            let mut restored = e2e::TestEnv::without_server(e2e::Artifacts::from_environment()?, &[&key_flag])?;
            let backup = restored.directory().join("server.backup").display().to_string();
            env.run(&["admin", "backup", &backup]).expect("the backup succeeds");
            restored.run(&["admin", "restore", "--replace", &backup, &key_flag]).expect("every backup can be restored");
            restored.set_mode(Mode::ChildProcess)?;
            let started_at = Instant::now();
            restored.start()?;
            ensure!(restored.run(&["admin", "abuse", "list"])?.contains(&site.host), "the takedown is lost");
            // The restored server starts a node of its own.
            let restored_seconds = node_seconds(&restored)?.saturating_sub(started_at.elapsed().as_secs());
            restored.discard()?;
            Ok(restored_seconds >= 10)
        })?;
        fixture.cli.output("cluster delete shop")?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn at_the_limit_on_node_hours_nodes_are_released_gracefully_until_it_is_raised() -> Result<()> {
        let (fixture, kubectl, site) = start_site(&[])?;
        assert_eq!(owner_usage(&fixture)?["limits"], json!([]));
        let error = set_limits(&fixture, "--node-hours=5h").unwrap_err();
        ensure!(format!("{error:#}").contains("must be a number of hours"), "{error:#}");
        let used_seconds = owner_usage(&fixture)?["nodes"][0]["nodeSeconds"].as_f64().unwrap_or(0.0);
        set_limits(&fixture, &format!("--node-hours={}", (used_seconds + 3.0) / 3600.0))?;

        let reason = "the account has reached its monthly limit on node-hours";
        until("the reason", WAIT_TIMEOUT, || Ok(fixture.cli.output("cluster get shop")?.contains(reason)))?;
        fixture.gateway.env.wait_for_no_machines()?;
        site.expect("/page", 503, "its account has reached its monthly limit on node-hours")?;
        fixture.cli.run("cluster start shop")?.expect_error(reason)?;
        fixture.cli.run("cluster wake shop")?.expect_error(reason)?;
        ensure!(first_problem(&fixture)?["message"].as_str().is_some_and(|message| message.contains(reason)));
        ensure!(fixture.cli.output("cluster fork shop copy")?.contains("cluster copy is Suspended"));
        fixture.cli.output("cluster delete copy")?;
        // The state outlasts a restart, and the API stays available, also with a new kubeconfig.
        fixture.gateway.env.stop()?;
        fixture.gateway.env.start()?;
        fixture.gateway.call(&fixture.user(HANDLE)?.tokens(), "getKubeconfig", &json!({"name": "shop"}))?;
        assert_eq!(fixture.cli.json("cluster get shop")?["status"]["nodes"], 0);
        assert_eq!(kubectl.list(&["pods"])?[0]["status"]["phase"], "Pending");

        set_limits(&fixture, "--reset=node-hours")?;
        site.wait_for("/stopped", 200, "gracefully")?;
        fixture.cli.output("cluster delete shop")?;
        fixture.gateway.env.teardown()
    }

    #[test]
    fn storage_adds_up_without_writes_while_a_cluster_hibernates_and_ends_with_it() -> Result<()> {
        let (fixture, kubectl, _) = start_site(&["--hibernate-after=1s", "--hold=1s"])?;
        kubectl.run_ok(&["delete", "deployment", "web"])?;
        let is_hibernated = || Ok(fixture.cli.json("cluster get shop")?.to_string().contains("Hibernated"));
        until("the hibernation", WAIT_TIMEOUT, is_hibernated)?;
        let root = fixture.gateway.env.root_kubectl();
        let revision = || {
            let list: Value = serde_json::from_str(&root.output(&["get", "--raw", "/api/v1/namespaces"])?)?;
            anyhow::Ok(list["metadata"]["resourceVersion"].clone())
        };
        let pause = Duration::from_secs(3);
        until("three measurements without a write", WAIT_TIMEOUT, || {
            let first_revision = revision()?;
            let started = Instant::now();
            let before = amount(&fixture, "volumeMiBSeconds")?;
            std::thread::sleep(pause);
            let growth = amount(&fixture, "volumeMiBSeconds")? - before;
            let expected = VOLUME_MIB * pause.as_secs() - 1..=VOLUME_MIB * (started.elapsed().as_secs() + 1);
            let has_no_write = revision()? == first_revision;
            ensure!(!has_no_write || expected.contains(&growth), "{growth} MiB-seconds are outside of {expected:?}");
            Ok(has_no_write)
        })?;
        ensure!(is_hibernated()? && amount(&fixture, "objectKiBSeconds")? > 0);

        let before_deletion = amount(&fixture, "volumeMiBSeconds")?;
        fixture.cli.output("cluster delete shop")?;
        until("the end of the storage", WAIT_TIMEOUT, || {
            let before = amount(&fixture, "volumeMiBSeconds")?;
            std::thread::sleep(Duration::from_millis(500));
            Ok(before >= before_deletion && amount(&fixture, "volumeMiBSeconds")? == before)
        })?;
        fixture.gateway.env.teardown()
    }
}
