//! `spec.components` suspends or configures one Component.

use super::*;
use crate::market_peer::driver::{self, Guests, Peer};
use e2e::market::Market;

fn infra(name: &str) -> String {
    let spec = json!({"contracts": [{"name": name, "vmName": name, "state": "requested"}]});
    json!({"apiVersion": "socialweb.computer/v1alpha1", "kind": "Infra", "metadata": {"name": name}, "spec": spec})
        .to_string()
}

#[test]
fn a_bidders_entry_lasts_across_a_restart_and_a_resume() -> Result<()> {
    let market = Market::simulated(1, &[])?;
    let bidder = &market.bidders[0];
    let api = bidder.kubectl();
    let entry = |bids: i32| json!({"components": {"bidder": {"suspend": true, "settings": {"maxOpenBids": bids}}}});
    try_patch(&api, BIDDER, entry(0))?.expect_error("must be from 1 to 4096")?;
    patch(&api, BIDDER, entry(1))?;
    bidder.stop()?;
    bidder.start()?;
    api.wait(&["component/bidder"], "--for=condition=Suspended")?;
    bidder.run("bidder resume")?.expect_error("spec.components.bidder.suspend")?;
    assert_eq!(bidder.status()?["suspended"], true);

    patch(&api, BIDDER, json!({"components": {"bidder": {"suspend": false}}}))?;
    api.wait(&["component/bidder"], "--for=condition=Suspended=false")?;
    assert_eq!(bidder.status()?["suspended"], false);
    assert_eq!(api.get("component/bidder")?["spec"]["settings"], json!({"maxOpenBids": 1}));
    market.teardown()
}

mod long {
    use super::*;

    #[test]
    fn a_suspended_infra_controller_keeps_its_vms_and_rents_no_other_after_a_crash() -> Result<()> {
        let market = Market::with_mode(Mode::ChildProcess, 0, &[])?;
        let account = driver::account(&market.network, &market.tenant)?;
        let mut peer = Peer::bidder(&market.network, &market.relay, &account, Guests::Sandboxes)?;
        let root = market.gateway.env.root_kubectl();
        market.cli.output("workspace kubeconfig --file workspace.kubeconfig")?;
        let workspace = root.with_kubeconfig(market.cli.home().join("workspace.kubeconfig"));
        workspace.apply(&infra("first"))?;
        peer.boot("first")?;
        let deployed = wait_for_phase(&workspace, "infra/first", "deployed")?;

        for name in ["repository", "nodes"] {
            try_patch(&root, REQUESTER, json!({"components": {name: {"suspend": true}}}))?
                .expect_error("use one of [infra, requester]")?;
        }
        patch(&root, REQUESTER, json!({"components": {"infra": {"suspend": true}}}))?;
        root.wait(&["component/infra"], "--for=condition=Suspended")?;
        assert_eq!(wait_for_phase(&root, REQUESTER, "Running")?["status"]["suspendedComponents"], json!(["infra"]));

        market.gateway.env.crash();
        market.gateway.env.start()?;
        workspace.apply(&infra("second"))?;
        wait_for(&workspace, "infra/second", |infra| infra["status"].to_string().contains("the Component infra"))?;
        assert_eq!(market.tenant.records("com.publicdomainrelay.temp.market.rfp")?.len(), 1);
        assert_eq!(workspace.get("infra/first")?["status"]["contracts"], deployed["status"]["contracts"]);
        workspace.run_ok(&["delete", "infra/first"])?;
        assert_eq!(peer.call("waitUntilTerminated", "first")?, "deleted_on_request");

        patch(&root, REQUESTER, json!({"components": {"infra": null}}))?;
        peer.call("waitForAccept", "second")?;
        peer.teardown()?;
        market.teardown()
    }
}
