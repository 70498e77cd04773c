//! Tests which users may sign in to the gateway (the user-facing HTTP API), and the operator's `account` commands.
//!
//! Users have an AT Protocol name (*handle*) and permanent ID (*DID*). The operator can allow them directly, or allow
//! those for whom a trusted user has published an endorsement (*vouch*). A DID is *tombstoned* when it is permanently
//! deactivated in its registry, the *PLC directory*. The gateway periodically *sweeps* its accounts for such DIDs. With
//! `revokeIdentity`, users revoke all of their own credentials.

use super::*;
use atproto::http::Request;
use atproto::{Did, Url};
use e2e::gateway::{PASSWORD, outcome, string};
use e2e::interop::ReferenceNetwork;
use e2e::{Mode, until};
use http::{StatusCode, Uri};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

/// Tries a service token (a JWT signed with the user's key), an OAuth sign-in and a device login. Returns each status.
fn try_each_sign_in(gateway: &GatewayEnv, user: &User) -> Result<[String; 3]> {
    let login = json!({"handle": user.did});
    Ok([
        gateway.outcome(&user.tokens(), "listClusters", &json!({}))?,
        outcome(&gateway.request_sign_in(&login)?),
        gateway.outcome(&Credential::Anonymous, "startDeviceLogin", &login)?,
    ])
}

fn run_account_command(gateway: &GatewayEnv, arguments: &[&str]) -> Result<Value> {
    Ok(serde_json::from_str(&gateway.env.run(&[&["admin", "account", "-o=json"], arguments].concat())?)?)
}

/// Publishes `author`'s opinion of `subject`, replacing any earlier one. `kind` is `vouch` or `denounce`.
pub(super) fn put_vouch(network: &LocalNetwork, author: &User, subject: &User, kind: &str) -> Result<()> {
    let pds = xrpc::Client::new(http_client(), network.pds_url().clone());
    let login = xrpc::Call::procedure("com.atproto.server.createSession")
        .json(&json!({"identifier": author.did, "password": PASSWORD}));
    let token = Secret::new(string(&block_on(pds.call::<Value>(&login))?["accessJwt"])?);
    block_on(pds.with_bearer(token).call::<Value>(&vouch_call(&author.did, &subject.did, kind)))?;
    Ok(())
}

fn vouch_call(author: &Did, subject: &Did, kind: &str) -> xrpc::Call {
    const COLLECTION: &str = "sh.tangled.graph.vouch";
    xrpc::Call::procedure("com.atproto.repo.putRecord").json(&json!({
        "repo": author, "collection": COLLECTION, "rkey": subject, "record": {"$type": COLLECTION, "kind": kind},
    }))
}

/// The sweep revokes the kubeconfigs of an account that gets 403.
#[test]
fn a_deactivated_voucher_is_an_outage_and_no_refusal() -> Result<()> {
    let network = local_network()?;
    let vouched = User::create(&network, "vouched.test")?;
    let reference = ReferenceNetwork::start_with_directory(&["account1.test"], network.plc_url())?;
    let voucher = &reference.accounts[0];
    let pds = reference.client(voucher);
    block_on(pds.call::<Value>(&vouch_call(&voucher.did, &vouched.did, "vouch")))?;
    let gateway = GatewayEnv::simulated(&network, &[&format!("--allow-vouched-by={}", voucher.did)])?;
    gateway.call(&vouched.tokens(), "listClusters", &json!({}))?;

    block_on(pds.call::<()>(&xrpc::Call::procedure("com.atproto.server.deactivateAccount").json(&json!({}))))?;
    // The restart empties the cache of vouches.
    gateway.env.stop()?;
    gateway.env.start()?;
    assert_eq!(gateway.outcome(&vouched.tokens(), "listClusters", &json!({}))?, "503 ClusterUnavailable");
    gateway.env.teardown()
}

