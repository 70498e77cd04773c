//! The server fetches the keys of an OpenID Connect issuer through the proxy in `HTTPS_PROXY`.

use anyhow::Result;
use data_encoding::BASE64URL_NOPAD;
use e2e::{Artifacts, TestEnv, WAIT_TIMEOUT};
use serde_json::json;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::sync::mpsc;

const ISSUER: &str = "https://issuer.invalid";

#[test]
fn issuer_discovery_uses_the_proxy_from_the_environment() -> Result<()> {
    let proxy = TcpListener::bind("127.0.0.1:0")?;
    let proxy_variable = format!("HTTPS_PROXY=http://{}", proxy.local_addr()?);
    let (sender, request_lines) = mpsc::channel();
    std::thread::spawn(move || sender.send(BufReader::new(proxy.accept().ok()?.0).lines().next()?.ok()?).ok());

    let authenticator = json!({
        "issuer": {"url": ISSUER, "audiences": ["cluster"]}, "clusters": ["root"],
        "claimMappings": {"username": {"claim": "sub", "prefix": "oidc:"}},
    });
    let config = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration", "jwt": [authenticator]});
    let config_file = tempfile::NamedTempFile::new()?;
    std::fs::write(&config_file, config.to_string())?;
    let config_flag = format!("--authentication-config={}", config_file.path().display());
    let env = TestEnv::launched_by(
        Artifacts::from_environment()?,
        &["env", &proxy_variable],
        &[&config_flag, "--no-prepare"],
    )?;

    // Reviewing any token of the issuer makes the server fetch the issuer's keys.
    let token_parts = [json!({"alg": "ES256"}), json!({"iss": ISSUER}), json!("signature")];
    let token = token_parts.map(|part| BASE64URL_NOPAD.encode(part.to_string().as_bytes())).join(".");
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}});
    env.root_kubectl().run_with(&["create", "--filename=-"], review.to_string())?.ok()?;
    assert_eq!(request_lines.recv_timeout(WAIT_TIMEOUT)?, "CONNECT issuer.invalid:443 HTTP/1.1");
    env.teardown()
}
