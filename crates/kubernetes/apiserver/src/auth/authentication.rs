//! Authenticates client certificates and bearer tokens.
//!
//! A credential is valid in exactly one logical cluster, and becomes invalid when that cluster is purged. It can end
//! earlier with a [node's claim](node_claims), or with the certificate from which it is [derived].
//!
//! A logical cluster is one of the isolated Kubernetes APIs that the server hosts, and purging deletes it for good. A
//! *join token* is the single-use token with which a new node requests its client certificate.

mod bootstrap;
pub(crate) mod certificate;
pub(crate) mod derived;
mod expired_node;
pub(crate) mod node_claims;
pub(crate) mod oidc;
mod token_cache;
pub(crate) mod tokens;

use crate::auth::authorization::node;
use crate::concurrency::connections::ConnectionSlot;
use crate::concurrency::limiter::FlowKey;
use crate::concurrency::sessions::ConnectionSessions;
use crate::http_util::headers::{TOKEN_PROTOCOL_PREFIX, header_values};
use crate::options::Options;
use crate::pki::{Binding, ServerKeys};
use crate::request::{GROUP_CONTROLLERS, ROOT_CLUSTER};
use crate::routing::{ConnectionRoutes, Hello};
use crate::storage::{Reader, meta};
use apimachinery::auth::{GROUP_AUTHENTICATED, UserInfo};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::{HeaderMap, header};
use oidc::Issuers;
use rustls::pki_types::CertificateDer;
use serde_json::Value;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use store::Revision;
use token_cache::TokenCache;
use tokens::{AUDIENCE, BoundObjects, Claims, Reference};
use tokio::time::Instant;

/// The key in a user's `extra` that identifies the credential.
const CREDENTIAL_ID_KEY: &str = "authentication.kubernetes.io/credential-id";
/// The keys with the names of the Pod and the Node to which a token is bound.
pub(crate) const POD_NAME_KEY: &str = "authentication.kubernetes.io/pod-name";
const NODE_NAME_KEY: &str = "authentication.kubernetes.io/node-name";

/// An authenticated user, and the logical cluster in which the credential is valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) user: UserInfo,
    pub(crate) cluster: String,
}

/// The facts about a credential that decide whether it has been revoked.
#[derive(Clone, Debug)]
struct Issuance {
    /// When the credential was issued, in Unix seconds.
    time: i64,
    binding: Binding,
}

impl Issuance {
    fn of_token(claims: &Claims) -> Self {
        Self { time: claims.iat, binding: claims.binding.clone() }
    }
}

/// The client of a connection, with its certificate and the cached result of verifying it.
#[derive(Debug, Default)]
pub(crate) struct Peer {
    address: Option<IpAddr>,
    /// The connection's entry in the server's connection limits.
    slot: Option<Arc<ConnectionSlot>>,
    certificate: Option<CertificateDer<'static>>,
    verified: tokio::sync::Mutex<Option<Verification>>,
    pub(crate) routes: ConnectionRoutes,
}

/// The result of verifying a client certificate.
#[derive(Clone, Debug)]
struct Verification {
    time: Instant,
    /// The cluster that issued the certificate, and the version of its record, which holds the trusted CAs.
    issuer: Option<(Arc<str>, Option<Revision>)>,
    credential: Option<(Identity, Issuance)>,
}

impl Peer {
    pub(crate) fn new(
        address: IpAddr,
        certificate: Option<CertificateDer<'static>>,
        slot: Arc<ConnectionSlot>,
    ) -> Self {
        Self { address: Some(address), slot: Some(slot), certificate, ..Self::default() }
    }

    /// The client on whose behalf another replica has connected.
    pub(crate) fn forwarded(hello: Hello, slot: Arc<ConnectionSlot>) -> std::io::Result<Self> {
        Ok(Self {
            address: hello.address,
            slot: Some(slot),
            certificate: hello.decode_certificate()?,
            routes: ConnectionRoutes { hops: hello.hops, owner: hello.owner, ..ConnectionRoutes::default() },
            ..Self::default()
        })
    }

    pub(crate) fn certificate(&self) -> Option<&CertificateDer<'static>> {
        self.certificate.as_ref()
    }

    /// Counts the connection toward the limit of `identity`. Fails with 429 if that limit is reached.
    async fn assign_to(&self, identity: &Identity) -> Result<(), ApiError> {
        let flow = || FlowKey { cluster: identity.cluster.clone(), user: identity.user.name.clone() };
        match &self.slot {
            Some(slot) => slot.assign_to(flow).await,
            None => Ok(()),
        }
    }

    /// The user who first authenticated on the connection.
    pub(crate) fn flow(&self) -> Option<&FlowKey> {
        self.slot.as_ref()?.flow()
    }

    pub(crate) fn sessions(&self) -> Option<&ConnectionSessions> {
        self.slot.as_ref().map(|slot| &slot.sessions)
    }

    pub(crate) fn address(&self) -> Option<IpAddr> {
        self.address
    }
}

