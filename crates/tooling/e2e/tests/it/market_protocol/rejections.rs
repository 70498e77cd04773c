//! Sends invalid market messages to a running bidder (a VM host) and gateway (which rents VMs for a tenant).
//!
//! A rental consists of the tenant's request for proposals (RFP), a bid, the tenant's accept, the bidder's receipt, and
//! events such as the tenant's delete. Parties trade only with accounts that they *vouch* for.

use super::peer::{Peer, new_key};
use super::{request_node, wait_for_record};
use anyhow::{Context, Result, ensure};
use atproto::{Curve, SigningKey, xrpc};
use e2e::gateway::{Credential, block_on, outcome, send};
use e2e::market::{Launch, Market, MarketOptions, TENANT_HANDLE};
use e2e::{Kubectl, WAIT_TIMEOUT, until};
use jiff::{SignedDuration, Timestamp};
use market_protocol::ErrorKind::{self, Forbidden, InvalidRequest, RfpClosed, Suspended};
use market_protocol::records::{Accept, Bid, Delete, Event, FreeBid, Receipt, Rfp, Terminated, TerminationReason};
use market_protocol::{MessageKind, Record, RecordType, Signer};
use serde_json::json;

/// Repeats a call until it is refused, because a busy server acknowledges a message before it has decided.
fn expect_refusal(kind: ErrorKind, reason: &str, submit: impl Fn() -> market::Result<()>) -> Result<()> {
    until(&format!("a refusal with {reason:?}"), WAIT_TIMEOUT, || {
        let Some(error) = submit().err().filter(|error| !error.is_retryable()) else { return Ok(false) };
        ensure!(error.kind == kind && error.message.contains(reason), "expected {reason:?}, not {error:?}");
        Ok(true)
    })
}

fn check_invalid_bids(market: &Market, rfp: &Record) -> Result<()> {
    let (unvouched, vouched) = (Peer::new(market, "unvouched.test")?, Peer::new(market, "vouched.test")?);
    market.tenant.vouch_for(&vouched.signer.did)?;
    // These bids are not published, so that the gateway cannot receive the valid one from its event stream.
    let bid_of = |peer: &Peer| -> Result<Record> {
        let payload = peer.sign(&FreeBid { reason: "free".into() })?.reference();
        let bid = Bid { rfp: rfp.reference(), payload, config: None, submit_accept: None };
        Ok(peer.signer.sign(new_key()?, &bid, Timestamp::now())?)
    };
    let valid = bid_of(&vouched)?;
    for (sender, bid, kind, reason) in [
        (&unvouched, bid_of(&unvouched)?, Forbidden, "has not vouched for"),
        (&unvouched, valid.clone(), Forbidden, "is not the author"),
        (&vouched, vouched.tamper(&valid, &"x".repeat(25 << 10))?, InvalidRequest, "the limit is 24576"),
        (&vouched, vouched.tamper(&valid, "forged")?, InvalidRequest, "invalid signature"),
    ] {
        expect_refusal(kind, reason, || sender.submit_to_gateway(&market.tenant.did, MessageKind::Bid, &bid))?;
    }
    expect_refusal(Forbidden, "aud must be", || {
        vouched.submit_to_gateway(&unvouched.signer.did, MessageKind::Bid, &valid)
    })
}

/// Calls the gateway with invalid tokens and bodies. A token's `lxm` claim names the one method that it may call.
fn check_invalid_requests(market: &Market) -> Result<()> {
    let (gateway, peer) = (&market.gateway, Peer::new(market, "vouched.test")?);
    let method = MessageKind::Bid.method().context("bids have a method")?;
    let token_for = |method| -> Result<_> {
        Ok(Credential::Bearer(block_on(peer.repository.service_token(&gateway.did, method))?.expose().into()))
    };
    for (credential, padding, status, reason) in [
        (Credential::Anonymous, 0, "401 Unauthorized", "not a service-auth JWT"),
        (token_for("com.example.otherMethod")?, 0, "401 Unauthorized", "lxm must be"),
        (token_for(method)?, 0, "400 InvalidRequest", "must identify a record"),
        (token_for(method)?, 32 << 10, "400 InvalidRequest", "larger than 32768 bytes"),
    ] {
        let request =
            xrpc::Call::procedure(method).json(&json!({"padding": "x".repeat(padding)})).to_request(&gateway.url);
        let response = send(gateway.authenticate(request, &credential, method))?;
        let body = String::from_utf8_lossy(&response.body);
        ensure!(outcome(&response) == status && body.contains(reason), "expected {reason:?}, not {body}");
    }
    Ok(())
}

fn check_invalid_rfps(market: &Market, tenant: &Peer, valid: &Record) -> Result<()> {
    let (unvouched, fields) = (Peer::new(market, "unvouched.test")?, valid.parse::<Rfp>()?);
    let unpublished_key = Signer { key: SigningKey::generate(Curve::K256), ..tenant.signer.clone() };
    let wrongly_signed = tenant.publish(unpublished_key.sign(new_key()?, &fields, Timestamp::now())?)?;
    let expired =
        tenant.publish(tenant.signer.sign(new_key()?, &fields, Timestamp::now() - SignedDuration::from_hours(1))?)?;
    for (sender, rfp, kind, reason) in [
        (&unvouched, unvouched.sign(&fields)?, Forbidden, "has not vouched for"),
        (tenant, tenant.tamper(valid, "forged")?, InvalidRequest, "invalid signature"),
        (tenant, wrongly_signed, InvalidRequest, "is not bound to"),
        (tenant, expired, RfpClosed, "older than 10m"),
        (tenant, tenant.tamper(valid, &"x".repeat(25 << 10))?, InvalidRequest, "the limit is 24576"),
        (tenant, tenant.tamper(valid, &"x".repeat(260 << 10))?, InvalidRequest, "is larger than"),
    ] {
        expect_refusal(kind, reason, || sender.submit_to_bidder(MessageKind::Rfp, &rfp))?;
        block_on(sender.repository.delete(&rfp.uri))?;
    }
    Ok(())
}

