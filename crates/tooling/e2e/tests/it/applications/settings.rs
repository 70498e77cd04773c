//! The fields of the roots that change a running server.

use super::*;
use crate::accounts::{create_account, create_cluster};
use crate::volumes::claim;
use e2e::market::Market;
use e2e::{Mode, TestEnv};

/// Edits a root, and waits until the server has applied the change.
fn apply(root: &Kubectl, object: &str, spec: Value) -> Result<()> {
    patch(root, object, spec)?;
    wait_for_phase(root, object, "Running").map(drop)
}

#[test]
fn the_sign_in_policy_changes_without_a_restart_and_survives_one() -> Result<()> {
    let network = local_network()?;
    let (first, second) = (User::create(&network, "first.test")?, User::create(&network, "second.test")?);
    let gateway = GatewayEnv::with_mode(Mode::ChildProcess, &network, &["--allow-account=first.test"])?;
    let root = gateway.env.root_kubectl();
    let statuses = || {
        let status = |user: &User| gateway.try_call(&user.tokens(), "listClusters", &json!({}));
        anyhow::Ok([status(&first)?.status.as_u16(), status(&second)?.status.as_u16()])
    };
    assert_eq!(statuses()?, [200, 403]);

    try_patch(&root, GATEWAY, json!({"signIn": {"accounts": ["@second"]}}))?.expect_error("spec.signIn.accounts[0]")?;
    apply(&root, GATEWAY, json!({"signIn": {"accounts": ["second.test"], "maxAccounts": 1}}))?;
    assert_eq!(statuses()?, [403, 403]);
    apply(&root, GATEWAY, json!({"signIn": {"maxAccounts": 2}}))?;
    assert_eq!(statuses()?, [403, 200]);

    gateway.env.crash();
    gateway.env.start()?;
    assert_eq!(statuses()?, [403, 200]);
    apply(&root, GATEWAY, json!({"signIn": null}))?;
    assert_eq!(statuses()?, [200, 403]);
    gateway.env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn account_limits_and_scaling_defaults_apply_to_existing_objects() -> Result<()> {
        let flags = ["--account-max-clusters=1", "--account-max-nodes=0", "--account-max-volume-size=1Mi"];
        let env = TestEnv::simulated(&flags)?;
        let (root, account) = (env.root_kubectl(), create_account(&env, "tenant")?);
        let tenant = create_cluster(&account, "first")?;
        let refusal = create_cluster(&account, "second").err().context("the account has two clusters")?;
        ensure!(format!("{refusal:#}").contains("maximum of 1 cluster"), "{refusal:#}");
        tenant.apply(&claim("data", "64Mi").to_string())?;
        wait_for_event(&tenant, "ProvisioningFailed", "volume limit of 1Mi")?;
        create_pod(&tenant)?;
        wait_for_event(&tenant, "NotTriggerScaleUp", "maximum of 0 node")?;

        // The suspension keeps a VM from starting. Its Event shows that the NodeClaim was created and accepted.
        patch(&root, GATEWAY, json!({"suspend": true, "accountLimits": {"clusters": 2, "nodes": 1, "volumeMiB": 64}}))?;
        wait_for_phase(&root, GATEWAY, "Suspended")?;
        create_cluster(&account, "second")?;
        wait_for(&tenant, "pvc/data", |claim| claim["status"]["phase"] == "Bound")?;
        wait_for_event(&tenant, "NotTriggerScaleUp", "spec.suspend of the Gateway")?;

        patch(&account, "cluster/second", json!({"nodes": {"diskMiB": 4096}}))?;
        try_patch(&root, GATEWAY, json!({"scaling": {"maxNodeDiskMiB": 1}}))?.expect_error("must be from 256")?;
        patch(&root, GATEWAY, json!({"scaling": {"maxNodeDiskMiB": 1024}}))?;
        account.wait(&["cluster/second"], "--for=condition=DiskLimited")?;
        env.teardown()
    }

    #[test]
    fn the_sources_and_the_default_provider_of_a_requester_change_while_it_runs() -> Result<()> {
        let market = Market::simulated(1, &[])?;
        let (gateway, root) = (&market.gateway, market.gateway.env.root_kubectl());
        let bidder = market.bidders[0].account.did.as_str();
        let wait_for_listing = |expected: bool| {
            until("the list of bidders", WAIT_TIMEOUT, || {
                let listing = gateway.call(&market.session, "listBidders", &json!({}));
                Ok(listing.is_ok_and(|listing| listing.to_string().contains(bidder) == expected))
            })
        };
        wait_for_listing(true)?;
        apply(&root, REQUESTER, json!({"sources": {"relays": []}}))?;
        wait_for_listing(false)?;

        patch(&root, REQUESTER, json!({"sources": {"bidders": ["missing.test"]}}))?;
        let degraded = wait_for_phase(&root, REQUESTER, "Degraded")?;
        ensure!(string(&degraded["status"]["message"])?.contains("cannot resolve the bidder missing.test"));
        apply(&root, REQUESTER, json!({"sources": {"bidders": [bidder]}, "defaultNodeProvider": "local-first"}))?;
        wait_for_listing(true)?;
        assert_eq!(
            gateway.call(&market.session, "getSession", &json!({}))?["market"]["defaultProvider"],
            "local-first"
        );
        market.teardown()
    }
}