/// Maps credentials to users.
pub(crate) struct Authenticator {
    reader: Reader,
    keys: Arc<ServerKeys>,
    tokens: TokenCache,
    issuers: Issuers,
    certificate_cache_ttl: Duration,
}

impl Authenticator {
    pub(crate) fn new(reader: Reader, keys: Arc<ServerKeys>, issuers: Issuers, options: &Options) -> Self {
        Self {
            reader,
            keys,
            tokens: TokenCache::default(),
            issuers,
            certificate_cache_ttl: options.certificate_recheck,
        }
    }

    /// Evicts idle tokens from the cache.
    pub(crate) fn sweep(&self) {
        self.tokens.sweep();
    }

    /// Authenticates a network request. Returns `None` if it has no credentials. `cluster` is the request's target, and
    /// is used for credentials that do not name a cluster.
    ///
    /// # Errors
    /// 401 if the request has credentials and none of them is valid.
    pub(crate) async fn authenticate(
        &self,
        peer: &Peer,
        headers: &HeaderMap,
        cluster: &str,
    ) -> Result<Option<Identity>, ApiError> {
        if let Some(owner) = peer.routes.owner.clone() {
            let user = UserInfo { name: owner.user, groups: owner.groups, ..UserInfo::default() };
            let identity = Identity { user, cluster: owner.cluster };
            peer.assign_to(&identity).await?;
            return Ok(Some(identity));
        }
        if let Some(identity) = self.authenticate_certificate(peer).await? {
            return Ok(Some(identity));
        }
        if let Some(token) = bearer_token(headers) {
            let identity = self.authenticate_token(cluster, &token, &[AUDIENCE]).await?.map(|(identity, _)| identity);
            let identity = identity.ok_or_else(ApiError::unauthorized)?;
            peer.assign_to(&identity).await?;
            return Ok(Some(identity));
        }
        if peer.certificate.is_some() || headers.contains_key(header::AUTHORIZATION) {
            return Err(ApiError::unauthorized());
        }
        Ok(None)
    }

    /// Authenticates the connection's client certificate. Its verification is cached until the cluster is purged or its
    /// CA changes. Every call checks for that, and for revocation.
    pub(crate) async fn authenticate_certificate(&self, peer: &Peer) -> Result<Option<Identity>, ApiError> {
        let Some(certificate) = &peer.certificate else { return Ok(None) };
        let cached = peer.verified.lock().await.clone();
        let credential = match cached {
            Some(cached) if self.is_current(&cached).await? => cached.credential,
            _ => {
                // Read the version first, so that a concurrent change invalidates the result.
                let issuer = match certificate::issuing_cluster(certificate) {
                    Some(cluster) => {
                        Some((cluster.as_str().into(), self.reader.logical_cluster_version(&cluster).await?))
                    }
                    None => None,
                };
                let credential = self.verify_at(certificate, jiff::Timestamp::now()).await?;
                *peer.verified.lock().await =
                    Some(Verification { time: Instant::now(), issuer, credential: credential.clone() });
                credential
            }
        };
        let Some((identity, issuance)) = credential else { return Ok(None) };
        let identity = self.unless_revoked(identity, &issuance).await?;
        if let Some(identity) = &identity {
            peer.assign_to(identity).await?;
        }
        Ok(identity)
    }

    /// Returns the identity of a verified credential, unless something that it depends on has ended. The access filter
    /// checks the records of owner certificates.
    async fn unless_revoked(&self, mut identity: Identity, issuance: &Issuance) -> Result<Option<Identity>, ApiError> {
        derived::set_parent(&mut identity.user, &issuance.binding);
        // The futures are boxed, so that they do not enlarge that of every request.
        if let Some(node) = node_claims::holding_node(&identity.user)
            && !Box::pin(self.has_live_claim(&identity.cluster, node, issuance)).await?
        {
            return Ok(None);
        }
        let is_revoked = identity.cluster != ROOT_CLUSTER
            && (Box::pin(self.is_parent_revoked(&identity.cluster, &identity.user)).await?
                || Box::pin(self.predates_sign_out(&identity, issuance.time)).await?);
        Ok((!is_revoked).then_some(identity))
    }

    async fn is_current(&self, verification: &Verification) -> Result<bool, ApiError> {
        if verification.time.elapsed() >= self.certificate_cache_ttl {
            return Ok(false);
        }
        let Some((cluster, version)) = &verification.issuer else { return Ok(true) };
        Ok(self.reader.logical_cluster_version(cluster).await? == *version)
    }

