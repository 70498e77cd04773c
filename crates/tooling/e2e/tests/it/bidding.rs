//! Tests `bidder run`, with which a host rents out VMs as the nodes of another server's (the *gateway's*) clusters.
//!
//! These tests cover crashes and the operator's commands. The *tenant* is the account that rents. A bidder advertises
//! itself with a public *offering* record, and publishes a *terminated* record for each VM that it destroys.

mod drain;
mod guest_api;
mod identity;

use crate::{FAST_SCALE_DOWN, WEB, volumes};
use anyhow::{Context, Result, ensure};
use e2e::market::{Bidder, Launch, Market, MarketOptions};
use e2e::{Kubectl, Mode, WAIT_TIMEOUT, until};
use serde_json::{Value, json};

const BID: &str = "com.publicdomainrelay.temp.market.bid";
const OFFERING: &str = "com.publicdomainrelay.temp.market.offering";
const TERMINATED: &str = "com.publicdomainrelay.temp.compute.events.vm.terminated";

/// Creates a cluster that rents its nodes, and waits until a Deployment runs in it.
fn deploy(market: &Market) -> Result<Kubectl> {
    let kubectl = market.cluster("app", FAST_SCALE_DOWN)?;
    kubectl.apply(WEB)?;
    wait_for_new_pod(&kubectl, &Value::Null)?;
    Ok(kubectl)
}

/// Waits for a ready Pod of the Deployment that is not on the node of `previous`, and returns it.
fn wait_for_new_pod(kubectl: &Kubectl, previous: &Value) -> Result<Value> {
    let mut found = None;
    let waited = until("a ready Pod on a new node", WAIT_TIMEOUT, || {
        found = kubectl.list(&["pods", "-l", "app=web"])?.into_iter().find(|pod| {
            pod["spec"]["nodeName"] != previous["spec"]["nodeName"]
                && pod["status"]["containerStatuses"][0]["ready"] == true
        });
        Ok(found.is_some())
    });
    waited.with_context(|| kubectl.output(&["events"]).unwrap_or_default())?;
    found.context("there is no Pod")
}

/// Returns the bidder that runs the VM, and the other one.
fn winner_and_loser(market: &Market) -> Result<(&Bidder, &Bidder)> {
    let winner = market.wait_for_winner()?;
    let loser = market.bidders.iter().find(|bidder| bidder.account.did != winner.account.did);
    Ok((winner, loser.context("there is only one bidder")?))
}

/// Waits until the bidder has published the end of a VM, and returns the reason.
fn termination_reason(bidder: &Bidder) -> Result<Value> {
    until("a terminated record", WAIT_TIMEOUT, || Ok(!bidder.account.records(TERMINATED)?.is_empty()))?;
    Ok(bidder.account.records(TERMINATED)?[0]["value"]["reason"].clone())
}

fn is_offering_withdrawn(bidder: &Bidder) -> Result<bool> {
    Ok(bidder.account.records(OFFERING)?[0]["value"]["appliesTo"] == json!([]))
}

/// Deletes the cluster, and checks that no VM or record of a rental (ComputeContract) remains.
fn clean_up(market: Market) -> Result<()> {
    market.cli.output("cluster delete app")?;
    let gateway_api = market.gateway.env.root_kubectl();
    until("the end of all contracts", WAIT_TIMEOUT, || Ok(gateway_api.names(&["computecontracts"])?.is_empty()))?;
    for bidder in &market.bidders {
        until("no ComputeVMs", WAIT_TIMEOUT, || Ok(bidder.kubectl().names(&["computevms"])?.is_empty()))?;
    }
    market.teardown()
}

mod long {
    use super::*;

    #[test]
    fn a_vanished_bidder_is_replaced_and_cleans_up_when_it_returns() -> Result<()> {
        let gateway = Launch::with_flags(&["--market-grace-period=10s"]);
        let market =
            Market::with_options(MarketOptions { gateway, ..MarketOptions::with_mode(Mode::ChildProcess, 2) })?;
        let kubectl = deploy(&market)?;
        let first_pod = wait_for_new_pod(&kubectl, &Value::Null)?;
        let (vanished, replacement) = winner_and_loser(&market)?;

        vanished.power_off()?;
        wait_for_new_pod(&kubectl, &first_pod)?;
        assert_eq!(replacement.machines()?.len(), 1);
        assert_eq!(kubectl.names(&["nodes"])?.len(), 1);

        vanished.start()?;
        termination_reason(vanished)?;
        ensure!(vanished.machines()?.is_empty(), "the lost VM's disk remains");
        clean_up(market)
    }

    #[test]
    fn a_booting_vm_joins_after_both_servers_are_killed() -> Result<()> {
        let market = Market::start(1)?;
        let kubectl = market.cluster("app", FAST_SCALE_DOWN)?;
        kubectl.apply(WEB)?;
        let bidder = market.wait_for_winner()?;
        market.gateway.env.crash();
        let vm = bidder.machines()?.remove(0);
        until("the VM's process", WAIT_TIMEOUT, || Ok(vm.process()?.is_some()))?;
        bidder.crash();

        // The VM was configured with this port, so the bidder must not fall back to another one.
        let ports: Value = serde_json::from_slice(&std::fs::read(bidder.state().join("bidder.json"))?)?;
        let occupied = std::net::TcpListener::bind(format!("127.0.0.1:{}", ports["guest"]))?;
        let error = bidder.start().unwrap_err().to_string();
        ensure!(error.contains("to which this bidder's VMs connect; free the port"), "{error}");
        drop(occupied);

        bidder.start()?;
        market.gateway.env.start()?;
        wait_for_new_pod(&kubectl, &Value::Null)?;
        assert_eq!(bidder.machines()?.iter().map(|vm| vm.id()).collect::<Vec<_>>(), [vm.id()]);
        clean_up(market)
    }

