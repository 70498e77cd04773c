//! A server that is restored beside the original leaves the original's identity and OAuth tokens alone.

use super::*;
use e2e::gateway::GatewayEnv;
use e2e::{Artifacts, Mode, TestEnv};
use vault::Vault;

/// Restores a backup of the market's gateway with `restore_flags`. The copy has a gateway, but does not rent.
fn restore(market: &Market, restore_flags: &[&str]) -> Result<TestEnv> {
    let original = market.gateway.env.directory();
    let backup = original.join("server.backup").display().to_string();
    let mut flags = market.network.flags();
    flags.retain(|flag| !flag.starts_with("--market-"));
    let mut flags: Vec<_> = flags.iter().map(String::as_str).collect();
    flags.extend(["--gateway-listen=127.0.0.1:0", "--allow-anyone", "--tombstone-sweep-interval=1s"]);
    let mut copy = TestEnv::without_server(Artifacts::from_environment()?, &flags)?;
    copy.set_mode(Mode::ChildProcess)?;
    let key = original.join("state/encryption.key");
    copy.run(
        &[&["admin", "restore", &backup, &format!("--encryption-key-file={}", key.display())], restore_flags].concat(),
    )?;
    std::fs::copy(key, copy.directory().join("state/encryption.key"))?;
    Ok(copy)
}

/// Lists the first two path segments of the secrets of a stopped server.
fn secret_kinds(env: &TestEnv) -> Result<Vec<String>> {
    let paths = block_on(open_vault(&env.directory().join("state"))?.list(""))?;
    let mut kinds: Vec<_> = paths.iter().map(|path| path.split('/').take(2).collect::<Vec<_>>().join("/")).collect();
    kinds.dedup();
    Ok(kinds)
}

mod long {
    use super::*;

    #[test]
    fn a_restored_copy_revokes_no_tokens_and_a_drill_has_no_outward_identity() -> Result<()> {
        let market = Market::simulated(0, &[])?;
        let kubectl = market.cluster(CLUSTER, &[])?;
        market.gateway.call(&market.session, "requestVm", &json!({"request": {"name": "vm"}}))?;
        wait_for_public_request(&market)?;
        // Unlike a cookie, this token is not tied to the gateway's port.
        let login = market.gateway.device_login(&market.session, &market.tenant.handle)?;
        let backup = market.gateway.env.directory().join("server.backup");
        market.gateway.env.run(&["admin", "backup", &backup.to_string_lossy()])?;
        market.gateway.call(&market.session, "releaseVm", &json!({"name": "vm"}))?;
        until("the deletion of the request", WAIT_TIMEOUT, || Ok(market.tenant.records(VM_COLLECTION)?.is_empty()))?;

        let copy = restore(&market, &["--replace"])?;
        copy.start()?;
        let copy = GatewayEnv::connect(copy)?;
        copy.call(&login, "deleteOtherSessions", &json!({}))?;
        copy.call(&login, "deleteSession", &json!({}))?;
        create_pod(&kubectl)?;
        wait_for_public_request(&market)?;
        assert_eq!(copy.env.root_kubectl().names(&["computecontracts"])?.len(), 1);
        copy.env.crash();
        let identity = ["gateway/oauth", "links/endpoint-key", "market/attestation-keys", "requester/rentals"];
        assert_eq!(secret_kinds(&copy.env)?, identity);

        let drill = restore(&market, &["--drill"])?;
        assert_eq!(secret_kinds(&drill)?, ["gateway/sessions"]);
        drill.start()?;
        assert_eq!(drill.root_kubectl().names(&["computecontracts,marketidentities"])?, [""; 0]);
        assert_eq!(drill.root_kubectl().names(&["workspaces"])?.len(), 1);
        drill.teardown()?;
        market.teardown()
    }
}
