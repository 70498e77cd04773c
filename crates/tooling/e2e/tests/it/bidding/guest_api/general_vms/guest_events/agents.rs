//! Tests agents, nested requesters and guest tools on this project's bidder. The VMs run in the test peer's sandboxes.

use super::{Fixture, wait};
use crate::market_peer::agents::{open_nested_account, start_ingress_relay, wait_for_file};
use crate::market_peer::driver::{Guests, Peer};
use anyhow::{Context, Result, ensure};
use compute_api::vm::TOOLS_PROGRAM;
use data_encoding::HEXLOWER;
use e2e::gateway::{PASSWORD, block_on, string};
use e2e::{Cli, WAIT_TIMEOUT, until};
use jiff::{SignedDuration, Timestamp};
use market_protocol::RecordType;
use market_protocol::guest_tools::CHUNK_BYTES;
use market_protocol::records::guest::R2Released;
use market_protocol::records::{Association, Terminated};
use rental::{GuestService, MarketServers, Phase, Request};
use runtime::{Shutdown, TaskSet};
use serde_json::json;
use std::fs;

/// Counts its runs, and restarts the guest agent when the test tells it to.
const AGENT_PROGRAM: &str = "#!/bin/sh
echo run >> /root/runs
until [ -e /root/restart ]; do sleep 0.1; done
systemctl restart socialweb-guest-agent.service
exit
";

impl Fixture {
    fn start_bidder_with_tools(&self, programs: &[(&str, &str)]) -> Result<(links::Endpoint, TaskSet)> {
        let directory = tempfile::tempdir()?;
        let mut pins = Vec::new();
        for (name, content) in programs {
            let path = directory.path().join(name);
            fs::write(&path, content)?;
            pins.push(format!("{name}={}#{}", path.display(), HEXLOWER.encode(&atproto::sha256(content))).parse()?);
        }
        let tools = bidder::GuestTools::verify(&pins)?;
        Ok(self.start_bidder_with(|options| options.guest_tools = tools)?.1)
    }

    fn start_peer(&self) -> Result<Peer> {
        Peer::requester(&self.network, &self.relay, &self.tenant, Guests::Sandboxes)
    }

    fn wait_for_vms(&self, count: usize, peer: &Peer) -> Result<()> {
        until(&format!("{count} VMs"), WAIT_TIMEOUT, || Ok(self.host.vms.vms.lock().len() == count))
            .with_context(|| peer.output())
    }

    /// Runs the bidder's only VM in a sandbox, and returns its root directory.
    fn boot_only_vm(&self, peer: &mut Peer) -> Result<String> {
        self.wait_for_vms(1, peer)?;
        let user_data = self.host.vms.vms.lock().values().next().context("no VM")?.0.user_data.expose().to_owned();
        string(&peer.call("boot", json!({"userData": user_data, "programs": {TOOLS_PROGRAM: self.artifacts.program}}))?)
    }
}

fn wait_for_output(peer: &Peer, text: &str, unit: &str) -> Result<()> {
    until(text, WAIT_TIMEOUT, || Ok(peer.output().lines().any(|line| line.contains(text) && line.contains(unit))))
        .with_context(|| peer.output())
}

fn request_for_an_hour(name: &str) -> Request {
    let mut request = Request::new(name);
    request.expires_at = Some(Timestamp::now() + SignedDuration::from_hours(1));
    request
}

#[test]
fn a_named_account_is_associated_while_the_rental_lasts() -> Result<()> {
    let fixture = Fixture::new()?;
    let mut tasks = TaskSet::new(Shutdown::new());
    let _bidder = fixture.start_bidder()?;
    let rentals = fixture.start_requester(false, &mut tasks)?;
    let subject = fixture.network.account("subject.test")?.did;
    let rent = |name| {
        let mut request = request_for_an_hour(name);
        request.associate = Some(subject.clone());
        block_on(rentals.request(&fixture.tenant.did, request, Vec::new()))
    };
    let id = rent("first")?.id;
    until("the association", WAIT_TIMEOUT, || Ok(fixture.tenant.records(Association::NSID)?.len() == 1))?;
    ensure!(rent("second").unwrap_err().message.contains("already associated"));
    block_on(rentals.release(&id))?;
    ensure!(rentals.by_id(&id).is_some_and(|rental| rental.end.is_some()), "the release waits for the guest");
    until("its deletion", WAIT_TIMEOUT, || Ok(fixture.tenant.records(Association::NSID)?.is_empty()))?;
    fixture.relay.teardown()
}

mod long {
    use super::*;