    #[test]
    fn killing_the_bidder_or_the_gateway_restarts_no_container() -> Result<()> {
        let market = Market::start(1)?;
        let (bidder, gateway) = (&market.bidders[0], &market.gateway.env);
        let kubectl = market.cluster("app", FAST_SCALE_DOWN)?;
        kubectl.apply(&volumes::claim("data", "64Mi").to_string())?;
        volumes::start(&kubectl, &volumes::pod("writer", "data"))?;
        // These values change if the container, the Pod, the node or QEMU is replaced.
        let identities = || {
            let pod = kubectl.get("pod/writer")?;
            let container = &pod["status"]["containerStatuses"][0];
            let processes = bidder.machines()?.iter().map(|vm| vm.process()).collect::<Result<Vec<_>>>()?;
            let pod = json!([
                pod["metadata"]["uid"],
                container["containerID"],
                container["restartCount"],
                container["state"]
            ]);
            anyhow::Ok((pod, kubectl.names(&["nodes"])?, processes))
        };
        let (before, vm_name) = (identities()?, bidder.machines()?[0].id());

        bidder.crash();
        volumes::shell(&kubectl, "writer", "echo without-bidder > /data/file")?;
        bidder.start()?;
        assert_eq!(identities()?, before);
        let listing = bidder.kubectl().output(&["get", "bids,computevms"])?;
        ensure!(listing.contains(&vm_name) && listing.matches("Running").count() == 2, "{listing}");
        assert_eq!(bidder.status()?["reserved"]["cpus"], 1);

        gateway.crash();
        gateway.start()?;
        until("the node's new connection", WAIT_TIMEOUT, || Ok(volumes::shell(&kubectl, "writer", "true").is_ok()))?;
        assert_eq!(volumes::shell(&kubectl, "writer", "sync /data/file; cat /data/file")?, "without-bidder");
        kubectl.wait(&["node", "--all"], "--for=condition=Ready")?;
        assert_eq!(identities()?, before);

        kubectl.run_ok(&["delete", "pod/writer"])?;
        assert_eq!(termination_reason(bidder)?, "deleted_on_request");
        clean_up(market)
    }

    #[test]
    fn a_suspended_bidder_keeps_its_vm_and_a_drain_moves_the_pod() -> Result<()> {
        let market = Market::simulated(2, &[])?;
        let kubectl = deploy(&market)?;
        let first_pod = wait_for_new_pod(&kubectl, &Value::Null)?;
        let (first, second) = winner_and_loser(&market)?;

        ensure!(first.run("bidder suspend")?.ok()?.contains("Suspended"));
        until("the offering's withdrawal", WAIT_TIMEOUT, || is_offering_withdrawn(first))?;
        first.stop()?;
        first.start()?;
        let status = first.status()?;
        ensure!(status["phase"] == "Suspended" && status["vms"][0]["phase"] == "Running", "{status}");
        let expiry = status["vms"][0]["expiresAt"].as_str().and_then(|time| time.split(['.', 'Z']).next());
        let table = first.run("bidder status")?.ok()?;
        ensure!(expiry.is_some_and(|time| table.contains(time)), "{status}\n{table}");
        kubectl.run_ok(&["exec", "deployment/web", "--", "true"])?;

        first.run("bidder drain --terminate-after 1s")?.ok()?;
        ensure!(first.machines()?.is_empty());
        assert_eq!(termination_reason(first)?, "expired");
        let second_pod = wait_for_new_pod(&kubectl, &first_pod)?;
        assert_eq!(first.account.records(BID)?.len(), 1, "a suspended bidder must not bid");

        // Ending one VM moves the Pod back to the resumed bidder.
        first.run("bidder resume")?.ok()?;
        until("a new offering", WAIT_TIMEOUT, || Ok(!is_offering_withdrawn(first)?))?;
        second.run("bidder suspend")?.ok()?;
        second.run("bidder terminate unknown")?.expect_error("no VM is called \"unknown\"")?;
        second.run(&format!("bidder terminate {}", second.machines()?[0].id()))?.ok()?;
        ensure!(second.machines()?.is_empty());
        wait_for_new_pod(&kubectl, &second_pod)?;
        assert_eq!(first.machines()?.len(), 1);

        // Without a deadline, a drain waits for the tenant.
        kubectl.run_ok(&["delete", "deployment/web"])?;
        first.run("bidder drain")?.ok()?;
        ensure!(first.machines()?.is_empty());
        until("a voluntary release", WAIT_TIMEOUT, || {
            Ok(first
                .account
                .records(TERMINATED)?
                .iter()
                .any(|record| record["value"]["reason"] == "deleted_on_request"))
        })?;
        clean_up(market)
    }
}