#[test]
fn a_voucher_that_moves_to_another_pds_refuses_no_account() -> Result<()> {
    let network = local_network()?;
    let voucher = User::create(&network, "voucher.test")?;
    let first = User::create(&network, "first.test")?;
    let second = User::create(&network, "second.test")?;
    put_vouch(&network, &voucher, &first, "vouch")?;
    put_vouch(&network, &voucher, &second, "vouch")?;
    let gateway = GatewayEnv::simulated(&network, &[&format!("--allow-vouched-by={}", voucher.did)])?;
    // This call caches the DID document that names the first PDS.
    gateway.call(&first.tokens(), "listClusters", &json!({}))?;

    block_on(network.set_account_state(&voucher.did, atproto_server::AccountState::Migrated))?;
    assert_eq!(gateway.outcome(&second.tokens(), "listClusters", &json!({}))?, "503 ClusterUnavailable");
    block_on(network.set_account_state(&voucher.did, atproto_server::AccountState::Active))?;
    let target = local_network()?;
    block_on(network.migrate_account(&voucher.did, &target))?;
    gateway.call(&second.tokens(), "listClusters", &json!({}))?;
    gateway.env.teardown()
}

#[test]
fn the_gateway_is_closed_by_default() -> Result<()> {
    let network = local_network()?;
    let gateway = GatewayEnv::simulated(&network, &[])?;
    let user = User::create(&network, HANDLE)?;
    assert_eq!(try_each_sign_in(&gateway, &user)?, ["403 Forbidden"; 3]);
    assert_eq!(gateway.outcome(&user.tokens(), "revokeIdentity", &json!({}))?, "403 Forbidden");
    assert_eq!(run_account_command(&gateway, &["list"])?, json!([]));
    gateway.env.teardown()
}

#[test]
fn the_operator_limits_suspends_resumes_and_deletes_an_account() -> Result<()> {
    let (network, gateway, user) = open_gateway(Mode::InProcess, &["--max-accounts=1"])?;
    let session = gateway.sign_in(HANDLE)?;
    let (kubectl, _) = gateway.cluster(&session, "ci")?;
    let above_limit = User::create(&network, "second.test")?;
    assert_eq!(gateway.outcome(&above_limit.tokens(), "listClusters", &json!({}))?, "403 Forbidden");
    assert!(gateway.env.run(&["admin", "account", "list"])?.contains(&format!("{HANDLE}   {}   Active", user.did)));

    run_account_command(&gateway, &["set-limits", "@First.Test", "--clusters=1", "--volume-size=2Gi"])?;
    assert!(gateway.env.run(&["admin", "account", "get", HANDLE])?.contains("1 of 1\n  ci (Ready)"));
    assert_eq!(gateway.outcome(&session, "createCluster", &json!({"name": "second"}))?, "403 Forbidden");
    run_account_command(&gateway, &["set-limits", HANDLE, "--reset=clusters"])?;
    gateway.call(&session, "createCluster", &json!({"name": "second"}))?;
    assert_eq!(gateway.call(&session, "getSession", &json!({}))?["limits"]["volumeBytes"], 2_u64 << 30);
    let account = run_account_command(&gateway, &["set-limits", HANDLE, "--memory=1Gi"])?;
    assert_eq!(account["memory"]["shares"]["objects"]["limit"], 512 << 20);
    assert_eq!(gateway.call(&session, "getSession", &json!({}))?["limits"]["memoryBytes"], 1 << 30);

    let (browser, callback) = gateway.authorize(HANDLE)?;
    assert_eq!(run_account_command(&gateway, &["suspend", user.did.as_str()])?["state"], "Suspended");
    expect_revoked(&kubectl)?;
    // Neither a self-revocation nor a sign-in that was already in progress lifts the suspension.
    gateway.call(&user.tokens(), "revokeIdentity", &json!({}))?;
    assert_eq!(gateway.get(&browser, callback.as_str())?.header("location"), Some("/?error=IdentityRevoked"));
    assert_eq!(try_each_sign_in(&gateway, &user)?, ["403 IdentityRevoked"; 3]);
    assert_eq!(run_account_command(&gateway, &["resume", HANDLE])?["state"], "Active");
    expect_revoked(&kubectl)?;

    for (arguments, expected) in
        [(["delete", HANDLE], "has clusters (ci, second)"), (["suspend", "did:plc:short"], "24 characters")]
    {
        let message = run_account_command(&gateway, &arguments).unwrap_err().to_string();
        assert!(message.contains(expected), "{message}");
    }
    for commands in [&["suspend", "resume"][..], &["delete --yes"]] {
        let session = gateway.sign_in(HANDLE)?;
        expect_accepted(&gateway.cluster(&session, "ci")?.0)?;
        for command in commands {
            run_account_command(&gateway, &command.split(' ').chain([HANDLE]).collect::<Vec<_>>())?;
        }
        assert_eq!(gateway.outcome(&session, "listClusters", &json!({}))?, "401 Unauthorized");
    }
    assert!(
        run_account_command(&gateway, &["get", HANDLE])
            .unwrap_err()
            .to_string()
            .contains("there is no account first.test")
    );
    gateway.env.teardown()
}

