//! The names of the Components and Exposures that the roots render.

/// The Component that serves the Kubernetes API.
pub const API_SERVER: &str = "apiserver";
/// The Exposure of the Kubernetes API.
pub const API: &str = "api";
/// The peer-to-peer (iroh) Exposure of the Kubernetes API.
pub const API_LINK: &str = "api-link";
/// The Component that stores the secrets of the other components.
pub const VAULT: &str = "vault";
/// The Component that provides the nodes of clusters.
pub const NODES: &str = "nodes";
/// The Component and Exposure of the public API and web console.
pub const GATEWAY: &str = "gateway";
/// The Component that proxies Ingresses. Its Exposures are `ingress-0`, `ingress-1` and so on.
pub const INGRESS: &str = "ingress";
/// The Component that rents VMs, and its peer-to-peer Exposure.
pub const REQUESTER: &str = "requester";
/// The Component that rents the VMs that the accounts' objects declare.
pub const INFRA: &str = "infra";
/// The Component and Exposure of the SSH gateway.
pub const SSH: &str = "ssh";
/// The Component that rents out VMs, and its peer-to-peer Exposure.
pub const BIDDER: &str = "bidder";
/// The Exposure of the API that a bidder's VMs call.
pub const GUEST: &str = "guest";
/// The Component that writes AT Protocol records, and its Exposure if the process hosts the repository.
pub const REPOSITORY: &str = "repository";
/// The Exposure of a hosted repository through an ingress relay.
pub const REPOSITORY_PUBLIC: &str = "repository-public";
/// The Exposure of the page at which an operator signs a bidder in.
pub const SIGN_IN: &str = "sign-in";
/// The Component and Exposure of a network's identity directory.
pub const PLC: &str = "plc";
/// The Component and Exposure of a network's account server.
pub const PDS: &str = "pds";
/// The Component and Exposure of a network's AT Protocol relay.
pub const RELAY: &str = "relay";
/// The Component and Exposure of a network's ingress relay.
pub const INGRESS_RELAY: &str = "ingress-relay";
/// The Component and Exposure of a network's link relay.
pub const LINK_RELAY: &str = "link-relay";
