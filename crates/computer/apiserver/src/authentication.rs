//! Who makes a request: client certificates and tokens. Every credential is valid in exactly one
//! logical cluster, and in none once that is purged.

mod bootstrap;
pub(crate) mod certificate;
pub(crate) mod discovery;
pub(crate) mod impersonation;
pub(crate) mod oidc;
pub(crate) mod tokens;

use crate::GROUP_CONTROLLERS;
use crate::backends::headers::{TOKEN_PROTOCOL, tokens};
use crate::connections::Place;
use crate::flow::Party;
use crate::options::Options;
use crate::pki::ServerKeys;
use crate::registry::{Registry, account_tokens};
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
use tokens::{AUDIENCE, Bound, Claims, Reference};
use tokio::time::Instant;

/// What a user's `extra` tells of the credential.
const CREDENTIAL_ID: &str = "authentication.kubernetes.io/credential-id";

/// Somebody, and the one logical cluster in which they are that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) user: UserInfo,
    pub(crate) cluster: String,
}

/// The client's end of a connection: its certificate and what was last found out about it.
#[derive(Debug, Default)]
pub(crate) struct Peer {
    address: Option<IpAddr>,
    place: Option<Arc<Place>>,
    certificate: Option<CertificateDer<'static>>,
    verdict: tokio::sync::Mutex<Option<(Instant, Option<Identity>)>>,
}

impl Peer {
    pub(crate) fn new(address: IpAddr, certificate: Option<CertificateDer<'static>>, place: Arc<Place>) -> Self {
        Self { address: Some(address), place: Some(place), certificate, verdict: tokio::sync::Mutex::default() }
    }

    /// Notes whose connection it is.
    ///
    /// # Errors
    /// 429 when they have too many.
    async fn belongs_to(&self, identity: &Identity) -> Result<(), ApiError> {
        let party = || Party { cluster: identity.cluster.clone(), user: identity.user.name.clone() };
        match &self.place {
            Some(place) => place.belongs_to(party).await,
            None => Ok(()),
        }
    }

    /// Where the connection comes from.
    pub(crate) fn address(&self) -> Option<IpAddr> {
        self.address
    }
}

/// Finds out who makes a request.
pub(crate) struct Authenticator {
    registry: Registry,
    keys: Arc<ServerKeys>,
    issuers: Issuers,
    recheck: Duration,
}

impl Authenticator {
    pub(crate) fn new(registry: Registry, keys: Arc<ServerKeys>, issuers: Issuers, options: &Options) -> Self {
        Self { registry, keys, issuers, recheck: options.certificate_recheck }
    }

    /// The identity of a request from the network; `None` when it has no credential at all. `cluster` is where the
    /// request goes, for credentials that do not say where they are valid.
    ///
    /// # Errors
    /// 401 when it has credentials and none of them is valid.
    pub(crate) async fn identify(
        &self,
        peer: &Peer,
        headers: &HeaderMap,
        cluster: &str,
    ) -> Result<Option<Identity>, ApiError> {
        if let Some(identity) = self.certificate(peer).await? {
            return Ok(Some(identity));
        }
        if let Some(token) = bearer(headers) {
            let identity = self.token(cluster, &token, &[AUDIENCE]).await?.map(|(identity, _)| identity);
            let identity = identity.ok_or_else(ApiError::unauthorized)?;
            peer.belongs_to(&identity).await?;
            return Ok(Some(identity));
        }
        if peer.certificate.is_some() || headers.contains_key(header::AUTHORIZATION) {
            return Err(ApiError::unauthorized());
        }
        Ok(None)
    }

    /// The identity in the connection's certificate. What is expensive about it is kept for a
    /// while; whether its cluster still exists is asked every time.
    pub(crate) async fn certificate(&self, peer: &Peer) -> Result<Option<Identity>, ApiError> {
        let Some(certificate) = &peer.certificate else { return Ok(None) };
        let mut verdict = peer.verdict.lock().await;
        let known = match &*verdict {
            Some((at, known)) if at.elapsed() < self.recheck => known.clone(),
            _ => {
                let fresh = self.verify(certificate).await?;
                *verdict = Some((Instant::now(), fresh.clone()));
                fresh
            }
        };
        drop(verdict);
        match known {
            Some(identity) if self.exists(&identity.cluster).await? => {
                peer.belongs_to(&identity).await?;
                Ok(Some(identity))
            }
            _ => Ok(None),
        }
    }

    async fn verify(&self, certificate: &CertificateDer<'_>) -> Result<Option<Identity>, ApiError> {
        let Some(cluster) = certificate::issuing_cluster(certificate) else { return Ok(None) };
        let Some(record) = self.registry.logical_cluster(&cluster).await? else { return Ok(None) };
        let now = jiff::Timestamp::now().as_second();
        let user = certificate::verify(certificate, &record.authority.certificate(), now);
        Ok(user.map(|mut user| {
            // Controllers are in this process; nobody is one of them by a certificate.
            user.groups.retain(|group| group != GROUP_CONTROLLERS);
            Identity { user, cluster }
        }))
    }

