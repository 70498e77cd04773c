//! Tests rentals with secrets between this project and the test peer, in both directions.
//!
//! The peer behaves like the market's other implementation. It runs the complete user data of each VM in a sandbox.

use super::{Fixture, SECRET, SECRET_PATH, wait};
use crate::market_peer::driver::{Guests, Peer};
use anyhow::{Context, Result, ensure};
use compute_api::MachineId;
use compute_api::vm::TOOLS_PROGRAM;
use e2e::gateway::block_on;
use e2e::{WAIT_TIMEOUT, until};
use jiff::{SignedDuration, Timestamp};
use market_protocol::records::TerminationReason;
use market_protocol::records::guest::{SecretsApplied, SecretsSource};
use rental::{Phase, Request, SecretFile};
use runtime::{Shutdown, TaskSet};
use serde_json::json;
use std::fs;

/// Long enough for a busy host to agree on the contract.
const SHORT_LIFETIME: SignedDuration = SignedDuration::from_secs(10);

mod long {
    use super::*;

    #[test]
    fn a_vm_of_the_peer_has_our_secrets_and_has_run_our_commands_when_it_is_ready() -> Result<()> {
        let (fixture, mut tasks) = (Fixture::new()?, TaskSet::new(Shutdown::new()));
        let mut peer = Peer::bidder(&fixture.network, &fixture.relay, &fixture.host.account, Guests::Sandboxes)?;
        // The reporter of the second VM stops waiting for an address before the user's commands have ended.
        for (name, via, reporter_timeout_seconds) in
            [("direct", SecretsSource::GetSecrets, 90), ("sealed", SecretsSource::Sealed, 0)]
        {
            peer.call("setReporterTimeout", reporter_timeout_seconds)?;
            let rentals = fixture.start_requester(via == SecretsSource::GetSecrets, &mut tasks)?;
            let mut request = Request::new(name);
            request.vm_name = Some(name.into());
            request.sealed_secrets = via == SecretsSource::Sealed;
            request.user_data = Some(format!("#cloud-config\nruncmd: [sleep 1, cp {SECRET_PATH} /root/copy]\n"));
            let secret = SecretFile { path: SECRET_PATH.into(), value: SECRET.into(), mode: Some("0400".into()) };
            let id = block_on(rentals.request(&fixture.tenant.did, request, vec![secret]))?.id;
            let root = peer.boot(name)?;
            let wait_for =
                |phase| wait(rentals.wait_for(&id, move |rental| rental.phase >= phase))?.context("no rental");

            let rental = wait_for(Phase::Ready).with_context(|| peer.output())?;
            ensure!(rental.phase == Phase::Ready, "{rental:?}");
            assert_eq!(fs::read_to_string(format!("{root}/root/copy"))?, SECRET);
            let addresses: Vec<_> = rental.addresses.into_iter().map(|report| report.address).collect();
            assert_eq!(addresses, [format!("iroh://{}", peer.ticket())]);
            let contract = rentals.contracts().get(&id).context("no contract")?;
            assert_eq!(contract.state.guest_events().latest(), Some(SecretsApplied { via, count: Some(1) }));

            block_on(rentals.release(&id))?;
            let end = wait_for(Phase::Ended)?.end.context("no end")?;
            assert_eq!(end.termination, Some(TerminationReason::DeletedOnRequest));
        }
        peer.teardown()?;
        fixture.relay.teardown()
    }

    #[test]
    fn the_peer_rents_a_node_and_vms_with_secrets_from_our_bidder() -> Result<()> {
        let fixture = Fixture::new()?;
        let (_bidder, host) = (fixture.start_bidder()?, &fixture.host);
        let mut peer = Peer::requester(&fixture.network, &fixture.relay, &fixture.tenant, Guests::Sandboxes)?;
        let expires_at = Timestamp::now() + SHORT_LIFETIME;
        peer.rent(&host.account, json!({"name": "short", "disk": "10G", "expiresAt": expires_at}))?;

        for (name, secrets, source) in
            [("node", "direct", "getSecrets"), ("fallback", "fallback", "sealed"), ("sealed", "sealed", "sealed")]
        {
            let order = json!({"name": name, "disk": "10G", "secrets": secrets, "node": name == "node"});
            let id = MachineId(peer.rent(&host.account, order)?);
            until("the VM", WAIT_TIMEOUT, || Ok(host.vms.vms.lock().contains_key(&id)))?;
            let user_data = host.vms.vms.lock()[&id].0.user_data.expose().to_owned();
            let root = peer
                .call("boot", json!({"userData": user_data, "programs": {TOOLS_PROGRAM: fixture.artifacts.program}}))?;
            assert_eq!(peer.call("waitUntilHeld", name)?, source, "{name}");
            assert_eq!(peer.call("changeSecret", json!({"name": name, "value": SECRET}))?, source, "{name}");
            assert_eq!(fs::read_to_string(e2e::gateway::string(&root)? + "/etc/peer/secret")?, SECRET);
            peer.call("release", name)?;
            assert_eq!(peer.call("waitUntilTerminated", name)?, "deleted_on_request", "{name}");
        }

        assert_eq!(peer.call("waitUntilTerminated", "short")?, "expired");
        ensure!(Timestamp::now() >= expires_at, "the bidder ended the VM before its expiry");
        ensure!(host.vms.vms.lock().is_empty(), "a VM is still running");
        assert_eq!(host.vms.stops.lock().len(), 4, "each accept must start one VM, although it is submitted twice");
        peer.teardown()?;
        fixture.relay.teardown()
    }
}