#[test]
fn an_account_that_is_no_longer_admitted_loses_its_kubeconfigs() -> Result<()> {
    let network = local_network()?;
    let gateway = GatewayEnv::simulated(&network, &["--allow-account=first.test,second.test"])?;
    let (dropped, kept) = (User::create(&network, HANDLE)?, User::create(&network, "second.test")?);
    let (dropped_kubectl, _) = gateway.cluster(&dropped.tokens(), "ci")?;
    let workspace = gateway.call(&dropped.tokens(), "getWorkspaceKubeconfig", &json!({}))?;
    let workspace_kubectl = gateway.kubectl(&string(&workspace["kubeconfig"])?)?;
    let (kept_kubectl, _) = gateway.cluster(&kept.tokens(), "ci")?;

    let policy = json!({"signIn": {"accounts": ["second.test"]}});
    crate::applications::patch(&gateway.env.root_kubectl(), "gateway/gateway", policy)?;
    for kubectl in [&dropped_kubectl, &workspace_kubectl] {
        until("the revocation", WAIT_TIMEOUT, || {
            Ok(kubectl.run(&["get", "--raw", "/api"])?.errors.contains("You must be logged in"))
        })?;
    }
    expect_accepted(&kept_kubectl)?;
    assert_eq!(run_account_command(&gateway, &["get", dropped.did.as_str()])?["state"], "Active");
    gateway.env.teardown()
}

/// Starts a proxy for a PLC directory. While `failure` is not zero, the proxy responds with that status.
#[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
async fn unreliable_directory(directory: Url, failure: Arc<AtomicU16>) -> Result<Url> {
    let respond = move |uri: Uri| async move {
        if let Ok(status) = StatusCode::from_u16(failure.load(Ordering::SeqCst)) {
            return (status, Default::default());
        }
        let request = Request::get(atproto::http::append_path(&directory, uri.path()));
        let response = http_client().send(request).await.expect("the directory is running");
        (response.status, response.body)
    };
    let listener = atproto_server::Listener::loopback(0).await?;
    tokio::spawn(axum::serve(listener.socket, axum::Router::new().fallback(respond)).into_future());
    Ok(listener.url)
}

