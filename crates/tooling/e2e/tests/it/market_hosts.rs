//! One cluster across several hosts, simulated with network namespaces.
//!
//! The *gateway* runs the control plane and rents nodes from *bidders*. Each bidder is on a host that accepts no inbound
//! connection and has no route to the other bidders, so all traffic passes through a link relay on the gateway's host.

use crate::volumes::{claim, count_cluster_directories, pod, shell, start};
use anyhow::{Context, Result, ensure};
use e2e::gateway::string;
use e2e::hosts::{HUB_IP, Host, with_hub};
use e2e::market::{Launch, Market, MarketOptions, Network};
use e2e::{Artifacts, IMAGE, Kubectl, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// Longer than QUIC's idle timeout (30 s) and a node's Lease (40 s), but shorter than `--market-grace-period`.
const PARTITION_DURATION: Duration = Duration::from_secs(45);

/// Starts a market with a bidder on each host. A bidder has capacity for one node.
fn start_market(hosts: &[Host], gateway_flags: &[&str]) -> Result<Market> {
    let options = MarketOptions {
        relay_ip: HUB_IP.into(),
        gateway: Launch::with_flags(gateway_flags),
        bidders: hosts
            .iter()
            .map(|host| Launch { launcher: host.launcher(), flags: vec!["--cpus=1".into()] })
            .collect(),
        ..MarketOptions::new(0)
    };
    Market::start_on(Artifacts::from_environment()?, Network::local_on(HUB_IP)?, options)
}

/// A Pod of the `web` Deployment. It serves its name at `/` and 1 MiB of random data at `/large`, and logs its clients.
struct Replica {
    name: String,
    ip: String,
}

/// Starts the `web` Service and two replicas that do not fit on one node.
fn start_replicas(kubectl: &Kubectl) -> Result<[Replica; 2]> {
    let script = "cd /tmp; hostname > index.html; head -c 1048576 /dev/urandom > large; exec httpd -f -v -p 8080";
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": {
        "replicas": 2, "selector": {"matchLabels": {"app": "web"}},
        "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"terminationGracePeriodSeconds": 1,
            "containers": [{"name": "web", "image": IMAGE, "command": ["sh", "-c", script],
                "resources": {"requests": {"cpu": "600m"}}}]}}}});
    kubectl.apply(&deployment.to_string())?;
    kubectl.run_ok(&["expose", "deployment/web", "--port=80", "--target-port=8080"])?;
    kubectl
        .until("deployment/web", |deployment| deployment["status"]["readyReplicas"] == 2)
        .with_context(|| kubectl.output(&["events"]).unwrap_or_default())?;
    let pods = kubectl.list(&["pods", "--selector=app=web"])?;
    let replica = |pod: &Value| {
        anyhow::Ok(Replica { name: string(&pod["metadata"]["name"])?, ip: string(&pod["status"]["podIP"])? })
    };
    Ok([replica(&pods[0])?, replica(&pods[1])?])
}

/// Requests the Service by its DNS name until `server` answers.
fn wait_for_response(kubectl: &Kubectl, client: &Replica, server: &Replica) -> Result<()> {
    until("a response from the other node", WAIT_TIMEOUT, || {
        Ok(shell(kubectl, &client.name, "timeout 10 wget -qO- http://web").is_ok_and(|page| page == server.name))
    })
}

/// Checks the Service, source addresses and full-size packets in both directions.
fn check_pod_network(kubectl: &Kubectl, [first, second]: &[Replica; 2]) -> Result<()> {
    for (client, server) in [(first, second), (second, first)] {
        wait_for_response(kubectl, client, server)?;
        until("the client's own address in the server's log", WAIT_TIMEOUT, || {
            Ok(kubectl.output(&["logs", &server.name])?.contains(&client.ip))
        })?;
        let received = shell(kubectl, &client.name, &format!("wget -qO- http://{}:8080/large | md5sum", server.ip))?;
        ensure!(received == shell(kubectl, &server.name, "md5sum < /tmp/large")?, "the download was corrupted");
    }
    Ok(())
}

fn count_machines_per_bidder(market: &Market) -> Result<Vec<usize>> {
    market.bidders.iter().map(|bidder| Ok(bidder.machines()?.len())).collect()
}

/// Deletes a cluster, checks that no VM, disk or record of a rental (ComputeContract) remains, and stops the market.
fn delete_and_check_cleanup(market: Market, cluster: &str) -> Result<()> {
    market.cli.output(&format!("cluster delete {cluster}"))?;
    // A VM is listed for as long as the directory with its disks exists.
    market.wait_for_no_machines()?;
    let gateway = &market.gateway.env;
    until("the removal of all contracts", WAIT_TIMEOUT, || {
        Ok(gateway.root_kubectl().list(&["computecontracts"])?.is_empty())
    })?;
    until("the removal of all volumes", WAIT_TIMEOUT, || Ok(count_cluster_directories(gateway) == 0))?;
    market.teardown()
}

mod long {
    use super::*;

