//! Tests TLS, flag validation, and rate and connection limits of the gateway, the user-facing HTTP API.
//!
//! Users sign in with OAuth at an in-process AT Protocol network, which has an account server (PDS) and an identity
//! directory (PLC). A *subscription* is a WebSocket stream of cluster changes. The tests exceed the limits of 8
//! subscriptions and 256 connections.

use super::*;
use anyhow::Context;
use atproto::http::Request;
use atproto::{HttpOptions, Url};
use atproto_server::{Listeners, submit_sign_in_form};
use e2e::gateway::{PASSWORD, cookie, outcome, output, string};
use e2e::{Artifacts, Mode, TestEnv, until};
use serde_json::json;
use std::io::Read;
use std::net::TcpStream;
use std::sync::Arc;

#[test]
fn an_https_gateway_signs_in_as_a_confidential_client_and_issues_public_kubeconfigs() -> Result<()> {
    let (files, listeners) = (tempfile::tempdir()?, block_on(Listeners::loopback())?);
    let certified = rcgen::generate_simple_self_signed(["gateway.test".to_owned()])?;
    let pem = files.path().join("gateway.pem");
    std::fs::write(&pem, certified.cert.pem() + &certified.signing_key.serialize_pem())?;
    let flags = [
        "--public-url=https://gateway.test",
        "--public-api-url=https://api.test:6443",
        "--allow-anyone",
        "--atproto-allow-network=127.0.0.0/8",
        &format!("--plc-url={}", listeners.plc.url),
        &format!("--handle-resolver={}", listeners.pds.url),
        &format!("--gateway-tls-cert={}", pem.display()),
        &format!("--gateway-tls-key={}", pem.display()),
    ];
    let env = TestEnv::simulated(&flags)?;
    let log = server_log(&env)?;
    let address =
        regex::Regex::new(r"serving the gateway address=(\S+)")?.captures(&log).context("no address is logged")?;
    let options = HttpOptions {
        extra_roots: vec![certified.cert.der().clone()],
        host_overrides: [("gateway.test".to_owned(), address[1].parse()?)].into(),
        ..HttpOptions::loopback()
    };
    let network_options = atproto_server::Options { http: options.clone(), ..atproto_server::Options::for_tests() };
    let network =
        block_on(LocalNetwork::start(Arc::new(store::Memory::new(Default::default())), listeners, network_options))?;
    let user = User::create(&network, HANDLE)?;

    let gateway =
        GatewayEnv { env, url: "https://gateway.test".parse()?, did: "did:web:gateway.test".into(), http: options };
    let started = gateway.request_sign_in(&json!({"handle": HANDLE, "returnTo": "/#/clusters"}))?;
    let page: Url = string(&output(&started)?["url"])?.parse()?;
    assert!(page.as_str().contains("oauth-client-metadata.json"), "{page}");
    for path in ["/oauth-client-metadata.json", "/oauth/client-metadata.json"] {
        let metadata = output(&gateway.get(&e2e::gateway::Credential::Anonymous, path)?)?;
        assert_eq!(metadata["client_id"], format!("https://gateway.test{path}"));
        assert_eq!(metadata["client_uri"], "https://gateway.test/");
    }
    let callback = block_on(submit_sign_in_form(&http_client(), &page, HANDLE, PASSWORD))?;
    let signed_in = gateway.get(&cookie(&started)?, callback.as_str())?;
    assert_eq!(signed_in.header("location"), Some("https://gateway.test/#/clusters"));
    assert_eq!(signed_in.header("strict-transport-security"), Some("max-age=31536000"));
    gateway.call(&user.tokens(), "listClusters", &json!({}))?;

    let (kubectl, _) = gateway.cluster(&cookie(&signed_in)?, "ci")?;
    let url = server_url(&kubectl)? + "/api/v1/namespaces";
    let path = url.strip_prefix("https://api.test:6443").context("the kubeconfig does not use --public-api-url")?;
    let local_server = std::fs::read_to_string(gateway.env.directory().join("state/address"))?;
    kubectl.run_ok(&["--server", local_server.trim(), "--tls-server-name=api.test", "get", "--raw", path])?;
    gateway.env.teardown()
}

#[test]
fn unsafe_flags_are_rejected() -> Result<()> {
    let env = TestEnv::with_mode(Mode::ChildProcess, &[])?;
    env.crash();
    let agent = format!("--agent={}", Artifacts::from_environment()?.agent.display());
    for (flags, expected) in [
        (&["--gateway-listen=0.0.0.0:0"][..], "plain HTTP only on 127.0.0.1"),
        (&["--public-url=http://gateway.test"], "plain HTTP only on 127.0.0.1"),
        (&["--public-url=https://gateway.test/a"], "without a path"),
        (&["--public-url=https://gateway.test"], "kubeconfigs would not work"),
    ] {
        let error = env.run(&[&["serve", &agent], flags].concat()).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    env.start()?;
    env.teardown()
}

#[test]
fn request_rates_are_limited_per_client_behind_a_proxy() -> Result<()> {
    let (_network, gateway, _) =
        open_gateway(Mode::InProcess, &["--gateway-rate-limit=1", "--gateway-trusted-proxy=127.0.0.1"])?;
    let get_for = |client: &str| {
        let request = Request::get(gateway.url.clone()).header("x-forwarded-for".parse()?, client);
        anyhow::Ok(outcome(&e2e::gateway::send(request)?))
    };
    until("the rate limit", WAIT_TIMEOUT, || Ok(get_for("192.0.2.1")? == "429 RateLimitExceeded"))?;
    assert_eq!(get_for("192.0.2.2")?, "200");
    until("the limit to lift", WAIT_TIMEOUT, || Ok(get_for("192.0.2.1")? == "200"))?;
    gateway.env.teardown()
}

#[test]
fn subscriptions_and_connections_are_limited() -> Result<()> {
    let (_network, gateway, user) = open_gateway(Mode::InProcess, &[])?;
    let mut subscriptions = (0..8).map(|_| subscribe(&gateway, &user.tokens())).collect::<Result<Vec<_>>>()?;
    let refused = subscribe(&gateway, &user.tokens()).err().context("a ninth subscription was accepted")?;
    assert!(refused.to_string().contains("RateLimitExceeded, HTTP 429"), "{refused}");

    let connect = |_| TcpStream::connect(gateway.url.authority());
    let connections = (subscriptions.len()..=256).map(connect).collect::<Result<Vec<_>, _>>()?;
    let mut above_limit = connections.last().context("no connection is open")?;
    // This is shorter than the timeout that closes an accepted connection.
    above_limit.set_read_timeout(Some(std::time::Duration::from_secs(20)))?;
    assert_eq!(above_limit.read(&mut [0])?, 0);

    drop((connections, subscriptions.pop()));
    until("a free subscription", WAIT_TIMEOUT, || Ok(subscribe(&gateway, &user.tokens()).is_ok()))?;
    gateway.env.teardown()
}