/// A third account cannot accept the bid or end the rental, even though both parties vouch for it.
fn check_other_authors(market: &Market, receipt: &Record) -> Result<()> {
    let other = Peer::new(market, "vouched.test")?;
    market.bidders[0].account.vouch_for(&other.signer.did)?;
    let tenants_accept = wait_for_record::<Accept>(&market.tenant)?;
    let own_accept = other.sign(&tenants_accept.parse::<Accept>()?)?;
    expect_refusal(Forbidden, "is not the author", || other.submit_to_bidder(MessageKind::Accept, &tenants_accept))?;
    expect_refusal(Forbidden, "only the author of the RFP", || {
        other.submit_to_bidder(MessageKind::Accept, &own_accept)
    })?;

    let event = |payload: Record| other.sign(&Event { receipt: receipt.reference(), payload: payload.reference() });
    let delete = event(other.sign(&Delete { reason: "released".into() })?)?;
    expect_refusal(Forbidden, "only the requester", || other.submit_to_bidder(MessageKind::Event, &delete))?;
    let report =
        Terminated { reason: TerminationReason::Oom, observed_at: Timestamp::now(), exit_code: None, request: None };
    let terminated = event(other.sign(&report)?)?;
    expect_refusal(Forbidden, "is not the winner", || {
        other.submit_to_gateway(&market.tenant.did, MessageKind::Event, &terminated)
    })
}

fn check_only_operators_see_the_state(market: &Market, tenant_kubectl: &Kubectl) -> Result<()> {
    let (operator, bidder) = (market.gateway.env.root_kubectl(), &market.bidders[0]);
    let contracts = operator.output(&["get", "computecontracts"])?;
    ensure!(contracts.contains("held") && contracts.contains(bidder.account.did.as_str()), "{contracts}");
    let bids = bidder.kubectl().output(&["get", "bids"])?;
    ensure!(bids.contains("Running") && bids.contains(market.tenant.did.as_str()), "{bids}");

    let api_version = "market.socialweb.computer/v1alpha1";
    let contract =
        json!({"apiVersion": api_version, "kind": "ComputeContract", "metadata": {"name": "own"}}).to_string();
    tenant_kubectl.run_with(&["create", "-f", "-"], &contract)?.expect_error("no matches for kind")?;
    let operators_url =
        operator.output(&["config", "view", "--minify", "-o", "jsonpath={.clusters[0].cluster.server}"])?;
    let path = format!("/apis/{api_version}/computecontracts");
    let create = ["--server", operators_url.trim(), "create", "--raw", &path, "-f", "-"];
    tenant_kubectl.run_with(&create, &contract)?.expect_error("You must be logged in")?;
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn invalid_messages_are_refused_and_do_not_disturb_a_rental() -> Result<()> {
        let gateway = Launch::with_flags(&["--market-bid-window=9m"]);
        let market = Market::with_options(MarketOptions { gateway, ..MarketOptions::simulated(1) })?;
        let (bidder, tenant) = (&market.bidders[0], Peer::new(&market, TENANT_HANDLE)?);

        // The RFP stays open while the only bidder is suspended.
        bidder.run("bidder suspend")?.ok()?;
        let kubectl = request_node(&market)?;
        let rfp = wait_for_record::<Rfp>(&market.tenant)?;
        expect_refusal(Suspended, "suspended", || tenant.submit_to_bidder(MessageKind::Rfp, &rfp))?;
        check_invalid_bids(&market, &rfp)?;
        check_invalid_requests(&market)?;
        bidder.run("bidder resume")?.ok()?;
        check_invalid_rfps(&market, &tenant, &rfp)?;

        tenant.submit_to_bidder(MessageKind::Rfp, &rfp)?;
        let receipt = wait_for_record::<Receipt>(&bidder.account)?;
        expect_refusal(RfpClosed, "already been accepted", || tenant.submit_to_bidder(MessageKind::Rfp, &rfp))?;
        check_other_authors(&market, &receipt)?;
        kubectl.until("pod/app", |pod| pod["status"]["phase"] == "Running")?;
        assert_eq!((bidder.account.records(Bid::NSID)?.len(), market.machines()?.len()), (1, 1));
        check_only_operators_see_the_state(&market, &kubectl)?;

        kubectl.run_ok(&["delete", "pod", "app", "--now"])?;
        until("the end of the rental", WAIT_TIMEOUT, || {
            Ok(bidder.kubectl().list(&["bids"])?.is_empty() && market.tenant.records(Rfp::NSID)?.is_empty())
        })?;
        let rfp = tenant.publish(rfp)?;
        expect_refusal(RfpClosed, "already bid", || tenant.submit_to_bidder(MessageKind::Rfp, &rfp))?;
        drop(tenant);
        market.teardown()
    }
}
