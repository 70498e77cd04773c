//! Credentials, ports and root objects with several replicas.

use super::fleet::{Fleet, LONG_LEASE};
use anyhow::{Context, Result, ensure};
use e2e::ingress::free_port;
use e2e::stores::Etcd;
use e2e::{Artifacts, Mode, TestEnv, WAIT_TIMEOUT, until};
use replicas::Shard;
use rustix::process::Signal;
use serde_json::json;
use std::os::unix::net::UnixDatagram;

/// Starts two replicas with a long lease.
pub(super) fn start_pair(mode: Mode, etcd: &Etcd, flags: &[&str]) -> Result<Fleet> {
    Fleet::start(
        mode,
        2,
        &etcd.addresses(),
        |proxies| etcd.url_for(proxies, "replicas"),
        &[flags, &[LONG_LEASE]].concat(),
    )
}

#[test]
fn a_replica_opens_the_gateways_port_under_a_service_manager() -> Result<()> {
    let (etcd, directory, port) = (Etcd::start(1)?, tempfile::tempdir()?, free_port()?);
    // An unread message keeps its descriptor open, as the store of a service manager does.
    let socket_path = directory.path().join("notify");
    let _manager = UnixDatagram::bind(&socket_path)?;
    let launcher = ["env", &format!("NOTIFY_SOCKET={}", socket_path.display())];
    let store_url = |proxies: &[_]| etcd.url_for(proxies, "replicas");
    let listen = format!("--gateway-listen=127.0.0.1:{port}");
    let fleet =
        Fleet::launched_by(Mode::ChildProcess, &launcher, 1, &etcd.addresses(), store_url, &[&listen, LONG_LEASE])?;
    let url_file = fleet.replicas[0].env.directory().join("state/gateway-url");
    until("the gateway", WAIT_TIMEOUT, || Ok(url_file.exists()))?;
    fleet.teardown()
}

mod long {
    use super::*;

    #[test]
    fn a_forwarded_request_keeps_its_identity_and_a_stop_reaches_the_owner() -> Result<()> {
        let etcd = Etcd::start(1)?;
        let fleet = start_pair(Mode::InProcess, &etcd, &[])?;
        let tenant = fleet.create_cluster("forwarded", &[])?;
        let owner = fleet.owner(&tenant)?;
        let (home, other) = (&fleet.replicas[owner], &fleet.replicas[fleet.other(owner)]);
        let (kubectl, direct, forwarded) = (&tenant.kubectl, tenant.server_flag(home), tenant.server_flag(other));
        let whoami = |server: &str| kubectl.output(&[server, "auth", "whoami"]);
        let identity = whoami(&forwarded)?;
        ensure!(identity.contains("X509SHA256=") && identity == whoami(&direct)?, "{identity}");

        let status = other.env.run(&["admin", "status"])?;
        let row = status.lines().find(|line| line.contains(&home.address.to_string())).unwrap_or_default();
        ensure!(row.split_whitespace().skip(2).take(3).eq(["Ready", "32", "1"]), "{status}");

        other.env.run(&["secret", "put", "forwarded", "db", "--from-literal=password=shared"])?;
        assert_eq!(home.env.run(&["secret", "get", "forwarded", "db", "--key=password"])?, "shared");

        // In a Pod, the token selects the cluster.
        let token = format!("--token={}", kubectl.output(&["create", "token", "default"])?.trim());
        let (server, pod_kubectl) =
            (format!("--server=https://{}", other.address), kubectl.with_kubeconfig("/dev/null".into()));
        let denied = pod_kubectl.run(&[&server, &token, "--insecure-skip-tls-verify", "get", "secrets"])?;
        denied.expect_error(r#"User "system:serviceaccount:default:default" cannot list"#)?;

        let watch = kubectl.stream(&[&direct, "get", "--raw", "/api/v1/namespaces?watch=true"])?;
        watch.wait_for_output("kube-system", WAIT_TIMEOUT)?;
        other.env.run(&["cluster", "stop", "forwarded"])?;
        watch.wait(WAIT_TIMEOUT)?;

        let flags: Vec<&str> = fleet.flags.iter().map(String::as_str).collect();
        let unshared = TestEnv::without_server(Artifacts::from_environment()?, &flags)?;
        let refusal = unshared.run(
            &[&["serve", "--agent", &Artifacts::from_environment()?.agent.to_string_lossy()], &flags[..]].concat(),
        );
        ensure!(refusal.is_err_and(|error| error.to_string().contains("the replicas do not share their volumes")));
        fleet.teardown()
    }

    #[test]
    fn a_follower_obeys_the_suspension_of_the_gateway_object() -> Result<()> {
        let etcd = Etcd::start(1)?;
        let fleet = start_pair(Mode::InProcess, &etcd, &[])?;
        let mut names = (0..40).map(|number| format!("cluster{number}"));
        let (tenant, follower) = loop {
            let tenant = fleet.create_cluster(&names.next().context("the leader owns all clusters")?, &[])?;
            let owner = &fleet.replicas[fleet.owner(&tenant)?];
            if !owner.shards().contains(Shard::ROOT) {
                break (tenant, owner);
            }
        };
        let root = follower.env.root_kubectl();
        crate::applications::patch(&root, "gateway/gateway", json!({"suspend": true}))?;
        root.wait(&["gateway/gateway"], "--for=condition=Suspended")?;
        crate::applications::create_pod(&tenant.kubectl)?;
        crate::applications::wait_for_event(&tenant.kubectl, "NotTriggerScaleUp", "spec.suspend of the Gateway")?;
        fleet.teardown()
    }

    #[test]
    fn a_component_is_reported_as_suspended_only_when_every_replica_has_confirmed_it() -> Result<()> {
        let etcd = Etcd::start(1)?;
        let fleet = start_pair(Mode::ChildProcess, &etcd, &[])?;
        let leader =
            fleet.replicas.iter().position(|replica| replica.shards().contains(Shard::ROOT)).context("no leader")?;
        let follower = &fleet.replicas[fleet.other(leader)];
        let root = fleet.replicas[leader].env.root_kubectl();
        crate::applications::wait_for_phase(&root, "gateway/gateway", "Running")?;

        follower.signal(Signal::STOP)?;
        crate::applications::patch(&root, "gateway/gateway", json!({"components": {"nodes": {"suspend": true}}}))?;
        let status = crate::applications::wait_for_phase(&root, "gateway/gateway", "Degraded")?["status"].take();
        ensure!(
            status.to_string().contains("has not confirmed") && status["suspendedComponents"].is_null(),
            "{status}"
        );
        follower.signal(Signal::CONT)?;
        root.wait(&["component/nodes"], "--for=condition=Suspended")?;
        fleet.teardown()
    }
}
