//! Nodes and volumes whose cluster moves between replicas.

use super::fleet::{Fleet, Tenant};
use crate::{FAST_SCALE_DOWN, volumes};
use anyhow::{Result, ensure};
use e2e::stores::{Etcd, Postgres};
use e2e::{Machine, Mode, WAIT_TIMEOUT, until};
use rustix::process::Signal;

/// Serves `/data` over HTTP, in the background. It is safe to repeat.
const START_WEB_SERVER: &str = "echo a page > /data/index.html; httpd -p 8080 -h /data >/dev/null 2>&1 || true";

fn create_pod_with_volume(tenant: &Tenant) -> Result<()> {
    tenant.kubectl.apply(&volumes::claim("data", "32Mi").to_string())?;
    tenant.kubectl.apply(&volumes::pod("main", "data").to_string())
}

mod extended {
    use super::*;
    use e2e::Artifacts;
    use e2e::gateway::string;
    use e2e::market::{Launch, LinkRelay};
    use serde_json::json;
    use std::net::Ipv4Addr;

    #[test]
    fn nodes_on_two_hosts_share_a_pod_network_and_attach_disks() -> Result<()> {
        let postgres = Postgres::start()?;
        let relay = LinkRelay::start(&Artifacts::from_environment()?, Ipv4Addr::LOCALHOST.into(), &Launch::default())?;
        let relay_flag = format!("--link-relay={}", relay.url);
        let store_url = |proxies: &[_]| postgres.url_for(proxies, "replicas");
        let fleet = Fleet::start(Mode::Vms, 2, &[postgres.address()], store_url, &[&relay_flag])?;
        let tenant = fleet.create_cluster("spread", &[FAST_SCALE_DOWN, &["--max-nodes=2"]].concat())?;
        let (kubectl, owner) = (&tenant.kubectl, fleet.owner(&tenant)?);
        let (home, other) = (&fleet.replicas[owner], &fleet.replicas[fleet.other(owner)]);
        fleet.balancer.set_backends(vec![other.address]);
        // Two such Pods do not fit on one node.
        let start_large_pod = |name: &str| {
            let mut pod = volumes::pod(name, name);
            pod["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "600m"}});
            kubectl.apply(&volumes::claim(name, "32Mi").to_string())?;
            volumes::start(kubectl, &pod)?;
            until("the web server", WAIT_TIMEOUT, || Ok(volumes::shell(kubectl, name, START_WEB_SERVER).is_ok()))?;
            kubectl.get(&format!("pod/{name}"))
        };
        let first = start_large_pod("first")?;
        home.env.crash();
        until("the failover", WAIT_TIMEOUT, || Ok(other.owns(&tenant)))?;
        let second = start_large_pod("second")?;
        home.env.start()?;
        ensure!(home.env.machines()?.len() == 1 && other.env.machines()?.len() == 1, "expected one VM on each host");

        for (client, server) in [("first", &second), ("second", &first)] {
            let request = format!("timeout 10 wget -qO- http://{}:8080", string(&server["status"]["podIP"])?);
            until("a page from the other host", WAIT_TIMEOUT, || {
                Ok(volumes::shell(kubectl, client, &request).is_ok_and(|page| page == "a page"))
            })?;
        }

        let mut third = volumes::pod("third", "third");
        let first_node = &first["spec"]["nodeName"];
        third["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": first_node});
        kubectl.apply(&volumes::claim("third", "32Mi").to_string())?;
        volumes::start(kubectl, &third)?;
        ensure!(other.owns(&tenant), "the volume was attached by the cluster's owner");

        kubectl.run_ok(&["delete", "pods", "--all"])?;
        fleet.replicas.iter().try_for_each(|replica| replica.env.wait_for_no_machines())?;
        fleet.teardown()?;
        relay.teardown()
    }

    #[test]
    fn a_suspended_cluster_starts_cold_after_a_failover() -> Result<()> {
        let postgres = Postgres::start()?;
        let mut fleet =
            Fleet::start(Mode::Vms, 2, &[postgres.address()], |proxies| postgres.url_for(proxies, "replicas"), &[])?;
        let tenant = fleet.create_cluster("asleep", &["--sleep-mode=suspend", "--memory=256Mi"])?;
        let home = fleet.replicas.remove(fleet.owner(&tenant)?);
        let (kubectl, survivor) = (&tenant.kubectl, &fleet.replicas[0]);
        fleet.balancer.set_backends(vec![survivor.address]);
        create_pod_with_volume(&tenant)?;
        kubectl.wait(&["pod/main"], "--for=condition=Ready")?;
        volumes::shell(kubectl, "main", "echo kept > /data/file")?;
        until("the suspension", WAIT_TIMEOUT, || Ok(home.env.run(&["cluster", "sleep", "asleep"]).is_ok()))?;

        home.env.crash();
        until("the failover", WAIT_TIMEOUT, || Ok(survivor.owns(&tenant)))?;
        until("the wake", WAIT_TIMEOUT, || Ok(survivor.env.run(&["cluster", "wake", "asleep"]).is_ok()))?;
        until("the Event", WAIT_TIMEOUT, || Ok(kubectl.output(&["events"])?.contains("as after a failover")))?;
        volumes::start(kubectl, &volumes::pod("main", "data"))?;
        ensure!(volumes::shell(kubectl, "main", "cat /data/file")? == "kept");

        home.env.start()?;
        home.env.wait_for_no_machines()?;
        survivor.env.run(&["cluster", "delete", "asleep"])?;
        home.env.teardown()?;
        fleet.teardown()
    }
}

