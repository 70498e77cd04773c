//! Proves that the key of a link belongs to a node of a cluster, and charges the link to that cluster's account.
//!
//! A node gets a *credential* with its secrets: a MAC of its key and its cluster, which every replica can verify without
//! the store. The agent of an earlier release ignores it, but publishes its key on its Node after it has joined.

use crate::components::Core;
use apiserver::Accounts;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json, Router, middleware};
use controller_runtime::{Client, ListOptions, owning_account};
use data_encoding::HEXLOWER;
use http::{StatusCode, header};
use k8s_openapi::api::core::v1::Node;
use links::admission::Admission;
use links::http::Peer;
use links::{EndpointId, SecretKey, Ticket};
use node_api::rented::{LINK_CREDENTIAL_PATH, SecretFile, parse_secret_files};
use ring::hmac;
use runtime::BoxError;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The path of `getSecrets`, up to the contract's name.
const SECRETS_PATH_PREFIX: &str = "/xrpc/com.publicdomainrelay.temp.compute.secrets.getSecrets/";
/// An agent accepts no more.
const MAX_SECRETS_BYTES: usize = 1 << 20;
/// The Node annotation in which an agent publishes its ticket for the Pod mesh.
const TICKET_ANNOTATION: &str = "socialweb.computer/mesh-ticket";
/// Anyone who knows the server's ticket can cause lookups, which must leave room in the store for the heartbeats.
const MAX_CONCURRENT_LOOKUPS: usize = 2;
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_CLUSTER_NAME_BYTES: usize = 253;

pub(super) struct Credentials {
    signer: Signer,
    admission: Admission,
    client: Client,
    accounts: Accounts,
    lookup_permits: Semaphore,
}

impl Credentials {
    pub(super) fn new(core: &Core, server_key: &SecretKey, admission: Admission) -> Arc<Self> {
        Arc::new(Self {
            signer: Signer::new(server_key),
            admission,
            client: core.api.client.clone(),
            accounts: core.api.server.accounts(),
            lookup_permits: Semaphore::new(MAX_CONCURRENT_LOOKUPS),
        })
    }

    /// Adds a credential to the secrets that `guest_routes` return to a node.
    pub(super) fn issue_with_secrets(self: &Arc<Self>, guest_routes: Router) -> Router {
        guest_routes.layer(middleware::from_fn_with_state(self.clone(), add_credential))
    }

    /// Returns whether `peer` is a node of the account of `cluster`, and charges its links if so.
    pub(super) async fn authenticate(
        &self,
        peer: EndpointId,
        cluster: &str,
        credential: Option<&str>,
    ) -> Result<bool, BoxError> {
        let account = account_of(cluster);
        if self.admission.account_of(peer).as_deref() == Some(account) {
            return Ok(true);
        }
        let is_node = match credential {
            Some(credential) => self.signer.verify(peer, cluster, credential),
            None if is_cluster_name(cluster) => timeout(LOOKUP_TIMEOUT, self.has_node(cluster, peer)).await??,
            None => false,
        };
        if is_node {
            self.admission.charge(peer, account);
        }
        Ok(is_node)
    }

    async fn has_node(&self, cluster: &str, peer: EndpointId) -> Result<bool, BoxError> {
        let _permit = self.lookup_permits.acquire().await?;
        let budget = self.accounts.call_budget_in(cluster).await?;
        let client = self.client.cluster(cluster).charged_to(&budget);
        match client.list_without_managed_fields::<Node>("", &ListOptions::default()).await {
            Ok(nodes) => Ok(nodes.iter().any(|node| published_key(node) == Some(peer))),
            Err(error) if error.is_not_found() => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

async fn add_credential(
    State(credentials): State<Arc<Credentials>>,
    Extension(Peer(peer)): Extension<Peer>,
    request: Request,
    next: middleware::Next,
) -> Response {
    let is_for_node = asks_for_secrets_of_node(request.uri().path());
    let response = next.run(request).await;
    if !is_for_node || response.status() != StatusCode::OK {
        return response;
    }
    let body = axum::body::to_bytes(response.into_body(), MAX_SECRETS_BYTES).await.unwrap_or_default();
    let Some((files, cluster)) = credentials.signer.add_to_secrets(peer, &body) else {
        return (StatusCode::INTERNAL_SERVER_ERROR, Body::from("the node's stored secrets are invalid"))
            .into_response();
    };
    credentials.admission.charge(peer, account_of(&cluster));
    ([(header::CACHE_CONTROL, "no-store")], Json(files)).into_response()
}

/// A tenant chooses the secrets of a plain VM, which could therefore name any cluster.
fn asks_for_secrets_of_node(path: &str) -> bool {
    let contract = path.strip_prefix(SECRETS_PATH_PREFIX);
    contract.is_some_and(|contract| !contract.contains('/') && !contract.starts_with(rental::ID_PREFIX))
}

/// Each of the operator's clusters counts as an account.
fn account_of(cluster: &str) -> &str {
    owning_account(cluster).unwrap_or(cluster)
}

/// Excludes the wildcard, and anything that would change the path of a request.
fn is_cluster_name(name: &str) -> bool {
    name.len() <= MAX_CLUSTER_NAME_BYTES
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
}

fn published_key(node: &Node) -> Option<EndpointId> {
    let ticket = node.metadata.annotations.as_ref()?.get(TICKET_ANNOTATION)?;
    Some(ticket.parse::<Ticket>().ok()?.id())
}

struct Signer(hmac::Key);

impl Signer {
    fn new(server_key: &SecretKey) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA256, &server_key.to_bytes()))
    }