    #[test]
    fn an_account_starts_an_agent_that_uses_a_pinned_tool() -> Result<()> {
        let fixture = Fixture::new()?;
        let _bidder = fixture.start_bidder_with_tools(&[("greet", "#!/bin/sh\necho hello\n")])?;
        let mut peer = fixture.start_peer()?;
        for (service, reason) in [("agent", "has no guest tool"), ("nested", "needs its own implementation's")] {
            let order = json!({"name": service, "disk": "10G", service: true});
            let error = peer.rent(&fixture.host.account, order).unwrap_err().to_string();
            ensure!(error.contains(reason), "{error}");
        }

        let cli = Cli::new(fixture.artifacts.clone())?;
        fs::write(cli.home().join("password"), PASSWORD)?;
        let network = fixture.network.flags().join(" ");
        let vm =
            format!("vm --account=tenant.test --password-file=password --link-relay={} {network}", fixture.relay.url);
        cli.run(&format!("{vm} run --hold --guest-tool=vim"))?.expect_error("has no guest tool \"vim\"")?;
        let renting = cli.stream(&format!("{vm} run --hold --name=job --guest-tool=greet --agent=greet>/root/out"))?;
        let root = fixture.boot_only_vm(&mut peer)?;
        renting.wait_for_output("VM job is held", WAIT_TIMEOUT)?;
        cli.run(&format!("{vm} start-requester job"))?.expect_error("vm run --nested-requester")?;
        cli.output(&format!("{vm} start-agent job"))?;
        wait_for_file(&peer, &format!("{root}/root/out"), "hello\n")?;
        cli.output(&format!("{vm} release job"))?;
        fixture.wait_for_vms(0, &peer)?;
        peer.teardown()?;
        fixture.relay.teardown()
    }

    #[test]
    fn our_nested_requester_releases_its_vm_before_it_is_released() -> Result<()> {
        let fixture = Fixture::new()?;
        let mut tasks = TaskSet::new(Shutdown::new());
        let _bidder = fixture.start_bidder()?;
        let mut peer = fixture.start_peer()?;
        let cli = Cli::new(fixture.artifacts.clone())?;
        let (_relay, relay_url) = start_ingress_relay(&cli)?;
        let mut options = rental::Options::default();
        options.ingress_relay = Some(relay_url.parse()?);
        options.market_servers = Some(MarketServers {
            plc_url: fixture.network.local.plc_url().clone(),
            handle_resolver: Some(fixture.network.pds_url().clone()),
            relays: Vec::new(),
            jetstreams: Vec::new(),
            bidders: vec![fixture.host.account.did.clone()],
        });
        let rentals = fixture.start_requester_with(options, false, &mut tasks)?;
        let mut request = request_for_an_hour("outer");
        request.allow_renting = true;
        request.nested_requester = true;
        let id = block_on(rentals.request(&fixture.tenant.did, request, Vec::new()))?.id;
        block_on(rentals.start_service(&id, GuestService::NestedRequester))?;
        fixture.boot_only_vm(&mut peer)?;
        fixture.wait_for_vms(2, &peer)?;

        block_on(rentals.release(&id))?;
        wait(rentals.wait_for(&id, |rental| rental.phase == Phase::Ended)).with_context(|| peer.output())?;
        let values = |nsid, field: &str| -> Result<Vec<_>> {
            Ok(fixture.host.account.records(nsid)?.iter().map(|record| record["value"][field].clone()).collect())
        };
        assert_eq!(values(R2Released::NSID, "ok")?, [true], "{}", peer.output());
        // The bidder publishes each of these records independently of the requester's phase.
        until("both terminations", WAIT_TIMEOUT, || Ok(values(Terminated::NSID, "reason")?.len() == 2))?;
        assert_eq!(values(Terminated::NSID, "reason")?, ["deleted_on_request"; 2]);
        peer.teardown()?;
        fixture.relay.teardown()
    }

    #[test]
    fn the_peer_rents_an_agent_and_a_nested_requester_from_our_bidder() -> Result<()> {
        let fixture = Fixture::new()?;
        let mut peer = fixture.start_peer()?;
        let (_, program) = open_nested_account(&mut peer, &fixture.network, &fixture.tenant, &fixture.host.account)?;
        let agent = format!("{AGENT_PROGRAM}{}", "#".repeat(2 * CHUNK_BYTES));
        let _bidder = fixture.start_bidder_with_tools(&[("atirc", &agent), ("socialweb-computer", &program)])?;

        let order = json!({"name": "outer", "disk": "10G", "secrets": "direct", "agent": true, "nested": true});
        peer.rent(&fixture.host.account, order)?;
        let root = fixture.boot_only_vm(&mut peer)?;
        peer.call("waitUntilHeld", "outer")?;
        ensure!(fs::read_to_string(format!("{root}/usr/local/bin/atirc"))? == agent, "the tool differs from its pin");
        ensure!(!fs::exists(format!("{root}/root/runs"))?, "the agent ran before agentStart");

        // The bidder trusts the nested account only through its association.
        peer.call("startNested", "outer")?;
        assert_eq!(peer.call("nestedRentals", ())?, json!({"nested": "Held"}));
        fixture.wait_for_vms(2, &peer)?;

        peer.call("startAgent", "outer")?;
        wait_for_output(&peer, "handled an event", "atirc-agent.service")?;
        fs::write(format!("{root}/root/restart"), "")?;
        for unit in ["atirc-agent.service", "socialweb-r2.service"] {
            wait_for_output(&peer, "skipping a replayed event", unit)?;
        }

        peer.call("release", "outer")?;
        assert_eq!(peer.call("nestedRentals", ())?, json!({"nested": "Released"}));
        fixture.wait_for_vms(0, &peer)?;
        assert_eq!(fs::read_to_string(format!("{root}/root/runs"))?, "run\n");
        peer.teardown()?;
        fixture.relay.teardown()
    }
}
