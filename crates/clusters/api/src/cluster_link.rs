//! The ClusterLink kind, which publishes how other hosts reach this server over iroh, a peer-to-peer QUIC transport.

use crate::{API_VERSION, GROUP, VERSION};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{ClusterResourceScope, Metadata, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An iroh endpoint that forwards connections to a service of this server. The server writes this object at startup
/// and never reads its settings from it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct ClusterLink {
    /// `socialweb.computer/v1alpha1`.
    pub api_version: String,
    /// `ClusterLink`.
    pub kind: String,
    /// Standard object's metadata.
    pub metadata: ObjectMeta,
    /// The forwarded service.
    pub spec: ClusterLinkSpec,
    /// Observed state.
    #[serde(default)]
    pub status: ClusterLinkStatus,
}

/// The service that a link forwards to.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct ClusterLinkSpec {
    /// `apiserver`, the Kubernetes API of all clusters.
    pub service: String,
    /// The service's TCP port on the server's host.
    pub target_port: i32,
}

/// Whether peers can reach a link.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq, Eq)]
pub enum ClusterLinkPhase {
    /// The endpoint is not connected to a relay server.
    #[default]
    Pending,
    /// The endpoint accepts connections through a relay server.
    Listening,
}

/// The observed state of a link. It holds no secret.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(default, rename_all = "camelCase")]
pub struct ClusterLinkStatus {
    /// Phase.
    pub phase: ClusterLinkPhase,
    /// The endpoint's Ed25519 public key, in hexadecimal.
    pub endpoint_id: String,
    /// The address for `dumbpipe connect-tcp`. It changes only if the relays change.
    pub ticket: String,
    /// The URLs of the relay servers.
    pub relays: Vec<String>,
}

impl Resource for ClusterLink {
    const API_VERSION: &'static str = API_VERSION;
    const GROUP: &'static str = GROUP;
    const KIND: &'static str = "ClusterLink";
    const VERSION: &'static str = VERSION;
    const URL_PATH_SEGMENT: &'static str = "clusterlinks";
    type Scope = ClusterResourceScope;
}

impl Metadata for ClusterLink {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}
