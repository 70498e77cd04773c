//! The interface through which a sleeping cluster keeps the container images of its Pods.

use crate::Architecture;
use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;

/// With the value `true`, this annotation of a Pod allows a sleep after which a new node has to pull the Pod's images.
pub const PULL_ON_WAKE_ANNOTATION: &str = "socialweb.computer/pull-on-wake";

/// An image of a running Pod. Tenants and nodes write all of these values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunningImage {
    /// The Pod's `namespace/name`.
    pub pod: String,
    /// The Pod's [`node_api::revision::key`].
    pub revision: String,
    /// The reference in the Pod's spec.
    pub name: String,
    /// The `imageID` in the Pod's status. An image volume has none.
    pub id: Option<String>,
    /// The architecture of the Pod's node.
    pub architecture: Architecture,
    /// One of the Pod's pull secrets that does not exist.
    pub missing_secret: Option<String>,
    /// Whether the Pod has the [`PULL_ON_WAKE_ANNOTATION`].
    pub may_pull_on_wake: bool,
}

/// Why a wake could not start the images that run now. The cluster's owner sees the message.
#[derive(Debug, thiserror::Error, Serialize, Deserialize)]
pub enum KeepError {
    /// The host lacks an image, so a wake would depend on its registry.
    #[error(
        "Pod {pod} would need a registry to start again: only its node has the image {image}. Push the image to the \
         account's registry, use the sleep mode suspend (CLI: `--sleep-mode suspend`), or accept the pull with the \
         annotation {PULL_ON_WAKE_ANNOTATION}: \"true\" in the Pod template"
    )]
    OnlyOnNode {
        /// The Pod's `namespace/name`.
        pod: String,
        /// The image's name.
        image: String,
    },
    /// The host lacks an image, and a new node could not pull it.
    #[error(
        "Pod {pod} could not start again: its node has to pull {image}, but the pull secret {secret:.253} is missing. \
         Create the Secret, or remove it from imagePullSecrets"
    )]
    MissingSecret {
        /// The Pod's `namespace/name`.
        pod: String,
        /// The image's name.
        image: String,
        /// The Secret's name.
        secret: String,
    },
    /// An imported image has been removed while no node had it attached, as happens after an init container has ended.
    #[error(
        "Pod {pod} could not start again: the server no longer has its image {image}. Import it, and restart the Pod"
    )]
    Removed {
        /// The Pod's `namespace/name`.
        pod: String,
        /// The image's name.
        image: String,
    },
    /// The images do not fit.
    #[error(
        "The images of the Pods exceed the account's storage limit by {excess_mib} MiB. Delete a volume or an image, \
         purge a deleted cluster (CLI: `cluster purge`), or use smaller images"
    )]
    StorageLimit {
        /// The space that is missing.
        excess_mib: u64,
    },
    /// The record would be too large.
    #[error("A sleep can record at most {0} images, counted for each workload and each member of a StatefulSet")]
    TooManyImages(usize),
    /// A later attempt can succeed.
    #[error("The server is still copying the images of the Pods. Try again in a few minutes")]
    Copying,
    /// The host has failed.
    #[error("The server cannot keep the images of the Pods: {0}. Its operator must check the disk")]
    Host(String),
}

/// Keeps images for the Pods that replace those which a sleep stops. Calls for one cluster must not overlap.
#[async_trait]
pub trait ImageKeeper: Send + Sync + 'static {
    /// Makes new Pods of the same revisions start these images. The first image of a revision and a name counts. The
    /// records of other revisions remain.
    ///
    /// # Errors
    /// If the Pods must keep running.
    async fn keep(&self, cluster: &str, images: Vec<RunningImage>) -> Result<(), KeepError>;

    /// Releases the images of all revisions except the `needed` ones. Returns whether a later call can release more.
    async fn release(&self, cluster: &str, needed: BTreeSet<String>) -> io::Result<bool>;

    /// Returns those of the revisions for which the host keeps the files of an image, and not only its digest. This
    /// call may overlap with the others.
    async fn find_on_host(&self, cluster: &str, revisions: BTreeSet<String>) -> io::Result<BTreeSet<String>>;
}