    /// Whom a token for any of `audiences` makes, with those that it is for. `cluster` is where it is shown.
    pub(crate) async fn token(
        &self,
        cluster: &str,
        token: &str,
        audiences: &[&str],
    ) -> Result<Option<(Identity, Vec<String>)>, ApiError> {
        if let Some(found) = self.service_account(token, audiences).await? {
            return Ok(Some(found));
        }
        // The others are for this server and nobody else.
        let meant = audiences.contains(&AUDIENCE);
        if !meant || !self.exists(cluster).await? {
            return Ok(None);
        }
        let now = jiff::Timestamp::now();
        let user = match bootstrap::secret_name(token) {
            Some(name) => {
                self.bootstrap_secret(cluster, &name).await?.and_then(|secret| bootstrap::user(token, &secret, now))
            }
            None => self.issuers.user(cluster, token, now.as_second()).await,
        };
        Ok(user.map(|user| (Identity { user, cluster: cluster.to_owned() }, vec![AUDIENCE.to_owned()])))
    }

    async fn bootstrap_secret(&self, cluster: &str, name: &str) -> Result<Option<Value>, ApiError> {
        let kind = GroupResource { group: String::new(), resource: "secrets".into() };
        self.registry.get(cluster, &kind, Some(bootstrap::NAMESPACE), name).await
    }

    /// The ServiceAccount of a token for any of `audiences`, with those that it is for. Account and
    /// bound objects must still exist.
    async fn service_account(
        &self,
        token: &str,
        audiences: &[&str],
    ) -> Result<Option<(Identity, Vec<String>)>, ApiError> {
        let now = jiff::Timestamp::now().as_second();
        let claims = match tokens::verify(self.keys.signing(), token, now) {
            Ok(claims) => claims,
            Err(error) => {
                tracing::debug!(%error, "a bearer token was refused");
                return Ok(None);
            }
        };
        let matched: Vec<String> = claims.aud.iter().filter(|aud| audiences.contains(&aud.as_str())).cloned().collect();
        let Some(bound) = &claims.kubernetes else { return Ok(None) };
        if matched.is_empty() || !self.exists(&claims.cluster).await? || !self.all_exist(&claims, bound, token).await? {
            return Ok(None);
        }
        Ok(Some((Identity { user: account(&claims, bound), cluster: claims.cluster }, matched)))
    }

    /// The claims of a join token that is valid now; whether it was used is not looked at.
    pub(crate) async fn join_token(&self, token: &str) -> Result<Option<Claims>, ApiError> {
        let now = jiff::Timestamp::now().as_second();
        match tokens::verify(self.keys.signing(), token, now) {
            Ok(claims)
                if claims.aud.iter().any(|aud| aud == tokens::JOIN_AUDIENCE)
                    && self.exists(&claims.cluster).await? =>
            {
                Ok(Some(claims))
            }
            _ => Ok(None),
        }
    }

    /// Whether the cluster exists and was not purged.
    pub(crate) async fn exists(&self, cluster: &str) -> Result<bool, ApiError> {
        self.registry.has_logical_cluster(cluster).await
    }

    /// Whether everything is there that a token is bound to. One without an end must still be in its Secret, so that
    /// whoever takes it out there has revoked it.
    async fn all_exist(&self, claims: &Claims, bound: &Bound, token: &str) -> Result<bool, ApiError> {
        let namespace = Some(bound.namespace.as_str());
        let objects = [
            ("serviceaccounts", namespace, Some(&bound.serviceaccount)),
            ("pods", namespace, bound.pod.as_ref()),
            ("secrets", namespace, bound.secret.as_ref()),
            // The node of a Pod is information; a token that is bound to a Node alone goes with it.
            ("nodes", None, bound.node.as_ref().filter(|_| bound.pod.is_none())),
        ];
        for (resource, namespace, reference) in objects {
            let Some(Reference { name, uid }) = reference else { continue };
            let kind = GroupResource { group: String::new(), resource: resource.into() };
            let found = self.registry.get(&claims.cluster, &kind, namespace, name).await?;
            let Some(object) = found.filter(|object| object["metadata"]["uid"] == **uid) else { return Ok(false) };
            if resource == "secrets" && claims.exp.is_none() && !account_tokens::holds(&object, token) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// The user of a ServiceAccount token.
fn account(claims: &Claims, bound: &Bound) -> UserInfo {
    let mut extra = BTreeMap::from([(CREDENTIAL_ID.to_owned(), vec![format!("JTI={}", claims.jti)])]);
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

/// The bearer token of a request. Browsers can send it with a WebSocket only as a subprotocol.
pub(crate) fn bearer(headers: &HeaderMap) -> Option<Cow<'_, str>> {
    let Some(value) = headers.get(header::AUTHORIZATION) else {
        let encoded =
            tokens(headers, &header::SEC_WEBSOCKET_PROTOCOL).find_map(|one| one.strip_prefix(TOKEN_PROTOCOL))?;
        return String::from_utf8(URL_SAFE_NO_PAD.decode(encoded).ok()?).ok().map(Cow::Owned);
    };
    let (scheme, token) = value.to_str().ok()?.split_once(' ')?;
    let token = token.trim();
    (scheme.eq_ignore_ascii_case("bearer") && !token.is_empty()).then_some(Cow::Borrowed(token))
}