#[test]
fn the_sweep_revokes_a_tombstoned_did_but_nothing_during_an_outage() -> Result<()> {
    let (network, failure) = (local_network()?, Arc::new(AtomicU16::new(0)));
    let directory = block_on(unreliable_directory(network.plc_url().clone(), failure.clone()))?;
    let gateway = GatewayEnv::start(
        Mode::InProcess,
        &directory,
        network.pds_url(),
        &["--allow-anyone", "--tombstone-sweep-interval=1s"],
    )?;
    let (kept, deleted) = (User::create(&network, HANDLE)?, User::create(&network, "deleted.test")?);
    let session = gateway.sign_in("deleted.test")?;
    let (kept_kubectl, _) = gateway.cluster(&kept.tokens(), "ci")?;
    let (deleted_kubectl, _) = gateway.cluster(&session, "ci")?;

    for (status, reason) in [(503, "returned 503"), (404, "was not found")] {
        failure.store(status, Ordering::SeqCst);
        until("a sweep during the outage", WAIT_TIMEOUT, || {
            Ok(server_log(&gateway.env)?.lines().any(|line| line.contains("unresolved=2") && line.contains(reason)))
        })?;
        expect_accepted(&deleted_kubectl)?;
        gateway.call(&session, "getSession", &json!({}))?;
    }

    failure.store(0, Ordering::SeqCst);
    block_on(network.tombstone(&deleted.did))?;
    until("the revocation", WAIT_TIMEOUT, || {
        Ok(gateway.outcome(&session, "getSession", &json!({}))? == "401 Unauthorized")
    })?;
    assert_eq!(run_account_command(&gateway, &["get", "deleted.test"])?["state"], "Tombstoned");
    assert_eq!(gateway.outcome(&deleted.tokens(), "listClusters", &json!({}))?, "403 IdentityRevoked");
    expect_revoked(&deleted_kubectl)?;
    expect_accepted(&kept_kubectl)?;

    // A ban leaves the DID in place. A deactivation, which the owner can undo, revokes nothing.
    let banned = User::create(&network, "banned.test")?;
    let (banned_kubectl, _) = gateway.cluster(&banned.tokens(), "ci")?;
    block_on(network.set_account_state(&kept.did, atproto_server::AccountState::Deactivated))?;
    block_on(network.set_account_state(&banned.did, atproto_server::AccountState::TakenDown))?;
    until("the revocation of the banned account", WAIT_TIMEOUT, || {
        Ok(run_account_command(&gateway, &["get", banned.did.as_str()])?["state"] == "Revoked")
    })?;
    expect_revoked(&banned_kubectl)?;
    expect_accepted(&kept_kubectl)?;

    // After the ban, the owner needs no help from the operator.
    block_on(network.set_account_state(&banned.did, atproto_server::AccountState::Active))?;
    let session = gateway.sign_in("banned.test")?;
    expect_accepted(&gateway.cluster(&session, "ci")?.0)?;
    gateway.env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn listed_and_vouched_accounts_are_admitted() -> Result<()> {
        let network = local_network()?;
        let user = |name| User::create(&network, &format!("{name}.test"));
        let (by_handle, by_did, voucher) = (user("listed")?, user("by-did")?, user("voucher")?);
        let (vouched, indirect) = (user("vouched")?, user("indirect")?);
        put_vouch(&network, &voucher, &vouched, "vouch")?;
        put_vouch(&network, &vouched, &indirect, "vouch")?;
        put_vouch(&network, &by_handle, &indirect, "vouch")?;
        let list = format!("--allow-account=@Listed.Test,{}", by_did.did);
        let gateway = GatewayEnv::simulated(&network, &[&list, "--allow-vouched-by=voucher.test"])?;
        for user in [&by_handle, &by_did, &voucher, &vouched] {
            assert_eq!(try_each_sign_in(&gateway, user)?, ["200"; 3]);
        }
        assert_eq!(try_each_sign_in(&gateway, &indirect)?, ["403 Forbidden"; 3]);

        let session = gateway.sign_in("vouched.test")?;
        put_vouch(&network, &voucher, &vouched, "denounce")?;
        until("the withdrawn vouch to apply", WAIT_TIMEOUT, || {
            Ok(gateway.outcome(&session, "listClusters", &json!({}))? == "403 Forbidden")
        })?;
        gateway.call(&session, "deleteSession", &json!({}))?;
        gateway.env.teardown()
    }
}
