//! A client and a gateway of different versions say which of them is too old.

use crate::remote_cli::Fixture;
use anyhow::{Result, ensure};
use axum::Json;
use axum::response::{AppendHeaders, IntoResponse};
use e2e::gateway::{block_on, outcome, send, string, xrpc_request};
use e2e::{Artifacts, Cli, Mode};
use http::{StatusCode, Uri, header};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::sync::Arc;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// A CLI that is logged in to a gateway with few methods, which ignore their input.
struct StubGateway {
    cli: Cli,
    url: String,
    /// The short names of the methods that were called.
    calls: Arc<Mutex<Vec<String>>>,
}

impl StubGateway {
    #[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
    fn start(version: Option<&'static str>) -> Result<Self> {
        let calls = Arc::<Mutex<Vec<String>>>::default();
        let recorded = calls.clone();
        let router = axum::Router::new().fallback(move |uri: Uri, _input: String| async move {
            let method = uri.path().rsplit('.').next().unwrap_or_default();
            recorded.lock().push(method.to_owned());
            let (status, output) = stub_response(method);
            let headers = AppendHeaders(version.map(|version| ("socialweb-version", version)));
            (status, headers, Json(output)).into_response()
        });
        let listener = block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))?;
        let url = format!("http://{}", listener.local_addr()?);
        block_on(async {
            runtime::spawn(axum::serve(listener, router).into_future());
        });
        let cli = Cli::new(Artifacts::from_environment()?)?;
        cli.output(&format!("login first.test --gateway {url}"))?;
        Ok(Self { cli, url, calls })
    }

    fn take_calls(&self) -> Vec<String> {
        std::mem::take(&mut *self.calls.lock())
    }
}

fn stub_response(method: &str) -> (StatusCode, Value) {
    let output = match method {
        "startDeviceLogin" => json!({
            "userCode": "a", "deviceCode": "b", "verificationUrl": "http://127.0.0.1", "expiresIn": 60, "interval": 1,
        }),
        "pollDeviceLogin" => json!({"status": "approved", "token": "c", "did": "did:web:first.test"}),
        "getSession" | "deleteImage" | "deleteOtherSessions" => json!({}),
        _ => {
            let error = json!({"error": "MethodNotImplemented", "message": "the gateway has no such method"});
            return (StatusCode::NOT_IMPLEMENTED, error);
        }
    };
    (StatusCode::OK, output)
}

#[test]
fn a_gateway_states_its_version_and_refuses_only_clients_that_are_too_old() -> Result<()> {
    let Fixture { cli, gateway, network: _network, .. } = Fixture::with_mode(Mode::InProcess, &[])?;
    let account = cli.json("whoami")?;
    assert_eq!([&account["clientVersion"], &account["gatewayVersion"]], [VERSION; 2]);

    let (_, request) = xrpc_request(&gateway.url, "describeGateway", &json!({}))?;
    let call_as = |user_agent: &str| send(request.clone().header(header::USER_AGENT, user_agent));
    for user_agent in ["socialweb-computer/0.1.0", "curl/0.0.1"] {
        assert_eq!(outcome(&call_as(user_agent)?), "200");
    }
    let refused = call_as("socialweb-computer/0.0.1")?;
    assert_eq!(outcome(&refused), "400 ClientTooOld");
    assert_eq!(refused.header("socialweb-version"), Some(VERSION));
    let message = string(&refused.json::<Value>().unwrap_or_default()["message"])?;
    ensure!(message.ends_with(gateway.url.join("/download")?.as_str()), "{message}");
    gateway.env.teardown()
}

#[test]
fn a_client_relies_on_no_field_that_an_old_gateway_ignores() -> Result<()> {
    let stub = StubGateway::start(None)?;
    let too_old = "the gateway (0.1.3 or older) is too old";
    ensure!(stub.cli.output("whoami")?.contains(&format!("client {VERSION}, gateway 0.1.3 or older")));
    for command in ["token list", "cluster backups"] {
        stub.cli.run(command)?.expect_error(too_old)?;
    }
    stub.cli.run("logout --others --registry-tokens")?.expect_error("too old to revoke the registry tokens")?;

    stub.take_calls();
    for command in
        ["registry remove web:1", "cluster restore a --in-place", "cluster restore a --at 2026-01-01T00:00:00Z"]
    {
        stub.cli.run(command)?.expect_error(too_old)?;
        assert_eq!(stub.take_calls(), ["getSession"], "{command}");
    }
    for command in [
        "deploy web:1 --from registry --access private",
        "deploy web:1 --from registry --cluster a --fork-of b --suspend-cronjobs",
        "cluster create a --access private",
        "cluster update a --access private",
        "cluster fork a b --access private",
        "cluster import a.cluster b --suspend-cronjobs",
        "cluster restore a --access private",
        "cluster run --access private -- true",
    ] {
        stub.cli.run(command)?.expect_error("is too old for --access private")?;
        assert_eq!(stub.take_calls(), ["getAccessPolicy", "getSession"], "{command}");
    }
    stub.cli.output("registry remove web:1 --force")?;
    assert_eq!(stub.take_calls(), ["deleteImage"]);
    Ok(())
}

#[test]
fn a_client_names_the_download_of_a_newer_gateway() -> Result<()> {
    let stub = StubGateway::start(Some("99.0.0"))?;
    stub.cli.output("registry remove web:1")?;
    let expected = format!("too old for the gateway (99.0.0); get a newer one from {}/download", stub.url);
    stub.cli.run("token list")?.expect_error(&expected).map(drop)
}
