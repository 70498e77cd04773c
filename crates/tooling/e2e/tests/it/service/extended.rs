//! The time limit of an old process's streams, a restart without a handover, and an upgrade from an earlier release.

use super::remote_nodes::Renting;
use super::*;
use anyhow::{Result, ensure};
use e2e::service::ServiceHost;
use e2e::{Artifacts, WAIT_TIMEOUT, until};
use std::path::PathBuf;

/// The directory with the `socialweb-computer` and the `socialweb-node` of the previous release.
const EARLIER_RELEASE: &str = "E2E_EARLIER_RELEASE";

#[test]
fn a_stream_ends_at_the_drain_timeout_and_sigterm_fails_no_request() -> Result<()> {
    let shop = Shop::install(&Artifacts::from_environment()?, "drain-timeout = '8s'")?;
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

/// Runs the site in one of the operator's clusters, and returns the status of its container.
fn start_local_site(host: &ServiceHost, cluster: &str) -> Result<(Kubectl, Value)> {
    host.operate(&format!("cluster create {cluster} --node-provider local --sleep-mode suspend"))?;
    let kubectl = host.kubectl(cluster)?;
    deploy_site(&kubectl)?;
    let container = container_status(&kubectl)?;
    Ok((kubectl, container))
}

/// The earlier release ends the streams of its rented nodes, so the open `exec` is on a local node.
#[test]
fn an_upgrade_from_an_earlier_release_keeps_running_and_suspended_nodes() -> Result<()> {
    let Some(directory) = std::env::var_os(EARLIER_RELEASE).map(PathBuf::from) else {
        test_support::skip!("{EARLIER_RELEASE} does not name the directory of an earlier release");
    };
    let current = Artifacts::from_environment()?;
    let program = directory.join("socialweb-computer");
    let earlier = Artifacts { program, agent: directory.join("socialweb-node"), ..current.clone() };
    let renting = Renting::start(&earlier)?;
    let rented = renting.install_shop(&earlier, "")?;
    let rented_container = container_status(&rented.kubectl)?;
    let (suspended, suspended_container) = start_local_site(&rented.host, "suspended")?;
    let output = rented.host.operate("cluster sleep suspended")?;
    ensure!(output.contains("MiB of memory"), "the node was not saved: {output}");
    let (local, local_container) = start_local_site(&rented.host, "local")?;
    // This host only holds the executable.
    let current_host = ServiceHost::staged(current)?;
    let next = current_host.next_release()?;

    let traffic = rented.start_traffic()?;
    let shop = Shop { kubectl: local, ..rented };
    shop.switch_with_session(&next.upgrade(), &next.sha256)?;
    traffic.expect_no_errors()?;
    suspended.run_ok(&["exec", "deployment/site", "--", "true"])?;
    shop.switch_with_session("service rollback --allow-format-change", &shop.release)?;
    traffic.expect_no_errors()?;
    traffic.finish()?;
    expect_same_container(&suspended, &suspended_container)?;
    expect_same_container(&shop.kubectl, &local_container)?;
    expect_same_container(&rented.kubectl, &rented_container)
}
