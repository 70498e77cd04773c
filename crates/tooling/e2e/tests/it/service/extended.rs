//! The time limit of an old process's streams, a restart without a handover, and an upgrade from an earlier release.

use super::*;
use anyhow::{Result, ensure};
use e2e::service::ServiceHost;
use e2e::{Artifacts, WAIT_TIMEOUT, until};
use std::path::PathBuf;

/// The directory with the `socialweb-computer` and the `socialweb-node` of an earlier release, such as d549371.
const EARLIER_RELEASE: &str = "E2E_EARLIER_RELEASE";

#[test]
fn a_stream_ends_at_the_drain_timeout_and_sigterm_fails_no_request() -> Result<()> {
    let shop = Shop::install(Artifacts::from_environment()?, "drain-timeout = '8s'")?;
    let (old_server, session) = (shop.host.process("gateway", "Server")?, shop.start_session()?);
    shop.host.run("service restart gateway")?.ok()?;
    ensure!(old_server.wait_ended(WAIT_TIMEOUT)?, "an open stream keeps the old process running");
    session.wait(WAIT_TIMEOUT)?;

    let (old_server, traffic) = (shop.host.process("gateway", "Server")?, shop.start_traffic()?);
    old_server.terminate()?;
    until("a new server", WAIT_TIMEOUT, || {
        Ok(shop.host.process("gateway", "Server").is_ok_and(|server| server.id() != old_server.id()))
    })?;
    traffic.expect_no_errors()?;
    traffic.finish()
}

/// The earlier release decides how it stops, so the requests that its upgrade fails are printed and not limited.
#[test]
fn only_the_upgrade_from_an_earlier_release_fails_requests() -> Result<()> {
    let Some(directory) = std::env::var_os(EARLIER_RELEASE).map(PathBuf::from) else {
        test_support::skip!("{EARLIER_RELEASE} does not name the directory of an earlier release");
    };
    let current = Artifacts::from_environment()?;
    let (program, agent) = (directory.join("socialweb-computer"), directory.join("socialweb-node"));
    let shop = Shop::install(Artifacts { program, agent, ..current.clone() }, "")?;
    // This host only holds the executable.
    let current_host = ServiceHost::staged(current)?;
    let (next, container) = (current_host.next_release()?, container_status(&shop.kubectl)?);

    let traffic = shop.start_traffic()?;
    shop.host.run(&next.upgrade())?.ok()?;
    shop.host.expect_release(&next.sha256)?;
    println!("the cost of the upgrade from {}:", directory.display());
    traffic.finish()?;

    // The supervisor and the node's agent are still those of the earlier release, so neither knows the handover.
    shop.kubectl.run_ok(&["delete", "configmaps", "--selector=load", "--wait=false"])?;
    let traffic = shop.start_traffic()?;
    shop.host.run("rollback")?.ok()?;
    shop.host.expect_release(&shop.release)?;
    traffic.expect_no_errors()?;
    println!("the rollback:");
    traffic.finish()?;
    let after = container_status(&shop.kubectl)?;
    ensure!(after["containerID"] == container["containerID"], "the container has restarted: {after}");
    Ok(())
}