mod long {
    use super::*;

    #[test]
    fn a_node_is_started_once_and_follows_its_cluster() -> Result<()> {
        let etcd = Etcd::start(3)?;
        let fleet =
            Fleet::start(Mode::ChildProcess, 3, &etcd.addresses(), |proxies| etcd.url_for(proxies, "replicas"), &[])?;
        let tenant = fleet.create_cluster("moving", FAST_SCALE_DOWN)?;
        let (kubectl, owner) = (&tenant.kubectl, fleet.owner(&tenant)?);
        let (home, front) = (&fleet.replicas[owner], &fleet.replicas[fleet.other(owner)]);
        // The node and kubectl reach the owner only through another replica.
        fleet.balancer.set_backends(vec![front.address]);
        create_pod_with_volume(&tenant)?;
        let machine = home.env.wait_for_machine()?;
        let check_machines = || {
            let machines = fleet.replicas.iter().map(|replica| replica.env.machines()).collect::<Result<Vec<_>>>()?;
            let ids: Vec<_> = machines.iter().flatten().map(Machine::id).collect();
            ensure!(ids == [machine.id()], "expected only the first VM: {ids:?}");
            Ok(())
        };
        let wait_for_failover = || {
            let others = || fleet.replicas.iter().filter(|replica| replica.address != home.address);
            until("the failover", WAIT_TIMEOUT, || Ok(others().any(|replica| replica.owns(&tenant))))
        };
        let wait_for_return = || {
            fleet.wait_until_balanced()?;
            until("the cluster's return", WAIT_TIMEOUT, || Ok(home.owns(&tenant)))
        };
        let wait_for_page = || {
            let page = || kubectl.port_forward("pod/main", 8080)?.page();
            until("the Pod's page", WAIT_TIMEOUT, || Ok(page().is_ok_and(|page| page.contains("a page"))))
        };
        let wait_for_exec = || {
            until("the node's tunnel", WAIT_TIMEOUT, || {
                check_machines()?;
                Ok(kubectl.run(&["exec", "main", "--", "echo", "hello"])?.output == "hello\n")
            })
        };

        // The owner loses the cluster while the VM starts, and gets it back because it has the VM.
        home.partition.begin();
        wait_for_failover()?;
        until("the node to register", WAIT_TIMEOUT, || {
            Ok(kubectl.names(&["nodes"]).is_ok_and(|nodes| nodes.len() == 1))
        })?;
        check_machines()?;
        home.partition.heal();
        wait_for_return()?;
        wait_for_exec()?;
        until("the web server", WAIT_TIMEOUT, || Ok(volumes::shell(kubectl, "main", START_WEB_SERVER).is_ok()))?;
        wait_for_page()?;

        home.signal(Signal::STOP)?;
        wait_for_failover()?;
        wait_for_exec()?;
        home.signal(Signal::CONT)?;
        wait_for_return()?;

        home.env.crash();
        wait_for_failover()?;
        wait_for_exec()?;
        // A restart of the container would have ended the web server.
        wait_for_page()?;

        // The new owner releases the node, but only the replica on the VM's host can destroy it.
        kubectl.run_ok(&["delete", "pod", "main", "--wait=false"])?;
        until("the Pod to stop", WAIT_TIMEOUT, || Ok(kubectl.names(&["pods"])?.is_empty()))?;
        until("the node's release", WAIT_TIMEOUT, || Ok(front.env.root_kubectl().names(&["nodeclaims"])?.is_empty()))?;
        check_machines()?;
        home.env.start()?;
        home.env.wait_for_no_machines()?;
        fleet.teardown()
    }

    #[test]
    fn a_volume_on_shared_storage_survives_the_loss_of_a_host() -> Result<()> {
        let postgres = Postgres::start()?;
        let mut fleet = Fleet::start(
            Mode::ChildProcess,
            2,
            &[postgres.address()],
            |proxies| postgres.url_for(proxies, "replicas"),
            &[],
        )?;
        let tenant = fleet.create_cluster("stateful", FAST_SCALE_DOWN)?;
        let home = fleet.replicas.remove(fleet.owner(&tenant)?);
        let (kubectl, survivor) = (&tenant.kubectl, &fleet.replicas[0]);
        fleet.balancer.set_backends(vec![survivor.address]);
        create_pod_with_volume(&tenant)?;
        kubectl.wait(&["pod/main"], "--for=condition=Ready")?;
        volumes::shell(kubectl, "main", "echo kept > /data/file; sync")?;

        let machine = home.env.wait_for_machine()?;
        home.env.crash();
        machine.kill()?;
        until("the failover", WAIT_TIMEOUT, || Ok(survivor.owns(&tenant)))?;
        // This saves the minutes until the node is NotReady and its Pods are evicted.
        kubectl.run_ok(&["delete", "pod", "main", "--force"])?;
        kubectl.run_ok(&["delete", "nodes", "--all"])?;
        volumes::start(kubectl, &volumes::pod("main", "data"))?;
        ensure!(volumes::shell(kubectl, "main", "cat /data/file")? == "kept");
        ensure!(survivor.env.machines()?.len() == 1);

        kubectl.run_ok(&["delete", "pod", "main"])?;
        survivor.env.wait_for_no_machines()?;
        home.env.start()?;
        home.env.wait_for_no_machines()?;
        home.env.teardown()?;
        fleet.teardown()
    }
}
