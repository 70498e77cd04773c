//! The join endpoint, which issues and renews the client certificates of nodes.
//!
//! A node agent sends a certificate request. A new node authenticates with a single-use *join token*, which is bound to
//! its cluster and name. For a renewal, it authenticates with its latest certificate, even if that has expired.
//! The certificate is bound to the node's NodeClaim, and ends with it.

use crate::auth::authentication::tokens::Claims;
use crate::auth::authentication::{Authenticator, Peer, bearer_token, derived};
use crate::auth::authorization::node;
use crate::http_util::respond;
use crate::pki::{self, Binding, Leaf};
use crate::registry::Registry;
use apimachinery::auth::GROUP_NODES;
use apimachinery::status::ApiError;
use bytes::Bytes;
use controller_runtime::Body;
use http::{HeaderMap, Response, StatusCode};
use node_api::{JoinRequest, JoinResponse};
use std::num::NonZeroUsize;
use std::time::Duration;
use store::keys::KeyKind;
use store::{Commit, Condition, KeyRange, Op, RangeOptions, Txn};

/// Maximum number of expired token records that one join deletes.
const MAX_CLEANUP_PER_JOIN: NonZeroUsize = NonZeroUsize::new(64).expect("not zero");

/// The key prefix under which used join tokens are recorded.
pub(crate) fn join_prefix(cluster: &str) -> String {
    KeyKind::JoinToken.key(cluster)
}

/// Issues node certificates.
pub(crate) struct NodeJoinHandler {
    pub(crate) registry: Registry,
    pub(crate) lifetime: Duration,
}

/// A node that may request a certificate.
pub(crate) struct JoiningNode {
    user: String,
    /// The join token, unless the node renews its certificate.
    token: Option<Claims>,
    binding: Binding,
}

impl JoiningNode {
    /// Verifies the node's join token or its current certificate.
    pub(crate) async fn authenticate(
        authenticator: &Authenticator,
        cluster: &str,
        node: &str,
        peer: &Peer,
        headers: &HeaderMap,
    ) -> Result<Self, ApiError> {
        let user = format!("{}{node}", node::USER_PREFIX);
        let mut binding = Binding::default();
        let token = match bearer_token(headers) {
            Some(token) => {
                let claims = authenticator.verify_join_token(&token, cluster, node).await?;
                Some(claims.ok_or_else(ApiError::unauthorized)?)
            }
            None => {
                let identity = match authenticator.authenticate_certificate(peer).await? {
                    None => authenticator.authenticate_expired_node(peer, node).await?,
                    valid => valid,
                };
                let identity = identity
                    .filter(|identity| identity.cluster == cluster && node::node_name(&identity.user) == Some(node))
                    .ok_or_else(ApiError::unauthorized)?;
                binding = derived::binding_for(&identity.user, cluster);
                None
            }
        };
        binding.node_claim = authenticator.confirm_node_claim(cluster, node).await?;
        Ok(Self { user, token, binding })
    }
}

impl NodeJoinHandler {
    /// Issues a node certificate, and invalidates the join token.
    pub(crate) async fn join(
        &self,
        cluster: &str,
        joining_node: JoiningNode,
        body: &[u8],
    ) -> Result<Response<Body>, ApiError> {
        let JoiningNode { user, token, binding } = joining_node;
        let request: JoinRequest =
            serde_json::from_slice(body).map_err(|error| ApiError::bad_request(error.to_string()))?;
        let key = pki::parse_csr_public_key(&request.certificate_request)
            .map_err(|error| ApiError::bad_request(error.to_string()))?;
        let cluster_record = self.registry.logical_cluster(cluster).await?.ok_or_else(ApiError::unauthorized)?;
        if let Some(claims) = token {
            // Do this last, so that a rejected request does not consume the token.
            self.consume_token(cluster, &claims.jti, claims.exp.unwrap_or(i64::MAX)).await?;
        }
        let groups = [GROUP_NODES.to_owned()];
        let leaf =
            Leaf { common_name: &user, organisations: &groups, names: &[], addresses: &[], lifetime: self.lifetime };
        let certificate = cluster_record.authority.sign(&leaf, &key, &binding).map_err(ApiError::internal)?;
        let response = JoinResponse { certificate: pki::certificate_pem(&certificate) };
        let mut response = respond::json(StatusCode::CREATED, &response);
        response.headers_mut().insert(node_api::SERVER_TIME_HEADER, jiff::Timestamp::now().as_millisecond().into());
        Ok(response)
    }

    /// Records that a token has been used, or fails with 401 if it was used before. Also deletes records of expired
    /// tokens.
    async fn consume_token(&self, cluster: &str, token_id: &str, expires_at: i64) -> Result<(), ApiError> {
        let prefix = join_prefix(cluster);
        let key = Bytes::from(format!("{prefix}{token_id}"));
        let store = self.registry.store();
        let to_api_error = |error: store::Error| {
            tracing::warn!(error = runtime::error_chain(&error), "failed to record a used join token");
            ApiError::unavailable("failed to record the join")
        };
        let options = RangeOptions { at: None, limit: Some(MAX_CLEANUP_PER_JOIN) };
        let used_tokens = store.range(&KeyRange::prefix(prefix), options).await.map_err(to_api_error)?;
        let now = jiff::Timestamp::now().as_second();
        let is_expired = |value: &[u8]| {
            std::str::from_utf8(value)
                .ok()
                .and_then(|text| text.parse::<i64>().ok())
                .is_some_and(|expires_at| expires_at < now)
        };
        let mut ops: Vec<Op> = used_tokens
            .entries
            .into_iter()
            .filter(|entry| entry.key != key && is_expired(&entry.value))
            .map(|entry| Op::Delete { key: entry.key })
            .collect();
        ops.push(Op::Put { key: key.clone(), value: expires_at.to_string().into() });
        // This key exists for as long as the cluster does.
        let cluster_key = Bytes::from(KeyKind::LogicalCluster.key(cluster));
        let conditions = vec![(cluster_key, Condition::Present), (key, Condition::Absent)];
        match store.commit(Txn { conditions, ops }).await.map_err(to_api_error)? {
            Commit::Done { .. } => {
                tracing::info!(cluster, "a node joined");
                Ok(())
            }
            Commit::Conflict { .. } => Err(ApiError::unauthorized()),
        }
    }
}
