//! Rents a VM with an agent and a nested requester from the test peer.

use super::driver::{self, Guests, Peer};
use crate::rental::infra_sync::workspace_kubectl;
use anyhow::{Context, Result, ensure};
use atproto::Secret;
use e2e::gateway::{PASSWORD, block_on, string};
use e2e::market::{Account, Market, Network};
use e2e::{Artifacts, Cli, Streaming, WAIT_TIMEOUT, until};
use market::{Repository, trust};
use market_protocol::RecordType;
use market_protocol::records::Association;
use market_protocol::records::guest::{AgentStart, R2Released};
use serde_json::json;
use std::fs;

/// Creates the account of the peer's nested requester, which claims to act for `owner` and trusts `bidder`. Returns it
/// with the text of the peer's program for VMs.
pub(crate) fn open_nested_account(
    peer: &mut Peer,
    network: &Network,
    owner: &Account,
    bidder: &Account,
) -> Result<(Account, String)> {
    let account = network.account("nested.test")?;
    account.vouch_for(&bidder.did)?;
    let repository = Repository::password(network.local.resolver(), account.did.clone(), Secret::new(PASSWORD));
    let peers = market::Network::new(network.local.resolver(), None);
    block_on(trust::set_agent_of(&peers, &repository, &owner.did, true, None))?;
    let program = string(&peer.call("openNested", account.handle.as_str())?)?;
    Ok((account, program))
}

/// Returns the relay's process and its URL.
pub(crate) fn start_ingress_relay(cli: &Cli) -> Result<(Streaming, String)> {
    let relay = cli.stream("relay ingress --listen 127.0.0.1:0 --log error")?;
    let line = relay.wait_for_rest_of_line("The ingress relay ", WAIT_TIMEOUT)?;
    let url = line.split_whitespace().next().context("the relay printed no URL")?;
    Ok((relay, url.into()))
}

pub(crate) fn wait_for_file(peer: &Peer, path: &str, expected: &str) -> Result<()> {
    until(path, WAIT_TIMEOUT, || Ok(fs::read_to_string(path).is_ok_and(|content| content == expected)))
        .with_context(|| peer.output())
}

mod long {
    use super::*;

    #[test]
    fn we_rent_an_agent_and_a_nested_requester_from_the_peer() -> Result<()> {
        let relay_cli = Cli::new(Artifacts::from_environment()?)?;
        let (_relay, relay_url) = start_ingress_relay(&relay_cli)?;
        let market = Market::simulated(0, &["--ingress-relay", &relay_url])?;
        let bidder = driver::account(&market.network, &market.tenant)?;
        let mut peer = Peer::bidder(&market.network, &market.relay, &bidder, Guests::Sandboxes)?;
        let (nested, program) = open_nested_account(&mut peer, &market.network, &market.tenant, &bidder)?;
        bidder.vouch_for(&nested.did)?;
        let bidder_url = format!("http://127.0.0.1:{}", peer.port("market")?);
        peer.call("hostNested", json!({"program": program, "bidder": bidder.did, "bidderUrl": bidder_url}))?;

        let kubectl = workspace_kubectl(&market)?;
        let apply = |starts_agent: bool| {
            let contract = json!({
                "name": "outer", "vmName": "outer", "state": "requested",
                "userData": "#cloud-config\nwrite_files: [{path: /etc/agent.env, content: TASK=review}]\n",
                "agent": {"command": "echo \"$TASK\" >> /root/runs", "envFile": "/etc/agent.env", "start": starts_agent},
                "association": {"fromGuest": true, "nestedRequester": {}},
            });
            let object = json!({
                "apiVersion": "socialweb.computer/v1alpha1", "kind": "EphemeralInfra",
                "metadata": {"name": "job"}, "spec": {"contracts": [contract]},
            });
            kubectl.apply(&object.to_string())
        };
        apply(false)?;
        let runs = format!("{}/root/runs", peer.boot("outer")?);
        market.cli.output("vm start-requester job-outer").with_context(|| peer.output())?;
        assert_eq!(peer.call("nestedRentals", ())?, json!({"nested": "Held"}));

        ensure!(!fs::exists(&runs)?, "the agent ran before its start");
        apply(true)?;
        wait_for_file(&peer, &runs, "review\n")?;
        assert_eq!(market.cli.output("vm start-agent job-outer")?.trim(), "Told VM job-outer to start its agent");
        assert_eq!(market.tenant.records(AgentStart::NSID)?.len(), 1);

        kubectl.run_ok(&["delete", "ephemeralinfra", "job"])?;
        assert_eq!(peer.call("waitUntilTerminated", "outer")?, "deleted_on_request");
        assert_eq!(peer.call("nestedRentals", ())?, json!({"nested": "Released"}));
        assert_eq!(bidder.records(R2Released::NSID)?[0]["value"]["ok"], true);
        until("the deletion of the association", WAIT_TIMEOUT, || {
            Ok(market.tenant.records(Association::NSID)?.is_empty())
        })?;
        peer.teardown()?;
        market.teardown()
    }
}