    async fn verify_at(
        &self,
        certificate: &CertificateDer<'_>,
        time: jiff::Timestamp,
    ) -> Result<Option<(Identity, Issuance)>, ApiError> {
        let Some(cluster) = certificate::issuing_cluster(certificate) else { return Ok(None) };
        let Some(cluster_record) = self.reader.logical_cluster(&cluster).await? else { return Ok(None) };
        let mut authorities = cluster_record.authority.trusted_certificates();
        let user = authorities.find_map(|authority| certificate::verify(certificate, authority, time.as_second()));
        let identity = user.map(|mut user| {
            // The controllers group is reserved for in-process clients.
            user.groups.retain(|group| group != GROUP_CONTROLLERS);
            // An owner certificate grants `system:masters`. In `root`, no record is checked, so none is valid.
            if cluster != ROOT_CLUSTER {
                certificate::promote_owner(&mut user, certificate);
            }
            Identity { user, cluster }
        });
        Ok(identity.zip(certificate::issuance(certificate)))
    }

    /// Authenticates a token that is presented to `cluster`. Also returns those of `audiences` for which it is valid.
    pub(crate) async fn authenticate_token(
        &self,
        cluster: &str,
        token: &str,
        audiences: &[&str],
    ) -> Result<Option<(Identity, Vec<String>)>, ApiError> {
        if let Some(found) = self.authenticate_service_account(token, audiences).await? {
            return Ok(Some(found));
        }
        // Bootstrap and OIDC tokens are valid only for the API server's own audience.
        let matches_audience = audiences.contains(&AUDIENCE);
        if !matches_audience || !self.cluster_exists(cluster).await? {
            return Ok(None);
        }
        let identity = match bootstrap::secret_name(token) {
            Some(name) => self.authenticate_bootstrap_token(cluster, token, &name).await?,
            None => {
                let user = self.issuers.authenticate(cluster, token, jiff::Timestamp::now().as_second()).await;
                user.map(|user| Identity { user, cluster: cluster.to_owned() })
            }
        };
        Ok(identity.map(|identity| (identity, vec![AUDIENCE.to_owned()])))
    }

    async fn authenticate_bootstrap_token(
        &self,
        cluster: &str,
        token: &str,
        secret_name: &str,
    ) -> Result<Option<Identity>, ApiError> {
        let kind = GroupResource { group: String::new(), resource: "secrets".into() };
        let secret = self.reader.get(cluster, &kind, Some(bootstrap::NAMESPACE), secret_name).await?;
        let Some(secret) = secret else { return Ok(None) };
        let Some(user) = bootstrap::verify(token, &secret, jiff::Timestamp::now()) else { return Ok(None) };
        let created: jiff::Timestamp = meta::field(&secret, "creationTimestamp").parse().unwrap_or_default();
        let issuance = Issuance { time: created.as_second(), binding: Binding::default() };
        self.unless_revoked(Identity { user, cluster: cluster.to_owned() }, &issuance).await
    }

    /// Authenticates a ServiceAccount token. The account and all bound objects must still exist.
    async fn authenticate_service_account(
        &self,
        token: &str,
        audiences: &[&str],
    ) -> Result<Option<(Identity, Vec<String>)>, ApiError> {
        let claims = match self.tokens.verify(&self.keys, token).await {
            Ok(claims) => claims,
            Err(error) => {
                tracing::debug!(%error, "rejected a bearer token");
                return Ok(None);
            }
        };
        let matched_audiences: Vec<String> =
            claims.aud.iter().filter(|aud| audiences.contains(&aud.as_str())).cloned().collect();
        let Some(bound) = &claims.kubernetes else { return Ok(None) };
        if matched_audiences.is_empty()
            || !self.has_issuer(&claims).await?
            || !self.bound_objects_exist(&claims, bound, token).await?
        {
            return Ok(None);
        }
        let identity = Identity { user: service_account_user(&claims, bound), cluster: claims.cluster.clone() };
        let identity = self.unless_revoked(identity, &Issuance::of_token(&claims)).await?;
        Ok(identity.map(|identity| (identity, matched_audiences)))
    }

    /// Whether this server may accept a token in any of its clusters. The token is not verified.
    pub(crate) async fn is_own_token(&self, token: &str) -> bool {
        if let Ok(key_id) = tokens::key_id(token)
            && self.keys.current_with_token_key(&key_id).await.verifying_keys().any(|key| key.id == key_id)
        {
            return true;
        }
        let payload = token.split('.').nth(1).and_then(|payload| URL_SAFE_NO_PAD.decode(payload).ok());
        let claims: Value = payload.and_then(|payload| serde_json::from_slice(&payload).ok()).unwrap_or_default();
        bootstrap::secret_name(token).is_some()
            || claims["iss"].as_str().is_some_and(|issuer| self.issuers.contains(issuer))
    }

