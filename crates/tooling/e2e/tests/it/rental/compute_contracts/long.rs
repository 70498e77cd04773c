//! Crashes and failed deliveries, which wait for the product's retries.

use super::{CONTRACT, EXAMPLE, Fixture, TOKEN_PATH, has_secrets_reason, manifest};
use anyhow::{Result, ensure};
use e2e::market::MarketOptions;
use e2e::{Mode, WAIT_TIMEOUT, until};
use market_protocol::RecordType;
use market_protocol::records::{Accept, Receipt, Rfp, Vm};
use serde_json::json;
use std::fs;

const VOUCH: &str = "sh.tangled.graph.vouch";

#[test]
fn a_crash_at_each_step_duplicates_and_leaves_nothing() -> Result<()> {
    let fixture = Fixture::start(MarketOptions { vouch: false, ..MarketOptions::with_mode(Mode::ChildProcess, 1) })?;
    let Fixture { guests, market, kubectl } = &fixture;
    let bidder = &market.bidders[0];
    let operator = market.gateway.env.root_kubectl();
    let crash_gateway = || {
        market.gateway.env.crash();
        market.gateway.env.start()
    };
    bidder.account.vouch_for(&market.tenant.did)?;

    let vouch = json!({"collection": VOUCH, "rkey": bidder.account.did, "record": {"kind": "vouch"}});
    kubectl.apply(&manifest("AtprotoRecord", "vouch", &vouch))?;
    crash_gateway()?;
    fixture.wait_for("atprotorecord/vouch", |status| status["uri"].is_string())?;

    let version = fixture.write_secret("hunter1")?;
    kubectl.apply(EXAMPLE)?;
    crash_gateway()?;
    fixture.wait_for(CONTRACT, |status| status["receipt"].is_string())?;
    crash_gateway()?;
    let receipt = fixture.expect_secret(&version, "hunter1")?;

    bidder.crash();
    let version = fixture.write_secret("hunter2")?;
    crash_gateway()?;
    fixture.wait_for(CONTRACT, |status| has_secrets_reason(status, "Pending"))?;
    bidder.start()?;
    assert_eq!(fixture.expect_secret(&version, "hunter2")?, receipt);

    let suspension = json!({"spec": {"components": {"infra": {"suspend": true}}}}).to_string();
    operator.run_ok(&["patch", "marketrequester/requester", "--type=merge", "-p", &suspension])?;
    crash_gateway()?;
    operator.until("component/infra", |component| component["status"]["phase"] == "Suspended")?;
    kubectl.apply(&manifest("ComputeContract", "second", &json!({})))?;
    crash_gateway()?;
    fixture.wait_for("contract/second", |status| status["message"].to_string().contains("suspended"))?;
    assert_eq!(fixture.expect_secret(&version, "hunter2")?, receipt);
    for collection in [VOUCH, Vm::NSID, Rfp::NSID, Accept::NSID] {
        assert_eq!(market.tenant.records(collection)?.len(), 1, "{collection}");
    }

    fixture.release()?;
    crash_gateway()?;
    fixture.wait_for(CONTRACT, |status| status["phase"] == "Released")?;
    until("the end of the VM", WAIT_TIMEOUT, || Ok(guests.reconcile()?.is_empty()))?;

    kubectl.run_ok(&["delete", "contracts,atprotorecords", "--all", "--wait=false"])?;
    crash_gateway()?;
    until("the deletions", WAIT_TIMEOUT, || Ok(kubectl.names(&["contracts,atprotorecords"])?.is_empty()))?;
    ensure!(market.tenant.records(VOUCH)?.is_empty(), "the vouch remains");
    assert_eq!(bidder.account.records(Receipt::NSID)?.len(), 1);
    fixture.teardown()
}

#[test]
fn a_secret_that_the_vm_cannot_write_stays_pending() -> Result<()> {
    let fixture = Fixture::start(MarketOptions::simulated(1))?;
    let first = fixture.write_secret("hunter1")?;
    fixture.kubectl.apply(EXAMPLE)?;
    let receipt = fixture.expect_secret(&first, "hunter1")?;
    let path = fixture.guests.path(&receipt, TOKEN_PATH);
    fs::remove_file(&path)?;
    fs::create_dir(&path)?;

    let second = fixture.write_secret("hunter2")?;
    let log = fixture.guests.path(&receipt, "/agent.log");
    until("the failed write", WAIT_TIMEOUT, || Ok(fs::read_to_string(&log)?.contains("cannot write /etc/app/token")))?;
    assert_eq!(fixture.wait_for(CONTRACT, |status| has_secrets_reason(status, "Pending"))?["secretsVersion"], first);
    fs::remove_dir(&path)?;
    fixture.expect_secret(&second, "hunter2")?;
    fixture.release()?;
    fixture.teardown()
}
