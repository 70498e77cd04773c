//! Turns an image and a port into Kubernetes objects, and reports their rollout.
//!
//! The `deploy` command calls this crate directly for the local server, and through the gateway's `deployImage` and
//! `getRollout` otherwise. The objects are the only state: a later run reads them, and changes the given [`Settings`].

mod apply;
mod claims;
mod failures;
mod hosts;
mod objects;
mod rollout;
mod settings;

pub use apply::{Deployed, deploy, new_cluster, preview_in_new_cluster};
pub use failures::{Failure, container_failure, scaling_failure};
pub use rollout::{NO_INGRESS, Phase, Rollout, Step};
pub use settings::{Settings, Volume, check_name, default_name};

use serde_json::Value;

/// The namespace of all objects.
pub const NAMESPACE: &str = "default";

/// A deployment or the reading of its rollout has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A setting is invalid.
    #[error("{0}")]
    Invalid(String),
    /// An object with the same name exists, and has another origin.
    #[error("{0}")]
    Conflict(String),
    /// The cluster cannot provision a volume.
    #[error("cannot create the volume {claim}: {cause}. The Deployment is unchanged")]
    VolumeRefused {
        /// The name of the claim.
        claim: String,
        /// The provisioner's message.
        cause: String,
    },
    /// The cluster has no Deployment with this name.
    #[error("the cluster has no Deployment {0:?}")]
    NotFound(String),
    /// The cluster refused a request, or did not respond.
    #[error(transparent)]
    Client(#[from] controller_runtime::ClientError),
}

/// Returns the elements of an array, or none for any other value.
fn elements(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

/// Returns the content of a string, or an empty one for any other value.
fn text(string: &Value) -> &str {
    string.as_str().unwrap_or_default()
}
