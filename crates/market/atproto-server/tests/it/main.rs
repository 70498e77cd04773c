//! Runs the `atproto` client against the local network and mock servers on loopback. This file has the shared helpers.
#![cfg(test)]

mod account_states;
mod dpop;
mod firehose;
mod http;
mod identity;
mod market_relay;
mod mocks;
mod oauth;
mod rate_limits;
mod records;
mod restart;

use atproto::event_stream::{Frame, Subscription};
use atproto::xrpc::{self, Call};
use atproto::{Did, HttpClient, HttpOptions, Secret, Url};
use atproto_server::{LocalNetwork, Options};
use serde_json::{Value, json};

const HANDLE: &str = "first.test";
const PASSWORD: &str = "a password for tests";
const NOTES: &str = "com.example.note";

/// A network with one account, and a PDS client with a password session of that account.
struct Fixture {
    network: LocalNetwork,
    did: Did,
    pds: xrpc::Client,
}

impl Fixture {
    async fn new() -> Self {
        Self::with_options(Options::for_tests()).await
    }

    async fn with_options(options: Options) -> Self {
        Self::with_network(LocalNetwork::in_memory(options).await.unwrap()).await
    }

    async fn with_network(network: LocalNetwork) -> Self {
        let did = network.ensure_account(HANDLE, PASSWORD).await.unwrap().did;
        let pds = client(network.pds_url());
        let session =
            procedure(&pds, "server.createSession", json!({"identifier": HANDLE, "password": PASSWORD})).await;
        Self { pds: pds.with_bearer(secret(&session.unwrap()["accessJwt"])), network, did }
    }

    /// Calls a `com.atproto.repo` procedure. `fields` override the defaults, which describe an empty note.
    async fn write(&self, method: &str, fields: Value) -> Result<Value, xrpc::Error> {
        let mut input = json!({"repo": self.did, "collection": NOTES, "record": {}});
        input.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        procedure(&self.pds, &format!("repo.{method}"), input).await
    }

    async fn repos_with_notes(&self) -> Value {
        query(&client(self.network.relay_url()), "sync.listReposByCollection", &[("collection", NOTES)]).await.unwrap()
            ["repos"]
            .take()
    }
}

fn http_client() -> HttpClient {
    HttpClient::new(HttpOptions::loopback())
}

fn client(url: &Url) -> xrpc::Client {
    xrpc::Client::new(http_client(), url.clone())
}

fn secret(value: &Value) -> Secret {
    Secret::new(value.as_str().unwrap())
}

async fn procedure(client: &xrpc::Client, method: &str, input: Value) -> Result<Value, xrpc::Error> {
    client.call(&Call::procedure(&format!("com.atproto.{method}")).json(&input)).await
}

async fn query(client: &xrpc::Client, method: &str, params: &[(&str, &str)]) -> Result<Value, xrpc::Error> {
    let call = Call::query(&format!("com.atproto.{method}"));
    client.call(&params.iter().fold(call, |call, (name, value)| call.param(name, value))).await
}

async fn subscribe(url: &Url, cursor: u64) -> Subscription {
    Subscription::open(&client(url), &Call::query("com.atproto.sync.subscribeRepos").param("cursor", cursor))
        .await
        .unwrap()
}

/// Reads one frame per expected summary, which is `KIND SEQ`, `#info NAME` or an error name.
async fn expect_frames(subscription: &mut Subscription, expected: &[&str]) {
    for expected in expected {
        let frame = tokio::time::timeout(test_support::WAIT_TIMEOUT, subscription.next()).await.expect(expected);
        let summary = match frame.unwrap().unwrap() {
            Frame::Error { error, .. } => error,
            Frame::Message { kind, body } => {
                let body = atproto::data::to_json(&body);
                format!("{kind} {}", body["name"].as_str().unwrap_or(&body["seq"].to_string()))
            }
        };
        assert_eq!(summary, *expected);
    }
}

#[track_caller]
fn assert_error<T: std::fmt::Debug>(result: Result<T, impl ToString>, expected: &str) {
    let message = result.map_err(|error| error.to_string()).expect_err(expected);
    assert!(message.contains(expected), "expected {expected:?} in {message:?}");
}
