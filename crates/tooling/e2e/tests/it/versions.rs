//! A client and a gateway of different versions say which of them is too old.

use crate::remote_cli::Fixture;
use anyhow::{Result, ensure};
use axum::Json;
use axum::response::IntoResponse;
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
    version: Arc<Mutex<&'static str>>,
}

impl StubGateway {
    #[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
    fn start() -> Result<Self> {
        let version = Arc::new(Mutex::new(VERSION));
        let setting = version.clone();
        let calls = Arc::<Mutex<Vec<String>>>::default();
        let recorded = calls.clone();
        let router = axum::Router::new().fallback(move |uri: Uri, _input: String| async move {
            let method = uri.path().rsplit('.').next().unwrap_or_default();
            recorded.lock().push(method.to_owned());
            let (status, output) = stub_response(method);
            let stated = *setting.lock();
            (status, [("socialweb-version", stated)], Json(output)).into_response()
        });
        let listener = block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))?;
        let url = format!("http://{}", listener.local_addr()?);
        block_on(async {
            runtime::spawn(axum::serve(listener, router).into_future());
        });
        let cli = Cli::new(Artifacts::from_environment()?)?;
        cli.output(&format!("login first.test --gateway {url}"))?;
        Ok(Self { cli, url, calls, version })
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
        "getSession" | "getAccessPolicy" | "deleteImage" => json!({}),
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
    for user_agent in ["socialweb-computer/0.1.4", "curl/0.0.1"] {
        assert_eq!(outcome(&call_as(user_agent)?), "200");
    }
    let refused = call_as("socialweb-computer/0.1.0")?;
    assert_eq!(outcome(&refused), "400 ClientTooOld");
    assert_eq!(refused.header("socialweb-version"), Some(VERSION));
    let message = string(&refused.json::<Value>().unwrap_or_default()["message"])?;
    ensure!(message.ends_with(gateway.url.join("/download")?.as_str()), "{message}");
    gateway.env.teardown()
}

#[test]
fn a_client_sends_no_write_to_a_gateway_that_is_too_old() -> Result<()> {
    let stub = StubGateway::start()?;
    stub.take_calls();
    stub.cli.output("registry remove web:1")?;
    assert_eq!(stub.take_calls(), ["getAccessPolicy", "deleteImage"]);

    *stub.version.lock() = "0.1.4";
    for command in [
        "whoami",
        "registry remove web:1",
        "deploy web:1 --from registry --access private",
        "cluster create a --access private",
        "cluster fork a b --access private",
        "cluster import a.cluster b --access private",
        "cluster restore a --account second.test",
        "cluster purge a --account second.test",
        "cluster backups --all",
        "cluster fork a b --expires-after 1h",
        "workspace kubeconfig root:other",
    ] {
        stub.cli.run(command)?.expect_error("the server is too old for this client")?;
        let calls = stub.take_calls();
        let is_query = |method: &String| ["getAccessPolicy", "getCluster", "getSession"].contains(&method.as_str());
        ensure!(calls.iter().all(is_query), "{command}: {calls:?}");
    }
    Ok(())
}

#[test]
fn a_client_names_the_download_of_a_newer_gateway() -> Result<()> {
    let stub = StubGateway::start()?;
    *stub.version.lock() = "99.0.0";
    stub.cli.output("registry remove web:1")?;
    let expected = format!("too old for the gateway (99.0.0); get a newer one from {}/download", stub.url);
    stub.cli.run("token list")?.expect_error(&expected).map(drop)
}
