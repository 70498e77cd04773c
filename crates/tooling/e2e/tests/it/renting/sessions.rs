//! The cluster server (*gateway*) rents and releases nodes with the OAuth tokens of the cluster's owner, the *tenant*.
//! These tests end the tenant's sign-in in different ways while a VM is rented.

use super::*;
use e2e::Mode;
use vault::{Expected, Vault};

const OAUTH_TOKENS_PREFIX: &str = "gateway/oauth/";

/// Kills the gateway, runs `operation` on its secret storage, and restarts it.
fn with_gateway_vault<T>(market: &Market, operation: impl AsyncFnOnce(&vault::Embedded) -> Result<T>) -> Result<T> {
    let env = &market.gateway.env;
    env.crash();
    let result = block_on(operation(&open_vault(&env.directory().join("state"))?));
    env.start().and(result)
}

mod long {
    use super::*;

    #[test]
    fn an_expired_sign_in_keeps_running_nodes_and_is_explained() -> Result<()> {
        let market = start_market(1, &[])?;
        let kubectl = market.cluster(CLUSTER, FAST_SCALE_DOWN)?;
        create_pod(&kubectl)?;
        wait_for_pod(&kubectl)?;
        // The OAuth client does the same when the account's server rejects an expired refresh token.
        with_gateway_vault(&market, async |vault| {
            Ok(vault.delete(&vault.list(OAUTH_TOKENS_PREFIX).await?[0], Expected::Any).await?)
        })?;
        assert_eq!(market.gateway.call(&market.session, "getSession", &json!({}))?["market"]["signInRequired"], true);
        until("the node to reconnect", WAIT_TIMEOUT, || {
            Ok(kubectl.run_ok(&["exec", "sleeper", "--", "true"]).is_ok())
        })?;

        // The release cannot be published, so the VM powers itself off.
        kubectl.run_ok(&["delete", "pod", "sleeper"])?;
        wait_for_rental(&market, |rental| {
            rental["message"].as_str().is_some_and(|text| text.contains("sign in again"))
        })?;
        market.wait_for_no_machines()?;
        create_pod(&kubectl)?;
        wait_for_event(&kubectl, "NotTriggerScaleUp", "has expired or does not permit renting")?;

        market.sign_in(&market.tenant.handle)?;
        wait_for_pod(&kubectl)?;
        market.cli.output(&format!("cluster delete {CLUSTER}"))?;
        teardown(market)
    }

    #[test]
    fn tokens_outlive_a_sign_out_until_the_deleted_account_has_released_its_nodes() -> Result<()> {
        // The periodic sweep deletes the tokens of deleted accounts, so it runs every second here.
        let market = Market::with_mode(
            Mode::ChildProcess,
            1,
            &["--default-node-provider=market", "--tombstone-sweep-interval=1s"],
        )?;
        // A kubeconfig that was requested with a JWT signed by the user's own key belongs to no session, so a sign-out
        // does not revoke it.
        let user = e2e::gateway::User::create(&market.network.local, &market.tenant.handle)?;
        let (kubectl, _) = market.gateway.cluster(&user.tokens(), CLUSTER)?;
        market.gateway.call(&market.session, "deleteOtherSessions", &json!({}))?;
        market.gateway.call(&market.session, "deleteSession", &json!({}))?;
        create_pod(&kubectl)?;
        wait_for_pod(&kubectl)?;
        let root = market.gateway.env.root_kubectl();
        assert_eq!((market.machines()?.len(), root.names(&["marketidentities"])?.len()), (1, 1));

        market.gateway.env.run(&["admin", "account", "delete", market.tenant.did.as_str(), "--yes"])?;
        until("the deletion of the signing key", WAIT_TIMEOUT, || Ok(root.names(&["marketidentities"])?.is_empty()))?;
        market.wait_for_no_machines()?;
        let paths = with_gateway_vault(&market, async |vault| Ok(vault.list("").await?))?;
        assert!(
            !paths.iter().any(|path| path.starts_with(OAUTH_TOKENS_PREFIX) || path.starts_with("requester/")),
            "{paths:?}"
        );
        teardown(market)
    }
}
