//! A Pod stays pending because no node can be rented from the compute market, and its Events say why.
//!
//! The *tenant* owns the cluster, and *bidders* offer VMs. By default each must *vouch* for the other, by publishing a
//! record of trust. A *rental*, in the Cluster's status, is one attempt to rent a node. In it, `Denied` means that the
//! tenant's policy rejected a bid, and `Declined` that the bidder refused.

use super::*;
use e2e::TestEnv;

const SHORT_AUCTION: &[&str] = &["--market-bid-window=6s"];

/// Creates a cluster in `root` that asks for rented nodes. The gateway refuses that setting, but kubectl can write it.
fn cluster_of_operator(env: &TestEnv, name: &str) -> Result<e2e::Kubectl> {
    let kubectl = env.cluster(name, &[])?;
    let patch = r#"--patch={"spec":{"nodes":{"provider":"market"}}}"#;
    env.root_kubectl().run_ok(&["patch", "cluster", name, "--type=merge", patch])?;
    Ok(kubectl)
}

#[test]
fn no_bids_and_a_missing_owner_are_explained() -> Result<()> {
    let market = Market::simulated(0, SHORT_AUCTION)?;
    let kubectl = market.cluster(CLUSTER, &[])?;
    create_pod(&kubectl)?;
    let ownerless = cluster_of_operator(&market.gateway.env, "operator")?;
    create_pod(&ownerless)?;

    wait_for_event(&ownerless, "NotTriggerScaleUp", "this cluster has no owner")?;
    wait_for_event(&kubectl, "NotTriggerScaleUp", "no bids for 1 CPU, 512 MiB of memory")?;
    let rental = wait_for_rental(&market, |rental| rental["outcome"] == "NoBids")?;
    assert!(string(&rental["message"])?.contains("no online bidder"), "{rental}");
    market.cli.output(&format!("cluster delete {CLUSTER}"))?;
    teardown(market)
}

#[test]
fn invalid_settings_are_rejected() -> Result<()> {
    let market = Market::simulated(0, &[])?;
    market.cluster(CLUSTER, &[])?;
    for (spec, message) in [
        (json!({"nodes": {"provider": "cloud"}}), "must be local, market or local-first"),
        (json!({"market": {"policy": "/etc/hostname"}}), "unknown policy"),
        (json!({"market": {"policy": "jobs: ["}}), "spec.market.policy"),
        (json!({"market": {"bidders": ["host.test"]}}), "invalid bidder"),
        (json!({"market": {"bidders": vec!["did:web:host.test"; 33]}}), "at most 32"),
        (json!({"market": {"price": 1}}), "is not a setting"),
    ] {
        let response =
            market.gateway.try_call(&market.session, "updateCluster", &json!({"name": CLUSTER, "spec": spec}))?;
        let body = String::from_utf8_lossy(&response.body);
        assert!(response.status == 400 && body.contains(message), "{spec}: {body}");
    }
    market.cli.run("cluster create oversized --node-provider market --cpus 64")?.expect_error("at most")?;
    e2e::until("the removal of the rejected cluster", e2e::WAIT_TIMEOUT, || {
        Ok(!market.cli.run("cluster list")?.ok()?.contains("oversized"))
    })?;
    let update = format!("cluster update {CLUSTER} --market-policy policy.yaml");
    market.cli.run(&update)?.expect_error("cannot read the file")?;
    let workflow = "jobs: {decide: {steps: [{uses: tangy/policy-open@v1}], outputs: {allow: 'true'}}}";
    std::fs::write(market.cli.home().join("policy.yaml"), workflow)?;
    assert_eq!(market.cli.json(&update)?["spec"]["market"], json!({"policy": workflow}));
    market.teardown()
}

#[test]
fn a_server_without_a_market_names_the_missing_flags() -> Result<()> {
    let env = TestEnv::simulated(&[])?;
    let kubectl = cluster_of_operator(&env, CLUSTER)?;
    create_pod(&kubectl)?;
    wait_for_event(&kubectl, "NotTriggerScaleUp", "--market-relay or --market-bidder")?;
    env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn a_missing_vouch_is_explained_in_each_direction() -> Result<()> {
        let gateway = Launch::with_flags(SHORT_AUCTION);
        let market = Market::with_options(MarketOptions { vouch: false, gateway, ..MarketOptions::simulated(2) })?;
        let (tenant, trusted, trusting) = (&market.tenant, &market.bidders[0].account, &market.bidders[1].account);
        tenant.vouch_for(&trusted.did)?;
        trusting.vouch_for(&tenant.did)?;
        let kubectl = market.cluster(CLUSTER, &[])?;
        create_pod(&kubectl)?;

        let rental = wait_for_rental(&market, |rental| {
            rental["outcome"] == "PolicyDenied" && !rental.to_string().contains("Invited")
        })?;
        for (bid, (bidder, result, author, subject)) in rental["bids"]
            .as_array()
            .context("no bids")?
            .iter()
            .zip([(trusting, "Denied", tenant, trusting), (trusted, "Declined", trusted, tenant)])
        {
            assert_eq!((&bid["bidder"], &bid["result"]), (&json!(bidder.did), &json!(result)));
            let reason = format!("{} has not vouched for {}", author.did, subject.did);
            assert!(string(&bid["message"])?.contains(&reason), "{bid}");
        }
        wait_for_event(&kubectl, "NotTriggerScaleUp", "socialweb-computer market vouch add")?;

        // The open policy would let `trusting` win, but the deny list excludes it.
        market.cli.output(&format!("cluster update {CLUSTER} --market-policy open --deny-bidder {}", trusting.did))?;
        wait_for_rental(&market, |rental| {
            rental["outcome"].is_string() && !rental.to_string().contains(trusting.did.as_str())
        })?;
        let conflict = market.cli.run(&format!("cluster update {CLUSTER} --bidder bidder2.test"))?;
        conflict.expect_error("(bidder2.test) is in both --bidder and --deny-bidder")?;
        let updated =
            market.cli.output(&format!("cluster update {CLUSTER} --reset deny-bidder --bidder bidder2.test"))?;
        assert!(updated.contains(&format!("--bidder {} (bidder2.test)", trusting.did)), "{updated}");
        let description = market.cli.output(&format!("cluster get {CLUSTER}"))?;
        assert!(description.contains(&format!("--bidder {} (bidder2.test)", trusting.did)), "{description}");
        let rental = wait_for_rental(&market, |rental| rental["winner"].is_string())?;
        assert_eq!(rental["bids"], json!([{"bidder": trusting.did, "result": "Won", "cost": 0}]));
        wait_for_pod(&kubectl)?;
        market.cli.output(&format!("cluster delete {CLUSTER}"))?;
        teardown(market)
    }
}
