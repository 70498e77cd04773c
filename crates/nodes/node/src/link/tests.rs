//! Tests of how a rented node obtains its credentials. The bidder, which runs the VM and issues its tokens, and the
//! gateway, which hosts the cluster, are scripted HTTP servers.
//!
//! The node registers (*binds*) a key with the bidder, signs a challenge to log in, and requests a JWT, which it
//! presents to the gateway. A *contract* is the rental of the VM.

use super::Bidder;
use super::bidder::run_login_script;
use super::bootstrap::{fetch_secrets, retry};
use super::contract::wait_until_ended;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use node_api::rented::{SecretFile, secret_files};
use node_api::{GuestBoot, LinkBoot};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use test_support::WAIT_TIMEOUT;
use tokio::io::{AsyncRead, AsyncWrite};
use transport::tcp::Acceptor;

/// An HTTP server that returns prepared responses in order, and records the requests.
struct ScriptedServer {
    responses: Mutex<VecDeque<(u16, Value)>>,
    requests: Mutex<Vec<Request<Value>>>,
}

impl ScriptedServer {
    fn new<const N: usize>(responses: [(u16, Value); N]) -> Arc<Self> {
        Arc::new(Self { responses: Mutex::new(responses.into()), requests: Mutex::default() })
    }

    async fn respond(self: Arc<Self>, request: Request<Incoming>) -> http::Result<Response<Full<Bytes>>> {
        let (head, body) = request.into_parts();
        let body = serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap_or_default();
        self.requests.lock().push(Request::from_parts(head, body));
        let (status, body) = self.responses.lock().pop_front().expect("an unexpected request");
        Response::builder().status(status).body(body.to_string().into())
    }

    #[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
    async fn serve(self: Arc<Self>, stream: impl AsyncRead + AsyncWrite + Unpin) {
        let service = hyper::service::service_fn(move |request| self.clone().respond(request));
        let _ = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
    }
}

fn ok(section: &str, field: &str, value: &str) -> (u16, Value) {
    (200, json!({section: {field: value}}))
}

/// Fetches the node's secrets as the agent does, with retries for `timeout`.
async fn fetch(
    bidder: Arc<ScriptedServer>,
    gateway: Arc<ScriptedServer>,
    timeout: Duration,
) -> Result<Vec<SecretFile>, runtime::BoxError> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    // The audience `abc` has a well-known SHA-256 digest.
    let link: LinkBoot = serde_json::from_value(json!({
        "version": 1, "ticket": "", "contract": "c1", "audience": "abc", "agentUrl": "", "agentSha256": "",
    }))?;
    let guest: GuestBoot = serde_json::from_value(json!({
        "link": link, "controlPlane": format!("http://{}", listener.local_addr()?), "role": "vm1",
        "acceptUri": "", "acceptCid": "", "relays": [],
    }))?;
    tokio::spawn(async move {
        loop {
            let (stream, _) = Acceptor::new(&listener, "the test server").accept().await;
            tokio::spawn(bidder.clone().serve(stream));
        }
    });
    let (node_endpoint, gateway_endpoint) = (links::testing::endpoint().await, links::testing::endpoint().await);
    gateway_endpoint.serve(links::http::ALPN, move |stream: links::Stream| gateway.clone().serve(stream));
    let gateway_client = node_endpoint.client(gateway_endpoint.ticket());
    let bidder_client = Bidder::native(&guest, "secret".to_owned())?;
    retry("fetch", timeout, || fetch_secrets(&link, &bidder_client, &gateway_client)).await
}

#[tokio::test]
async fn node_logs_in_again_after_a_bidder_restart_and_waits_for_the_gateway() {
    let bidder = ScriptedServer::new([
        (200, json!({})),
        ok("data", "challenge", "challenge1"),
        ok("auth", "client_token", "session1"),
        (403, json!({"errors": ["unknown session"]})),
        ok("data", "challenge", "challenge2"),
        ok("auth", "client_token", "session2"),
        ok("data", "token", "jwt1"),
        ok("data", "token", "jwt2"),
    ]);
    let files = secret_files("config", "join");
    let gateway = ScriptedServer::new([(503, json!({"error": "NotReady"})), (200, json!(files))]);
    assert_eq!(fetch(bidder.clone(), gateway.clone(), Duration::from_secs(60)).await.unwrap(), files);

    let requests = bidder.requests.lock();
    let last_segments: Vec<_> = requests.iter().filter_map(|request| request.uri().path().rsplit('/').next()).collect();
    // A token's path ends with the VM's name and the first 16 digits of the audience's digest.
    let token = "guest-vm1-ba7816bf8f01cfea";
    assert_eq!(last_segments, ["bind", "challenge", "login", token, "challenge", "login", token, token]);
    assert_eq!(requests[7].headers()["x-vault-token"], "session2");
    let key: ssh_key::PublicKey = requests[0].body()["host_key"].as_str().unwrap().parse().unwrap();
    // The bind request signs the single-use secret, and each login signs its challenge.
    for (index, message) in [(0, "secret"), (2, "challenge1"), (5, "challenge2")] {
        let signature = requests[index].body()["signature"].as_str().unwrap().parse().unwrap();
        key.verify("prove-sshd", message.as_bytes(), &signature).unwrap();
    }
    assert_eq!(gateway.requests.lock()[1].headers()["authorization"], "Bearer jwt2");
}

#[tokio::test]
async fn errors_name_the_cause_and_omit_secrets() {
    let cases = [
        ((401, json!("InvalidToken")), "cannot fetch: the gateway answered 401 Unauthorized: \"InvalidToken\""),
        ((200, json!(["a secret"])), "cannot fetch: the gateway's response is not a list of files"),
    ];
    for (gateway_response, message) in cases {
        let bidder = ScriptedServer::new([
            (200, json!({})),
            ok("data", "challenge", "challenge"),
            ok("auth", "client_token", "session"),
            ok("data", "token", "jwt"),
        ]);
        let error = fetch(bidder, ScriptedServer::new([gateway_response]), Duration::ZERO).await.unwrap_err();
        assert_eq!(error.to_string(), message);
    }
}

#[tokio::test]
async fn login_script_gets_the_audience_verbatim_and_its_failures_are_explained() {
    assert_eq!(run_login_script(Path::new("echo"), "api://a?b=$(c)").await.unwrap(), "token api://a?b=$(c)");
    let cases = [("true", "returned no token"), ("false", "exit status: 1"), ("/missing", "the bidder must install")];
    for (script, message) in cases {
        let error = run_login_script(Path::new(script), "api://a").await.unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
    }
}

#[tokio::test]
async fn only_status_410_ends_the_contract() {
    let gateway = ScriptedServer::new([200, 404, 503, 410].map(|status| (status, Value::Null)));
    let (node_endpoint, gateway_endpoint) = (links::testing::endpoint().await, links::testing::endpoint().await);
    let server = gateway.clone();
    gateway_endpoint.serve(links::http::ALPN, move |stream: links::Stream| server.clone().serve(stream));
    let ended = wait_until_ended(node_endpoint.client(gateway_endpoint.ticket()), "c1".to_owned(), Duration::ZERO);
    tokio::time::timeout(WAIT_TIMEOUT, ended).await.unwrap();
    let requests = gateway.requests.lock();
    assert_eq!(requests.iter().map(|request| request.uri().path()).collect::<Vec<_>>(), ["/contracts/c1"; 4]);
}
