//! Lets a node renew a client certificate that expired while the node could not reach the API server.
//!
//! A node has no other credential, so a long outage would otherwise end all of its Pods. The expired certificate is
//! accepted only for renewal, and only if the Node still exists and has sent no heartbeat since the expiry. A later
//! heartbeat shows that the node has a newer certificate.

use super::{Authenticator, Identity, Peer, certificate};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

/// How long after the expiry a heartbeat may be dated. This covers clock skew and cached certificate verification.
const HEARTBEAT_TOLERANCE: SignedDuration = SignedDuration::from_mins(5);

impl Authenticator {
    /// Authenticates an expired certificate that may still be the latest one of the node `node_name`. The caller must
    /// check that the returned identity is that node's.
    pub(crate) async fn authenticate_expired_node(
        &self,
        peer: &Peer,
        node_name: &str,
    ) -> Result<Option<Identity>, ApiError> {
        let Some(der) = &peer.certificate else { return Ok(None) };
        let expiry = certificate::serial_and_expiry(der).map(|(_, expiry)| expiry);
        let Some(expiry) = expiry.filter(|expiry| *expiry < Timestamp::now()) else { return Ok(None) };
        let Some((identity, issuance)) = self.verify_at(der, expiry).await? else { return Ok(None) };
        let Some(identity) = self.unless_revoked(identity, &issuance).await? else { return Ok(None) };

        let nodes = GroupResource { group: String::new(), resource: "nodes".into() };
        let leases = GroupResource { group: "coordination.k8s.io".into(), resource: "leases".into() };
        let Some(node) = self.reader.get(&identity.cluster, &nodes, None, node_name).await? else { return Ok(None) };
        let lease = self.reader.get(&identity.cluster, &leases, Some("kube-node-lease"), node_name).await?;
        let time_since_expiry = |time: &Value| Some(time.as_str()?.parse::<Timestamp>().ok()?.duration_since(expiry));
        // A newer Node with the same name belongs to another machine.
        let is_newer_node = time_since_expiry(&node["metadata"]["creationTimestamp"]) > Some(SignedDuration::ZERO);
        let last_heartbeat = lease.and_then(|lease| time_since_expiry(&lease["spec"]["renewTime"]));
        if is_newer_node || last_heartbeat > Some(HEARTBEAT_TOLERANCE) {
            return Ok(None);
        }
        peer.assign_to(&identity).await?;
        Ok(Some(identity))
    }
}
