//! Tests changes of a running VM's secrets on the sealed path, and with the test peer as the bidder.

use super::{Fixture, SECRET_PATH};
use crate::market_peer::driver::{Guests, Peer};
use anyhow::{Context, Result};
use e2e::gateway::block_on;
use e2e::{WAIT_TIMEOUT, until};
use market_protocol::records::guest::SecretsReport;
use rental::{Rentals, Request, SecretFile, SecretsProgress};
use runtime::{Shutdown, TaskSet};
use std::path::Path;

fn files(value: &str) -> Vec<SecretFile> {
    vec![SecretFile { path: SECRET_PATH.into(), value: value.into(), mode: None }]
}

fn rent(fixture: &Fixture, rentals: &Rentals, name: &str, allows_sealed: bool) -> Result<String> {
    let mut request = Request::new(name);
    request.vm_name = Some(name.into());
    request.sealed_secrets = allows_sealed;
    Ok(block_on(rentals.request_with_changing_secrets(&fixture.tenant.did, request, files("first")))?.id)
}

/// Requires that the guest's file at `path` has each value as soon as it counts as applied.
fn deliver(rentals: &Rentals, id: &str, path: &Path, values: &[&str]) -> Result<()> {
    for value in values {
        until(value, WAIT_TIMEOUT, || {
            Ok(block_on(rentals.sync_secrets(id, &files(value)))? == SecretsProgress::Applied)
        })?;
        assert_eq!(std::fs::read_to_string(path)?, *value);
    }
    Ok(())
}

#[test]
fn sealed_changes_reach_our_agent() -> Result<()> {
    let fixture = Fixture::new()?;
    let mut tasks = TaskSet::new(Shutdown::new());
    let _bidder = fixture.start_bidder()?;
    let rentals = fixture.start_requester(false, &mut tasks)?;
    let guest = fixture.guest_of(&rentals, rent(&fixture, &rentals, "sealed", true)?)?;
    block_on(async { guest_agent::start_service(&guest.agent, &mut tasks) });
    deliver(&rentals, &guest.id, &guest.root.path(SECRET_PATH), &["first", "second", "first"])?;
    let contract = rentals.contracts().get(&guest.id).context("no contract")?;
    let report: SecretsReport = contract.state.guest_events().latest().context("no report")?;
    assert!(report.revision.is_some(), "{report:?}");
    fixture.relay.teardown()
}

mod long {
    use super::*;

    #[test]
    fn changes_reach_the_vms_of_the_peer() -> Result<()> {
        let fixture = Fixture::new()?;
        let mut tasks = TaskSet::new(Shutdown::new());
        let mut peer = Peer::bidder(&fixture.network, &fixture.relay, &fixture.host.account, Guests::Sandboxes)?;
        // The peer's agent runs only in a VM that allows sealed secrets. In the last VM, our script polls.
        for (name, is_reachable, allows_sealed) in
            [("sealed", false, true), ("direct", true, true), ("polled", true, false)]
        {
            let rentals = fixture.start_requester(is_reachable, &mut tasks)?;
            let id = rent(&fixture, &rentals, name, allows_sealed)?;
            let path = peer.boot(name)? + SECRET_PATH;
            deliver(&rentals, &id, path.as_ref(), &["first", "second"]).with_context(|| peer.output())?;
        }
        peer.teardown()?;
        fixture.relay.teardown()
    }
}