    #[test]
    fn replicas_communicate_and_a_volume_moves_across_bidders() -> Result<()> {
        with_hub(|hub| {
            let hosts = [hub.add_host(1)?, hub.add_host(2)?];
            let market = start_market(&hosts, &[])?;
            let kubectl = market.cluster("spread", &["--hold=0"])?;
            let replicas = start_replicas(&kubectl)?;
            ensure!(count_machines_per_bidder(&market)? == [1, 1], "the replicas share a bidder");
            check_pod_network(&kubectl, &replicas)?;

            // The bidder label holds the last segment of the bidder's account ID.
            let first_bidder = market.bidders[0].account.did.as_str().rsplit(':').next();
            let mut writer = pod("writer", "data");
            writer["spec"]["nodeSelector"] = json!({"socialweb.computer/bidder": first_bidder});
            kubectl.apply(&claim("data", "64Mi").to_string())?;
            start(&kubectl, &writer)?;
            let written = shell(&kubectl, "writer", "head -c 2000000 /dev/urandom | tee /data/file | md5sum")?;
            kubectl.run_ok(&["delete", "deployment/web", "pod/writer"])?;
            market.wait_for_no_machines()?;

            market.bidders[0].run("bidder suspend")?.ok()?;
            start(&kubectl, &pod("reader", "data"))?;
            ensure!(count_machines_per_bidder(&market)? == [0, 1], "the reader is not on the second bidder");
            ensure!(shell(&kubectl, "reader", "md5sum < /data/file")? == written, "the volume lost data");
            delete_and_check_cleanup(market, "spread")
        })
    }

    #[test]
    fn partition_shorter_than_the_grace_period_loses_no_node_or_write() -> Result<()> {
        with_hub(|hub| {
            let hosts = [hub.add_host(1)?, hub.add_host(2)?];
            let market = start_market(&hosts, &[])?;
            let kubectl = market.cluster("partition", &[])?;
            let [first, second] = start_replicas(&kubectl)?;
            wait_for_response(&kubectl, &first, &second)?;
            // This Pod exits if a write fails.
            let mut writer = pod("writer", "data");
            let script = "while sleep 1; do date | dd of=/data/time conv=fsync; done";
            writer["spec"]["containers"][0]["command"] = json!(["sh", "-ec", script]);
            kubectl.apply(&claim("data", "64Mi").to_string())?;
            start(&kubectl, &writer)?;
            let list_nodes_and_containers = || {
                let fields = "{.items[*].metadata.uid} {.items[*].status.containerStatuses[*].state}";
                kubectl.output(&["get", "nodes,pods", &format!("--output=jsonpath={fields}")])
            };
            let before = list_nodes_and_containers()?;

            hosts.iter().try_for_each(Host::disconnect)?;
            let list_leases = || kubectl.list(&["leases", "--namespace=kube-node-lease"]);
            std::thread::sleep(PARTITION_DURATION / 2);
            let leases = list_leases()?;
            std::thread::sleep(PARTITION_DURATION / 2);
            ensure!(list_leases()? == leases, "a node renewed its Lease during the partition");
            hosts.iter().try_for_each(Host::reconnect)?;

            let reconnected = Instant::now();
            kubectl.wait(&["nodes,pods", "--all"], "--for=condition=Ready")?;
            wait_for_response(&kubectl, &first, &second)?;
            until("a write to the volume", WAIT_TIMEOUT, || {
                Ok(shell(&kubectl, "writer", "echo after | dd of=/data/after conv=fsync").is_ok())
            })?;
            eprintln!("recovered {:?} after the partition", reconnected.elapsed());
            let after = list_nodes_and_containers()?;
            ensure!(after == before, "a node or container was replaced: {before} became {after}");
            delete_and_check_cleanup(market, "partition")
        })
    }

    #[test]
    fn local_and_rented_nodes_communicate_even_while_the_gateway_is_down() -> Result<()> {
        with_hub(|hub| {
            let hosts = [hub.add_host(1)?];
            let market = start_market(&hosts, &["--max-local-nodes=1"])?;
            let gateway = &market.gateway.env;
            let kubectl = market.cluster("mixed", &["--node-provider=local-first"])?;
            let replicas = start_replicas(&kubectl)?;
            ensure!(gateway.machines()?.len() == 1 && market.machines()?.len() == 1, "expected one node on each host");
            check_pod_network(&kubectl, &replicas)?;

            let [client, server] = &replicas;
            // With a count, BusyBox's ping waits only a second for the last replies, and reports a late one as lost.
            shell(&kubectl, &client.name, &format!("ping {} > /tmp/ping 2>&1 &", server.ip))?;
            gateway.crash();
            std::thread::sleep(Duration::from_secs(5));
            gateway.start()?;
            let mut replies = String::new();
            until("the replies to the first ten pings", WAIT_TIMEOUT, || {
                replies = shell(&kubectl, &client.name, "cat /tmp/ping").unwrap_or_default();
                Ok((0..10).all(|sequence| replies.contains(&format!(" seq={sequence} "))))
            })
            .with_context(|| replies.clone())?;
            eprintln!("{replies}");
            delete_and_check_cleanup(market, "mixed")
        })
    }
}
