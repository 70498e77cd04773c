//! Shared helpers for the tests of the gateway, the HTTP API through which users sign in and manage their clusters.
//!
//! Each test runs a real server process. Its users are AT Protocol accounts on an in-process `LocalNetwork`, each with
//! a name (*handle*) and a permanent ID (*DID*). A *service token* is a short-lived JWT that is signed with a user's
//! key.

mod abuse;
mod accounts;
mod audit;
mod budgets;
mod credentials;
mod handles;
mod isolation;
mod methods;
mod objects;
mod operator_account;
mod operators;
mod serving;
mod sessions;
pub(crate) mod socket;
mod usage;
mod webhooks;

use anyhow::{Result, bail};
use atproto::event_stream::{Frame, Subscription};
use atproto::service_auth::Claims;
use atproto::{Secret, xrpc};
use atproto_server::LocalNetwork;
use e2e::gateway::{Credential, GatewayEnv, User, block_on, http_client, local_network};
use e2e::{Kubectl, Mode, WAIT_TIMEOUT};
use serde_json::Value;

const SUBSCRIBE: &str = "com.publicdomainrelay.temp.cluster.subscribeClusters";
const HANDLE: &str = "first.test";

/// Starts a gateway that admits anyone, and a network with the account [`HANDLE`].
fn open_gateway(mode: Mode, flags: &[&str]) -> Result<(LocalNetwork, GatewayEnv, User)> {
    let network = local_network()?;
    let user = User::create(&network, HANDLE)?;
    let gateway = GatewayEnv::with_mode(mode, &network, &[&["--allow-anyone"], flags].concat())?;
    Ok((network, gateway, user))
}

/// Opens the WebSocket stream of changes to the caller's clusters.
pub(crate) fn subscribe(gateway: &GatewayEnv, credential: &Credential) -> Result<Subscription> {
    let client = xrpc::Client::new(http_client(), gateway.url.clone());
    let client = match credential {
        Credential::Anonymous => client,
        Credential::Bearer(token) => client.with_bearer(Secret::new(token)),
        Credential::ServiceTokens(user) => {
            client.with_bearer(Claims::new(user.did.clone(), &gateway.did, SUBSCRIBE, WAIT_TIMEOUT).sign(&user.key))
        }
        Credential::Cookie(_) => bail!("the subscription client does not send cookies"),
    };
    Ok(block_on(Subscription::open(&client, &xrpc::Call::query(SUBSCRIBE)))?)
}

/// Reads messages up to and including the one whose `name` or `error` is `last`.
pub(crate) fn read_until(subscription: &mut Subscription, last: &str) -> Result<Vec<Value>> {
    let mut messages: Vec<Value> = Vec::new();
    while messages.last().is_none_or(|message| message["name"] != last) {
        match block_on(async { tokio::time::timeout(WAIT_TIMEOUT, subscription.next()).await })?? {
            Some(Frame::Message { body, .. }) => messages.push(atproto::data::to_json(&body)),
            Some(Frame::Error { error, .. }) if error == last => break,
            other => bail!("expected {last}, but the subscription ended with {other:?}"),
        }
    }
    Ok(messages)
}

fn expect_accepted(kubectl: &Kubectl) -> Result<()> {
    kubectl.run_ok(&["get", "--raw", "/api/v1/namespaces"])
}

fn expect_revoked(kubectl: &Kubectl) -> Result<()> {
    kubectl.run(&["get", "--raw", "/api/v1/namespaces"])?.expect_error("You must be logged in").map(drop)
}

fn server_url(kubectl: &Kubectl) -> Result<String> {
    kubectl.output(&["config", "view", "-o=jsonpath={.clusters[0].cluster.server}"])
}

pub(crate) fn server_log(env: &e2e::TestEnv) -> Result<String> {
    Ok(std::fs::read_to_string(env.directory().join("serve.log"))?)
}
