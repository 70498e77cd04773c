//! Tests the sessions of the gateway, the user-facing HTTP API, including across server crashes.
//!
//! A browser signs in with OAuth and gets a cookie. The CLI uses a *device login*: the user approves a code, and the
//! CLI gets a bearer token. `deleteSession` signs out and revokes the kubeconfigs that the session issued.
//! `revokeIdentity` revokes all of the user's credentials and locks the account until the next sign-in.
//! `gateway.cluster` creates a cluster if needed and issues a new kubeconfig for it.

use super::*;
use data_encoding::BASE64;
use e2e::Mode;
use e2e::gateway::string;
use serde_json::json;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

/// Concatenates the files below `directory`.
fn read_all(directory: &Path) -> Result<String> {
    let mut text = String::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            text += &read_all(&path)?;
        } else if path.is_file() {
            text += &String::from_utf8_lossy(&std::fs::read(path)?);
        }
    }
    Ok(text)
}

#[test]
fn sign_ins_and_revocations_survive_sigkill() -> Result<()> {
    let (_network, gateway, user) = open_gateway(Mode::ChildProcess, &[])?;
    let (browser, signed_out) = (gateway.sign_in("@First.Test")?, gateway.sign_in("  first.test ")?);
    let cli = gateway.device_login(&browser, " @FIRST.test\n")?;
    let (kept, _) = gateway.cluster(&browser, "ci")?;
    let (from_signed_out, _) = gateway.cluster(&signed_out, "ci")?;
    let (revoked, serial) = gateway.cluster(&cli, "ci")?;
    gateway.call(&cli, "revokeKubeconfig", &json!({"name": "ci", "serial": serial.to_uppercase()}))?;
    assert_eq!(gateway.call(&signed_out, "deleteSession", &json!({}))?, json!({"revokedKubeconfigs": 1}));
    gateway.env.crash();
    gateway.env.start()?;
    for session in [&browser, &cli] {
        assert_eq!(gateway.call(session, "getSession", &json!({}))?["handle"], HANDLE);
    }
    assert_eq!(gateway.outcome(&signed_out, "getSession", &json!({}))?, "401 Unauthorized");
    expect_accepted(&kept)?;
    expect_revoked(&revoked)?;
    expect_revoked(&from_signed_out)?;

    gateway.call(&browser, "revokeIdentity", &json!({}))?;
    gateway.env.crash();
    gateway.env.start()?;
    for method in ["createCluster", "controlPlaneUp", "getKubeconfig"] {
        assert_eq!(gateway.outcome(&user.tokens(), method, &json!({"name": "ci"}))?, "403 IdentityRevoked");
    }
    expect_revoked(&kept)?;

    // A new sign-in restores the account, but none of its old credentials.
    expect_accepted(&gateway.cluster(&gateway.sign_in(HANDLE)?, "ci")?.0)?;
    expect_revoked(&kept)?;
    for session in [&browser, &cli] {
        assert_eq!(gateway.outcome(session, "getSession", &json!({}))?, "401 Unauthorized");
    }
    gateway.env.teardown()
}

#[test]
fn no_token_or_key_is_readable_in_the_store_or_the_log() -> Result<()> {
    let (_network, gateway, user) = open_gateway(Mode::ChildProcess, &["--log=trace"])?;
    let (browser, callback) = gateway.authorize(HANDLE)?;
    let session = e2e::gateway::cookie(&gateway.get(&browser, callback.as_str())?)?;
    let cli = gateway.device_login(&session, HANDLE)?;
    let (kubectl, _) = gateway.cluster(&user.tokens(), "ci")?;
    read_until(&mut subscribe(&gateway, &cli)?, "SnapshotComplete")?;
    let manifest = "{apiVersion: v1, kind: Secret, metadata: {name: a}, stringData: {a: a-tenant-secret}}";
    gateway.call(&cli, "kubectlApplyServerSide", &json!({"cluster": "ci", "manifest": manifest}))?;
    gateway.env.crash();

    // The test never sees the OAuth tokens, so it searches for their field names and for the start of any JWT.
    let mut secrets = Vec::from(
        ["refresh_token", "dpop_key", "eyJhbGci", "eyJ0eXAi", "PRIVATE KEY", "a-tenant-secret"].map(String::from),
    );
    secrets.push(BASE64.encode(b"a-tenant-secret"));
    secrets.push(kubectl.output(&["config", "view", "--raw", "-o=jsonpath={.users[0].user.client-key-data}"])?);
    secrets.extend(callback.query_pairs().filter(|(name, _)| name != "iss").map(|(_, value)| value.into_owned()));
    for credential in [browser, session, cli] {
        let (Credential::Cookie(token) | Credential::Bearer(token)) = credential else { bail!("expected a token") };
        secrets.push(token[token.len() - 32..].to_owned());
    }
    for (name, text) in
        [("store", read_all(&gateway.env.directory().join("state/store"))?), ("log", server_log(&gateway.env)?)]
    {
        assert!(text.contains(user.did.as_str()), "the search should find the user's ID in the {name}");
        for secret in &secrets {
            assert!(!text.contains(secret), "the {name} should not contain {secret}");
        }
    }
    gateway.env.start()?;
    gateway.env.teardown()
}

