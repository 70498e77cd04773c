//! Messages between a node agent and its host's image service.
//!
//! A node is a VM. Its host pulls container images into a cache that all clusters share, and flattens each image into
//! an EROFS file system. A node sends `Pull`, repeats `Poll` until the pull ends, and then sends `Attach` to get the
//! file system as a disk.

use std::collections::BTreeMap;

use node_api::disk::DiskAddress;
use serde::{Deserialize, Serialize};

use crate::registry::Proxy;
use crate::{Digest, ImageConfig, RegistryAuth};

/// The last segment of the URL path to which nodes post these requests.
pub const SERVICE: &str = "images";

/// Maximum number of credentials that one pull tries.
pub const MAX_CREDENTIALS: usize = 16;

/// A request from a node to the host.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Request {
    /// Attaches the named image to the node's VM as a read-only disk. The response is an optional [`Attached`], which
    /// is `None` unless the operator has imported the image, or the node's cluster has pulled it and it is still
    /// cached.
    Attach(String),
    /// Starts a pull on the host, or waits for an identical one that is running. The response is a [`PullStatus`].
    Pull(Pull),
    /// Waits for the next [`PullStatus`] of a pull that was pending.
    Poll(Pull),
    /// Detaches an [`Image::rootfs`] that the node has unmounted. The response is `()`.
    Detach(Digest),
}

/// Asks which image a Pod's predecessor ran before its cluster slept. The response is an optional `name@digest` or image
/// ID, which the node can attach, or else pull.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KeptRequest {
    /// The reference in the Pod's spec.
    pub kept_image: String,
    /// The Pod's [`node_api::revision::key`].
    pub revision: String,
}

/// The parameters of a pull.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Pull {
    /// The image's name.
    pub reference: String,
    /// Credentials to try in order.
    pub credentials: Vec<RegistryAuth>,
    /// Whether only the node can reach the registry's address, such as a Service IP. The node must then pull by itself.
    pub in_cluster: bool,
}

/// The state of a pull.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PullStatus {
    /// The pull is running. The text, if any, describes the latest failure that is being retried.
    Pending(Option<String>),
    /// The pull has succeeded. The node can pass this `name@digest` to `Attach`.
    Pulled(String),
    /// The pull failed with this message.
    Failed(String),
    /// The node has to pull the image itself.
    Direct(DirectPull),
}

/// The operator's registry settings for one pull by a node. See [`crate::ImageOptions`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DirectPull {
    /// Why the host could not pull the image, if it tried.
    pub reason: Option<String>,
    /// Mirrors of the image's registry.
    pub mirrors: Vec<String>,
    /// PEM certificates of CAs by `host:port`.
    pub authorities: BTreeMap<String, String>,
    /// The proxy for HTTPS requests.
    pub proxy: Option<Proxy>,
}

/// An image on the host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Image {
    /// Digest of its configuration.
    pub id: Digest,
    /// `name@digest` of its manifest or index, if it has one.
    pub repo_digest: Option<String>,
    /// Defaults for containers.
    pub config: ImageConfig,
    /// Identifies its EROFS file system, which images with the same layers share.
    pub rootfs: Digest,
    /// Length of the file system in bytes.
    pub size: u64,
}

/// An image that is attached to the calling node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Attached {
    /// The image.
    pub image: Image,
    /// The disk with its file system.
    pub disk: DiskAddress,
}
