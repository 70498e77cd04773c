//! Tests the ways in which `bidder run` obtains its AT Protocol account, and its errors at startup.
//!
//! By default, a bidder rents VMs only to an account (the *tenant*) if the two have published *vouches* for each other,
//! or if they act for the same *operator*.
//!
//! A bidder advertises itself with an *offering* record. It contains the bidder's peer-to-peer address (*ticket*),
//! which is reached through a *link relay*.

use super::{clean_up, deploy, is_offering_withdrawn};
use anyhow::{Context, Result, ensure};
use atproto::Url;
use atproto::http::Request;
use e2e::gateway::{PASSWORD, block_on, send, string};
use e2e::market::{Bidder, Market, MarketOptions, Network, TENANT_HANDLE};
use e2e::{Artifacts, Mode};
use serde_json::json;
use std::fs;

mod long {
    use super::*;

    /// Uses the official account server, which enforces the permissions that the bidder requests.
    #[test]
    fn an_oauth_session_rents_out_a_vm_and_survives_a_restart() -> Result<()> {
        let artifacts = Artifacts::from_environment()?;
        let mut market = Market::start_on(artifacts.clone(), Network::reference(1)?, MarketOptions::simulated(0))?;
        let account = market.network.account("bidder1.test")?;
        account.vouch_for(&market.tenant.did)?;
        market.tenant.vouch_for(&account.did)?;
        let mut bidder = Bidder::new(&artifacts, account, &market.bidder_launch(&["--account=@Bidder1.test"]))?;
        bidder.set_mode(Mode::ChildProcess)?;
        let page: Url = bidder.start_until(r"http://\S+/sign-in")?.parse()?;
        let status = bidder.status()?;
        ensure!(status["phase"] == "SignInRequired" && status["signInUrl"] == page.as_str(), "{status}");

        let authorization_url = send(Request::get(page))?.header("location").context("no redirect")?.parse()?;
        let callback = block_on(market.network.approve("bidder1.test", &authorization_url))?;
        assert_eq!(send(Request::get(callback.clone()))?.status, 200);
        assert_eq!(send(Request::get(callback))?.status, 400, "a callback is single-use");
        market.network.wait_for_offering(&bidder.account.did)?;
        bidder.stop()?;
        ensure!(is_offering_withdrawn(&bidder)?, "a stopped bidder must not be advertised");

        bidder.start()?;
        market.bidders.push(bidder);
        deploy(&market)?;
        clean_up(market)
    }

    #[test]
    fn the_status_reports_an_unreachable_link_relay() -> Result<()> {
        let market = Market::with_mode(Mode::ChildProcess, 1, &[])?;
        let bidder = &market.bidders[0];
        market.relay.crash();
        e2e::until("the loss of the relay", e2e::WAIT_TIMEOUT, || Ok(bidder.status()?["phase"] == "Unavailable"))?;
        bidder.stop()?;
        bidder.start_until("no link relay is reachable")?;
        ensure!(bidder.status()?["phase"] == "Unavailable" && is_offering_withdrawn(bidder)?);
        market.relay.restart()?;
        e2e::until("the bidder's recovery", e2e::WAIT_TIMEOUT, || Ok(bidder.status()?["phase"] == "Ready"))?;
        market.teardown()
    }

    #[test]
    fn mistakes_are_explained_at_startup_and_leave_the_state_usable() -> Result<()> {
        let market = Market::with_mode(Mode::ChildProcess, 1, &[])?;
        let bidder = &market.bidders[0];
        let (kubeconfig, password) = (bidder.state().join("copy.kubeconfig"), bidder.state().join("password"));
        fs::write(&kubeconfig, bidder.run("bidder kubeconfig")?.ok()?)?;
        let identities = bidder.kubectl().with_kubeconfig(kubeconfig).output(&["get", "marketidentities"])?;
        ensure!(identities.contains("bidder1.test") && identities.contains("Ready"), "{identities}");
        bidder.stop()?;
        assert_eq!(bidder.run("bidder status")?.status.code(), Some(3));
        bidder.run("bidder suspend")?.expect_error("no bidder is running")?;

        fs::write(&password, "wrong")?;
        let password_flag = format!("--password-file={}", password.display());
        let gateway_state = format!("--state-dir={}/state", market.gateway.env.directory().display());
        for (flags, expected) in [
            (&["--account", TENANT_HANDLE][..], "the state directory belongs to the account"),
            (&["--account=unknown.test"], "cannot resolve --account unknown.test"),
            (&["--state-dir=new", &password_flag], "cannot sign in as"),
            (&["--memory=16"], "--memory is 16 MiB"),
            (&["--policy=everyone"], "invalid --policy"),
            (&[&gateway_state], "holds the state of another server"),
        ] {
            let error = bidder.start_with(flags).unwrap_err().to_string();
            ensure!(error.contains(expected), "{flags:?}: {error}");
        }

        // An editor on Windows may add a byte order mark and a carriage return.
        fs::write(&password, format!("\u{feff}{PASSWORD}\r\n"))?;
        bidder.start_with(&[&password_flag])?;
        ensure!(!bidder.log().contains(PASSWORD));
        market.teardown()
    }

    #[test]
    fn a_bidder_with_a_local_repository_rents_to_its_operator() -> Result<()> {
        let mut market = Market::simulated(0, &[])?;
        let flags = ["--local-repository=127.0.0.1:0", "--operator", TENANT_HANDLE, "--policy=bidder-only-me"];
        let mut bidder =
            Bidder::new(&Artifacts::from_environment()?, market.tenant.clone(), &market.bidder_launch(&flags))?;
        bidder.set_mode(Mode::InProcess)?;
        bidder.start()?;
        let before = bidder.status()?;
        assert_eq!(before["operators"], json!([]), "the operator has not confirmed the bidder yet");
        let did = string(&before["did"])?;
        market.cli.output(&format!("market identity associate {did}"))?;

        bidder.stop()?;
        bidder.start()?;
        let after = bidder.status()?;
        assert_eq!(after["operators"], json!([market.tenant.did]));
        ensure!(after["did"] == did && after["ticket"] == before["ticket"], "{before} {after}");
        market.network.wait_for_offering(&did.parse()?)?;
        market.bidders.push(bidder);
        deploy(&market)?;
        clean_up(market)
    }
}