#[test]
fn a_device_login_needs_approval_and_yields_its_token_once() -> Result<()> {
    let (_network, gateway, _) = open_gateway(Mode::InProcess, &[])?;
    let (browser, anonymous) = (gateway.sign_in(HANDLE)?, Credential::Anonymous);
    let login = gateway.call(&anonymous, "startDeviceLogin", &json!({"handle": HANDLE}))?;
    assert_eq!(gateway.get(&anonymous, &string(&login["verificationUrl"])?)?.status, 200);
    assert_eq!(gateway.call(&anonymous, "pollDeviceLogin", &login)?, json!({"status": "pending"}));
    let typed = string(&login["userCode"])?.to_lowercase().replace('-', " ");
    gateway.call(&browser, "approveDeviceLogin", &json!({"userCode": typed}))?;
    assert_eq!(
        gateway.outcome(&anonymous, "pollDeviceLogin", &json!({"deviceCode": login["userCode"]}))?,
        "404 LoginNotFound"
    );
    let cli = Credential::Bearer(string(&gateway.call(&anonymous, "pollDeviceLogin", &login)?["token"])?);
    assert_eq!(gateway.outcome(&anonymous, "pollDeviceLogin", &login)?, "404 LoginNotFound");

    let second = gateway.call(&anonymous, "startDeviceLogin", &json!({"handle": HANDLE}))?;
    assert_eq!(gateway.outcome(&cli, "approveDeviceLogin", &second)?, "403 Forbidden");
    gateway.call(&browser, "approveDeviceLogin", &json!({"userCode": second["userCode"], "approve": false}))?;
    assert_eq!(gateway.outcome(&anonymous, "pollDeviceLogin", &second)?, "403 LoginDeclined");

    let mut subscription = subscribe(&gateway, &cli)?;
    read_until(&mut subscription, "SnapshotComplete")?;
    gateway.call(&cli, "deleteSession", &json!({}))?;
    read_until(&mut subscription, "Unauthorized")?;
    gateway.env.teardown()
}

#[test]
fn stalled_calls_neither_block_nor_outlive_a_sign_out() -> Result<()> {
    const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";
    let (_network, gateway, user) = open_gateway(Mode::InProcess, &[])?;
    let session = gateway.device_login(&user.tokens(), HANDLE)?;
    let Credential::Bearer(token) = &session else { bail!("a device login returns a bearer token") };
    let (host, body) = (gateway.url.authority(), r#"{"name": "ci"}"#);
    let mut stalled = Vec::new();
    // Reach the limit on concurrent calls with requests that withhold their bodies.
    for _ in 0..32 {
        let mut stream = TcpStream::connect(host)?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        write!(
            stream,
            "POST /xrpc/com.publicdomainrelay.temp.cluster.createCluster HTTP/1.1\r\nHost: {host}\r\n\
             Authorization: Bearer {token}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\
             Expect: 100-continue\r\nConnection: close\r\n\r\n",
            body.len()
        )?;
        // The gateway requests the body only after it has authenticated the call.
        let mut interim = [0; CONTINUE.len()];
        stream.read_exact(&mut interim)?;
        assert_eq!(interim, CONTINUE);
        stalled.push(stream);
    }
    assert_eq!(gateway.outcome(&session, "listClusters", &json!({}))?, "429 RateLimitExceeded");
    gateway.call(&session, "deleteSession", &json!({}))?;
    for mut stream in stalled {
        stream.write_all(body.as_bytes())?;
        let response = std::io::read_to_string(stream)?;
        assert!(response.starts_with("HTTP/1.1 401"), "{response}");
    }
    gateway.env.teardown()
}
