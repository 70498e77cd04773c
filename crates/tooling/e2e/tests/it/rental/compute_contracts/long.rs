//! Crashes, failed deliveries, the limit of an account, and the secrets of an Infra.

use super::*;
use e2e::Mode;
use market_protocol::records::Receipt;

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

#[test]
fn an_account_has_a_limited_number_of_compute_contracts() -> Result<()> {
    const LIMIT: usize = 256;
    let market = Market::simulated(0, &[])?;
    let kubectl = workspace_kubectl(&market)?;
    let released = |index| manifest("ComputeContract", &format!("vm-{index}"), &json!({"release": true}));
    let create = ["create", "--validate=false", "-f", "-"];
    kubectl.run_with(&create, (0..LIMIT).map(released).collect::<String>())?.ok()?;
    kubectl.run_with(&create, released(LIMIT))?.expect_error("at most 256 computecontracts")?;
    market.teardown()
}

#[test]
fn an_infra_takes_secrets_from_a_vault_and_ignores_edits_of_its_record() -> Result<()> {
    let fixture = Fixture::start(MarketOptions::simulated(1))?;
    let Fixture { guests, market, kubectl } = &fixture;
    kubectl.apply(&manifest("Cluster", "requester", &json!({})))?;
    fixture.wait_for("cluster/requester", |status| status["logicalCluster"].is_string())?;
    let secrets = json!([{"contract": "web", "secretsRef": {"mount": "requester", "path": "private/web"}}]);
    let spec = json!({"contracts": [{"name": "web", "state": "Requested"}], "secrets": secrets});
    kubectl.apply(&manifest("Infra", "shop", &spec))?;
    wait_for_record(&market.tenant, INFRA, "shop", |record| record["status"]["phase"] == "degraded")?;
    edit_record(&market.tenant, INFRA, "shop", |record| {
        record["contracts"][0]["bidderDids"] = json!([market.tenant.did])
    })?;
    let record =
        wait_for_record(&market.tenant, INFRA, "shop", |record| record["contracts"][0]["bidderDids"].is_null())?;
    ensure!(!record.to_string().contains("private/web"), "{record}");

    let url = format!("/apis/{}/clusters/requester/vault?method=putSecret", api::API_VERSION);
    for (version, token) in [("1", "hunter1"), ("2", "hunter2")] {
        let bundle = json!([{"path": TOKEN_PATH, "value": token}]).to_string();
        let input = json!({"path": "private/web", "data": {"bundle": bundle}});
        kubectl.run_with(&["create", "-f", "-", "--raw", &url], input.to_string())?.ok()?;
        let status = fixture.wait_for("infra/shop", |status| status["contracts"][0]["secretsVersion"] == version)?;
        assert_eq!(fs::read_to_string(guests.path(&string(&status["contracts"][0]["receipt"])?, TOKEN_PATH))?, token);
    }
    kubectl.run_ok(&["delete", "infra/shop"])?;
    ensure!(!json!(market.tenant.records(INFRA)?).to_string().contains(SECRET_MARKER));
    fixture.teardown()
}