    /// Its start differs from the texts from which the replicas' keys are derived.
    fn message(peer: EndpointId, cluster: &str) -> String {
        format!("link credential of {peer} in {cluster}")
    }

    fn verify(&self, peer: EndpointId, cluster: &str, credential: &str) -> bool {
        let Ok(tag) = HEXLOWER.decode(credential.as_bytes()) else { return false };
        hmac::verify(&self.0, Self::message(peer, cluster).as_bytes(), &tag).is_ok()
    }

    /// Returns the files of a response to `getSecrets` with the credential, and the cluster that they name.
    fn add_to_secrets(&self, peer: EndpointId, body: &[u8]) -> Option<(Vec<SecretFile>, String)> {
        let mut files: Vec<SecretFile> = serde_json::from_slice(body).ok()?;
        let (config, _) = parse_secret_files(&files).ok()?;
        let tag = hmac::sign(&self.0, Self::message(peer, &config.cluster).as_bytes());
        files.push(SecretFile { path: LINK_CREDENTIAL_PATH.to_owned(), value: HEXLOWER.encode(tag.as_ref()) });
        Some((files, config.cluster))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use node_api::rented::{link_credential, secret_files};
    use serde_json::json;

    #[test]
    fn a_credential_is_valid_for_one_key_in_one_cluster_of_one_server() {
        let config = json!({
            "server": "", "cluster": "shop", "nodeName": "", "certificateAuthority": "", "podCidr": "",
            "clusterCidr": "", "serviceCidr": "", "clusterDns": "", "clusterDomain": "",
        });
        let body = serde_json::to_vec(&secret_files(&config.to_string(), r#"{"token":"t"}"#)).unwrap();
        let (server_key, peer) = (SecretKey::generate(), SecretKey::generate().public());
        let (files, cluster) = Signer::new(&server_key).add_to_secrets(peer, &body).unwrap();
        assert_eq!(cluster, "shop");
        let credential = link_credential(&files).unwrap();

        let other_replica = Signer::new(&server_key);
        assert!(other_replica.verify(peer, "shop", &credential));
        assert!(!other_replica.verify(peer, "blog", &credential));
        assert!(!other_replica.verify(peer, "shop", ""));
        assert!(!other_replica.verify(SecretKey::generate().public(), "shop", &credential));
        assert!(!Signer::new(&SecretKey::generate()).verify(peer, "shop", &credential));
    }

    #[test]
    fn only_the_secrets_of_a_node_get_a_credential() {
        for (contract, expected) in [("node-1", true), ("vm-1", false), ("node-1/vm-1", false)] {
            assert_eq!(asks_for_secrets_of_node(&format!("{SECRETS_PATH_PREFIX}{contract}")), expected, "{contract}");
        }
        assert!(!asks_for_secrets_of_node("/contracts/node-1"));
    }

    #[test]
    fn an_earlier_agent_is_recognized_by_the_ticket_on_its_node() {
        let key = SecretKey::generate().public();
        let mut node = Node::default();
        assert_eq!(published_key(&node), None);
        node.metadata.annotations = Some([(TICKET_ANNOTATION.to_owned(), Ticket::new(key, []).to_string())].into());
        assert_eq!(published_key(&node), Some(key));
        assert_eq!(["shop-0123abcd", "*", "a/b", ""].map(is_cluster_name), [true, false, false, false]);
    }
}