    /// Verifies the join token of a node. Does not check whether it has already been used.
    pub(crate) async fn verify_join_token(
        &self,
        token: &str,
        cluster: &str,
        node: &str,
    ) -> Result<Option<Claims>, ApiError> {
        let Ok(claims) = self.tokens.verify(&self.keys, token).await else { return Ok(None) };
        let is_valid = claims.aud.iter().any(|aud| aud == tokens::JOIN_AUDIENCE)
            && claims.cluster == cluster
            && claims.sub.strip_prefix(node::USER_PREFIX) == Some(node)
            && self.cluster_exists(cluster).await?
            && self.has_live_claim(cluster, node, &Issuance::of_token(&claims)).await?;
        Ok(is_valid.then(|| Arc::unwrap_or_clone(claims)))
    }

    /// Whether the cluster exists and was not purged.
    pub(crate) async fn cluster_exists(&self, cluster: &str) -> Result<bool, ApiError> {
        self.reader.has_logical_cluster(cluster).await
    }

    /// Whether the cluster that has issued a token still exists. The deletion of a cluster ends its tokens for good,
    /// although a restore can create it again with the same name and ServiceAccounts.
    async fn has_issuer(&self, claims: &Claims) -> Result<bool, ApiError> {
        let Some(record) = self.reader.logical_cluster(&claims.cluster).await? else { return Ok(false) };
        // A token without an expiry must be in its Secret, and that restore puts a new one there.
        if claims.exp.is_none() || claims.iat >= record.created.as_second() {
            return Ok(true);
        }
        // In any other cluster, the cause is a difference between two clocks.
        Ok(!self.reader.was_restored(&claims.cluster).await?)
    }

    /// Whether all objects to which a token is bound still exist. A token without an expiry must also still be in its
    /// Secret, so removing it from the Secret revokes it.
    async fn bound_objects_exist(&self, claims: &Claims, bound: &BoundObjects, token: &str) -> Result<bool, ApiError> {
        let namespace = Some(bound.namespace.as_str());
        let objects = [
            ("serviceaccounts", namespace, Some(&bound.serviceaccount)),
            ("pods", namespace, bound.pod.as_ref()),
            ("secrets", namespace, bound.secret.as_ref()),
            // In a Pod-bound token, the node is only informational.
            ("nodes", None, bound.node.as_ref().filter(|_| bound.pod.is_none())),
        ];
        for (resource, namespace, reference) in objects {
            let Some(Reference { name, uid }) = reference else { continue };
            let kind = GroupResource { group: String::new(), resource: resource.into() };
            let found = self.reader.get(&claims.cluster, &kind, namespace, name).await?;
            let Some(object) = found.filter(|object| object["metadata"]["uid"] == **uid) else { return Ok(false) };
            if resource == "secrets" && claims.exp.is_none() && !tokens::is_in_secret(&object, token) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// The user of a ServiceAccount token.
fn service_account_user(claims: &Claims, bound: &BoundObjects) -> UserInfo {
    let mut extra = BTreeMap::from([(CREDENTIAL_ID_KEY.to_owned(), vec![format!("JTI={}", claims.jti)])]);
    for (kind, reference) in [("pod", &bound.pod), ("node", &bound.node)] {
        if let Some(reference) = reference {
            extra.insert(format!("authentication.kubernetes.io/{kind}-name"), vec![reference.name.clone()]);
            extra.insert(format!("authentication.kubernetes.io/{kind}-uid"), vec![reference.uid.clone()]);
        }
    }
    UserInfo {
        name: format!("system:serviceaccount:{}:{}", bound.namespace, bound.serviceaccount.name),
        uid: bound.serviceaccount.uid.clone(),
        groups: vec![
            "system:serviceaccounts".into(),
            format!("system:serviceaccounts:{}", bound.namespace),
            GROUP_AUTHENTICATED.into(),
        ],
        extra,
    }
}

/// The bearer token of a request. Browsers cannot set headers on a WebSocket, so they send it as a subprotocol.
pub(crate) fn bearer_token(headers: &HeaderMap) -> Option<Cow<'_, str>> {
    let Some(value) = headers.get(header::AUTHORIZATION) else {
        let encoded = header_values(headers, &header::SEC_WEBSOCKET_PROTOCOL)
            .find_map(|protocol| protocol.strip_prefix(TOKEN_PROTOCOL_PREFIX))?;
        return String::from_utf8(URL_SAFE_NO_PAD.decode(encoded).ok()?).ok().map(Cow::Owned);
    };
    let (scheme, token) = value.to_str().ok()?.split_once(' ')?;
    let token = token.trim();
    (scheme.eq_ignore_ascii_case("bearer") && !token.is_empty()).then_some(Cow::Borrowed(token))
}
