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
