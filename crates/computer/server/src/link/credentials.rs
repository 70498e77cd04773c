//! Proves that the key of a link belongs to a node of a cluster, and charges the link to that cluster's account.
//!
//! A node gets a *credential* with its secrets: a MAC of its key and its cluster, which every replica can verify without
//! the store.
//!
//! A credential outlives its node. It therefore gives no precedence over the [expected nodes](super::expected_nodes).

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json, Router, middleware};
use controller_runtime::owning_account;
use data_encoding::HEXLOWER;
use http::{StatusCode, header};
use links::admission::Admission;
use links::http::Peer;
use links::{EndpointId, SecretKey};
use node_api::rented::{LINK_CREDENTIAL_PATH, SecretFile, parse_secret_files};
use ring::hmac;
use std::sync::Arc;

/// The path of `getSecrets`, up to the contract's name.
const SECRETS_PATH_PREFIX: &str = "/xrpc/com.publicdomainrelay.temp.compute.secrets.getSecrets/";
/// An agent accepts no more.
const MAX_SECRETS_BYTES: usize = 1 << 20;

pub(super) struct Credentials {
    signer: Signer,
    admission: Admission,
}

impl Credentials {
    pub(super) fn new(server_key: &SecretKey, admission: Admission) -> Arc<Self> {
        Arc::new(Self { signer: Signer::new(server_key), admission })
    }

    /// Adds a credential to the secrets that `guest_routes` return to a node.
    pub(super) fn issue_with_secrets(self: &Arc<Self>, guest_routes: Router) -> Router {
        guest_routes.layer(middleware::from_fn_with_state(self.clone(), add_credential))
    }

    /// Returns whether `peer` is a node of the account of `cluster`, and charges its links if so.
    pub(super) fn authenticate(&self, peer: EndpointId, cluster: &str, credential: Option<&str>) -> bool {
        let account = account_of(cluster);
        if self.admission.account_of(peer).as_deref() == Some(account) {
            return true;
        }
        let is_node = credential.is_some_and(|credential| self.signer.verify(peer, cluster, credential));
        if is_node {
            self.admission.charge(peer, account);
        }
        is_node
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
pub(super) fn account_of(cluster: &str) -> &str {
    owning_account(cluster).unwrap_or(cluster)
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
    use crate::link::owners;
    use bytes::Bytes;
    use links::owner::{CREDENTIAL_HEADER, KEY_HEADER, PATH};
    use node_api::rented::{link_credential, secret_files};
    use runtime::Shutdown;
    use serde_json::json;
    use std::num::NonZeroUsize;
    use std::time::Duration;

    fn secrets_of_node_in_shop() -> Vec<SecretFile> {
        let config = json!({
            "server": "", "cluster": "shop", "nodeName": "", "certificateAuthority": "", "podCidr": "",
            "clusterCidr": "", "serviceCidr": "", "clusterDns": "", "clusterDomain": "",
        });
        secret_files(&config.to_string(), r#"{"token":"t"}"#)
    }

    /// Starts a server without replicas.
    async fn start_server(key: &SecretKey) -> (links::Endpoint, Admission) {
        let admission = Admission::new(NonZeroUsize::MIN, || Duration::ZERO);
        let credentials = Credentials::new(key, admission.clone());
        let guest_routes = Router::new().fallback(|| async { Json(secrets_of_node_in_shop()) });
        let routes = credentials.issue_with_secrets(guest_routes);
        let routes = owners::add_route(routes, credentials, None, key.clone(), Shutdown::new());
        let endpoint = links::testing::endpoint().await;
        endpoint.set_admission(admission.clone());
        endpoint.serve(links::http::ALPN, links::http::server(routes));
        (endpoint, admission)
    }

    async fn send(
        from: &links::Endpoint,
        to: &links::Endpoint,
        request: http::request::Builder,
    ) -> http::Response<Bytes> {
        let request = request.body(Bytes::new()).unwrap();
        links::http::send(&from.client(to.ticket()), links::http::ALPN, request, MAX_SECRETS_BYTES).await.unwrap()
    }

    #[tokio::test]
    async fn a_restarted_server_charges_only_the_node_that_got_the_credential() {
        let key = SecretKey::generate();
        let (node, stranger) = (links::testing::endpoint().await, links::testing::endpoint().await);
        let (server, admission) = start_server(&key).await;
        let response = send(&node, &server, http::Request::get(format!("{SECRETS_PATH_PREFIX}node-1"))).await;
        let files: Vec<SecretFile> = serde_json::from_slice(response.body()).unwrap();
        let credential = link_credential(&files).unwrap();
        assert_eq!(admission.account_of(node.id()).as_deref(), Some("shop"));

        let (server, admission) = start_server(&key).await;
        let ask_for_owner = || http::Request::get(PATH).header(KEY_HEADER, "shop");
        assert_eq!(send(&node, &server, ask_for_owner()).await.status(), StatusCode::NOT_FOUND);
        assert_eq!(admission.account_of(node.id()), None);
        for (peer, account) in [(&stranger, None), (&node, Some("shop"))] {
            let response = send(peer, &server, ask_for_owner().header(CREDENTIAL_HEADER, credential.as_str())).await;
            assert_eq!(response.status(), StatusCode::NOT_FOUND);
            assert_eq!(admission.account_of(peer.id()).as_deref(), account);
        }
    }

    #[test]
    fn a_credential_is_valid_for_one_key_in_one_cluster_of_one_server() {
        let body = serde_json::to_vec(&secrets_of_node_in_shop()).unwrap();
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
}