#[test]
fn upgrade_and_rollback_fail_no_request_and_restart_no_container() -> Result<()> {
    let settings = format!("load-balancer-ports = {}\ndrain-timeout = '10m'", free_port()?);
    let shop = Shop::install(Artifacts::from_environment()?, &settings)?;
    let Shop { host, kubectl, release: first, .. } = &shop;
    let (root_kubectl, cache, next) = (host.root_kubectl("gateway"), shared_cache()?, host.next_release()?);
    expose_load_balancer(kubectl, "public")?;
    let balancer = Site::of_service(kubectl, "public")?;
    balancer.wait_for("/", 200, "version 1")?;
    let (container, vm) = (container_status(kubectl)?, host.process("gateway", "VM")?);
    let (traffic, mut load) = (shop.start_traffic()?, start_load(host)?);
    for (name, site) in [("the Ingress", shop.ingress.clone()), ("the LoadBalancer", balancer.clone())] {
        load.add(name, move || site.expect("/", 200, "version 1"));
    }
    let expect_serving = |release: &str| {
        host.expect_release(release)?;
        traffic.expect_no_errors()?;
        load.expect_no_errors()
    };

    let (old_server, mut session) = (host.process("gateway", "Server")?, shop.start_session()?);
    host.run(&next.upgrade())?.ok()?;
    expect_serving(&next.sha256)?;
    kubectl.run_ok(&["create", "configmap", "written-by-next"])?;
    // The new process serves while the old one finishes its last stream.
    expect_echo(&mut session, "the session has outlasted the upgrade")?;
    session.close_stdin();
    let (status, output) = session.wait(WAIT_TIMEOUT)?;
    ensure!(status.success(), "the session failed: {output}");
    ensure!(old_server.wait_ended(WAIT_TIMEOUT)?, "the old process has outlived its streams");

    let crashing = host.faulty_release("crashing", "echo 'a bug at startup'; exit 7")?;
    let message = host.run(&crashing.upgrade())?.expect_error("The switch was undone")?;
    ensure!(message.contains("exited with code 7") && message.contains("a bug at startup"), "{message}");
    expect_serving(&next.sha256)?;

    // The failed upgrade has not replaced the previous release.
    host.run("rollback")?.ok()?;
    expect_serving(first)?;
    traffic.finish()?;
    host.crash_server()?;
    load.finish()?;

    kubectl.get("configmap/written-by-next")?;
    let after = container_status(kubectl)?;
    ensure!(after["containerID"] == container["containerID"] && after["restartCount"] == 0, "restarted: {after}");
    ensure!(after["state"] == container["state"], "the container's start time changed: {after}");
    ensure!(host.process("gateway", "VM")?.id() == vm.id(), "the VM was replaced");
    until("a clean audit", WAIT_TIMEOUT, || Ok(host.run("units audit")?.status.success()))
        .or_else(|_| host.run("units audit")?.ok().map(drop))?;
    let pids = |objects: &[Value]| {
        let mut pids: Vec<_> = objects.iter().map(|object| object["status"]["pid"].as_u64()).collect();
        pids.sort_unstable();
        pids
    };
    let listed: Vec<Value> = serde_json::from_value(host.json("units list")?["processes"].take())?;
    ensure!(listed.len() == 5, "expected the supervisor, the server, a VM, its network and its switch: {listed:?}");
    until("the HostProcess objects", WAIT_TIMEOUT, || {
        Ok(pids(&root_kubectl.list(&["hostprocesses"])?) == pids(&listed))
    })?;

    // Deleting the object of the VM replaces its node.
    let vm_object = host.processes("gateway", "VM")?.remove(0);
    let vm_name = vm_object["metadata"]["name"].as_str().context("the object has no name")?;
    root_kubectl.run_ok(&["delete", "--wait=false", "hostprocess", vm_name])?;
    ensure!(vm.wait_ended(WAIT_TIMEOUT)?, "the VM is still running");
    until("the next VM", WAIT_TIMEOUT, || Ok(host.process("gateway", "VM").is_ok()))?;
    let vm = host.process("gateway", "VM")?;

    // An inherited port closes with its Service, although the supervisor holds a duplicate.
    kubectl.run_ok(&["delete", "service/public"])?;
    until("the LoadBalancer's port to close", WAIT_TIMEOUT, || Ok(is_closed(&balancer)))?;
    host.run("uninstall gateway")?.expect_error("--kill-vms")?;
    host.run("uninstall gateway --purge --kill-vms")?.ok()?;
    ensure!(vm.wait_ended(Duration::ZERO)?, "the VM is still running");
    ensure!(cache.exists() && !host.state("gateway").exists(), "--purge must delete only the default directories");
    Ok(())
}
