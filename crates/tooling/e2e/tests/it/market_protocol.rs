//! Checks the compute market's wire protocol and trust commands against a running gateway and bidder.
//!
//! The *gateway* rents a VM for a *tenant's* cluster from a host (*bidder*). Their accounts publish signed records: a
//! request for proposals (RFP), a bid, an accept, a receipt, and then events. The *reference PDS* is the official AT
//! Protocol server for such accounts.

mod peer;
mod rejections;
mod trust;

use ::market_protocol::records::{Accept, Bid, Delete, Event, FreeBid, HostKeys, OnNetwork, Receipt, Rfp, Terminated};
use ::market_protocol::{Record, RecordType};
use anyhow::{Context, Result};
use e2e::interop::run_script;
use e2e::market::{Account, Market, MarketOptions, Network};
use e2e::{Artifacts, IMAGE, Kubectl, WAIT_TIMEOUT, until};
use serde_json::json;

/// Creates the cluster `rented` with a Pod, which makes the gateway request a VM.
fn request_node(market: &Market) -> Result<Kubectl> {
    let kubectl = market.cluster("rented", &["--hold", "1s"])?;
    kubectl.run_ok(&["run", "app", "--image", IMAGE, "--", "sleep", "3600"])?;
    Ok(kubectl)
}

/// Waits until the account has a record of type `T`, and returns it.
fn wait_for_record<T: RecordType>(account: &Account) -> Result<Record> {
    let mut record = None;
    until(T::NSID, WAIT_TIMEOUT, || {
        record = account.records(T::NSID)?.pop();
        Ok(record.is_some())
    })?;
    Ok(serde_json::from_value(record.context("no record")?)?)
}

mod long {
    use super::*;

    #[test]
    fn a_rental_on_the_reference_pds_is_verified_by_an_independent_library() -> Result<()> {
        let market =
            Market::start_on(Artifacts::from_environment()?, Network::reference(1)?, MarketOptions::simulated(1))?;
        let (tenant, bidder) = (&market.tenant, &market.bidders[0]);
        let kubectl = request_node(&market)?;
        kubectl.until("pod/app", |pod| pod["status"]["phase"] == "Running")?;
        let (accept, receipt) = (wait_for_record::<Accept>(tenant)?, wait_for_record::<Receipt>(&bidder.account)?);
        let mut others = vec![
            wait_for_record::<Rfp>(tenant)?,
            wait_for_record::<Bid>(&bidder.account)?,
            wait_for_record::<FreeBid>(&bidder.account)?,
            wait_for_record::<HostKeys>(&bidder.account)?,
            wait_for_record::<OnNetwork>(&bidder.account)?,
            wait_for_record::<Event>(&bidder.account)?,
        ];

        // The tenant's release records exist only until the bidder acknowledges them.
        bidder.stop()?;
        kubectl.run_ok(&["delete", "pod", "app", "--now"])?;
        others.extend([wait_for_record::<Delete>(tenant)?, wait_for_record::<Event>(tenant)?]);
        bidder.start()?;
        others.push(wait_for_record::<Terminated>(&bidder.account)?);
        until("the deletion of the RFP", WAIT_TIMEOUT, || Ok(tenant.records(Rfp::NSID)?.is_empty()))?;

        let output =
            run_script("verify-attestations.ts", &json!({"accept": accept, "receipt": receipt, "others": others}))?;
        assert_eq!(output.trim(), "verified 11 records");
        market.teardown()
    }
}
