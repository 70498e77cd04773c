//! The specs of the kinds that a root owns.

use crate::roots::{BidderSettings, RequesterSettings};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The desired state of one part of a process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ComponentSpec {
    /// The code that the component runs.
    #[serde(rename = "type")]
    pub type_: ComponentType,
    /// Whether the component declines new work.
    #[serde(default)]
    pub suspend: bool,
    /// The settings of a Bidder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bidder: Option<BidderSettings>,
    /// The settings of a Requester.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requester: Option<RequesterSettings>,
    /// The settings from the root's spec.components.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) settings: BTreeMap<String, i64>,
}

impl ComponentSpec {
    pub(crate) fn new(type_: ComponentType) -> Self {
        Self { type_, suspend: false, bidder: None, requester: None, settings: BTreeMap::new() }
    }
}

/// The code that a component runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ComponentType {
    /// The Kubernetes API server.
    ApiServer,
    /// The storage for secrets.
    Vault,
    /// The provider of the clusters' nodes.
    Nodes,
    /// The public API and web console.
    Gateway,
    /// The proxy for Ingresses and LoadBalancer Services.
    Ingress,
    /// Rents VMs from other hosts.
    Requester,
    /// Rents out this host's VMs.
    Bidder,
    /// Writes the records of AT Protocol accounts.
    Repository,
    /// An AT Protocol identity directory.
    Plc,
    /// An AT Protocol account server.
    Pds,
    /// An AT Protocol relay.
    Relay,
    /// A relay for iroh connections.
    LinkRelay,
    /// A member of a network that has its own API server and root.
    Application,
    /// A relay that gives public URLs to servers without inbound ports.
    IngressRelay,
    /// The SSH server that rents a VM for each session.
    SshGateway,
    /// Rents the VMs that the accounts' objects declare.
    Infra,
}

/// An API that a component serves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ServiceSpec {
    /// The name of the Component.
    pub(crate) component: String,
    /// The application protocol, such as Kubernetes, XRPC or HTTP.
    pub(crate) protocol: String,
}

/// A listener for a Service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ExposureSpec {
    /// The name of the Service.
    pub(crate) service: String,
    /// How clients connect.
    pub(crate) transport: Transport,
    /// The requested TCP address. If it is absent or has port 0, the process chooses the port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) listen: Option<String>,
    /// The URL of the relay, if the transport is IngressRelay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) relay: Option<String>,
}

/// How clients connect to an Exposure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) enum Transport {
    /// A TCP socket.
    #[serde(rename = "TCP")]
    Tcp,
    /// A peer-to-peer endpoint, whose address is a ticket.
    Iroh,
    /// An outbound connection to an ingress relay, which serves a public URL.
    IngressRelay,
}

/// Allows one component to call another.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub(crate) struct LinkSpec {
    /// The name of the calling Component.
    pub(crate) from: String,
    /// The name of the called Component.
    pub(crate) to: String,
}

impl LinkSpec {
    pub(crate) fn new(from: &str, to: &str) -> Self {
        Self { from: from.to_owned(), to: to.to_owned() }
    }

    /// The name under which a root renders this link.
    pub(crate) fn name(&self) -> String {
        format!("{}-to-{}", self.from, self.to)
    }
}
