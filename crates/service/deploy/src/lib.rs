//! Turns an image and a port into Kubernetes objects, and runs and reports their rollout.
//!
//! The gateway's methods, such as `deployImage` and `getRollout`, call this crate. They only submit a release, with one
//! write of the app's Deployment, and watch it. The server's controller records the release, judges it, and returns to the
//! last one that worked.

pub mod access;
mod apply;
mod apps;
mod certificates;
mod claims;
mod cluster_settings;
pub mod command;
mod container_data;
mod container_settings;
pub mod controller;
mod crashes;
mod domains;
mod failures;
mod form;
mod hosts;
mod image_defaults;
pub mod isolation;
mod logs;
mod objects;
mod origin;
mod private_urls;
mod probe;
pub mod project;
mod releases;
mod remains;
mod removed_url;
mod rollback;
mod rollout;
mod secrets;
mod settings;
mod short_names;
mod stored_messages;
pub mod syntax;
mod urls;

pub use apply::{Deployed, deploy, new_cluster, preview_in_fork, preview_in_new_cluster};
pub use apps::{App, AppDetails, AppList, DeletedApp, delete_app};
pub use cluster_settings::{CLUSTER_ANNOTATIONS, ClusterSettings};
pub use container_settings::ContainerSettings;
pub use crashes::Crash;
pub use failures::{Failure, container_failure, scaling_failure};
pub use form::Form;
pub use image_defaults::{HealthCheck, ImageDefaults, ImageDocument};
pub use logs::{LogLine, LogQuery, Logs};
pub use origin::Origin;
pub use private_urls::has_private_routes;
pub use probe::{probe, probe_url};
pub use releases::{MAX_TIMEOUT_SECONDS, Outcome, Release, pinned_image};
pub use remains::OwnVolume;
pub use rollback::Rollback;
pub use rollout::{NO_INGRESS, Phase, PreviousRelease, Rollout, Step};
pub(crate) use settings::check_name;
pub use settings::{Settings, Volume, default_name};
pub use short_names::claim_short_name;

use controller_runtime::ClientError;
use serde_json::Value;

/// The namespace of all objects.
pub const NAMESPACE: &str = "default";
const MAX_LISTED_OBJECTS: usize = 100;
/// A write conflicts if a controller has updated the object's status since it was read.
const MAX_ATTEMPTS: usize = 8;

/// A deployment or the reading of its rollout has failed.
#[derive(Debug, thiserror::Error)]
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
    /// The cluster has no Deployment with this name that `deploy` has created.
    #[error("the cluster has no app {0:?}")]
    NoApp(String),
    /// The cluster refused a request, or did not respond.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// Another error, with advice that holds only in a terminal.
    #[error("{error}{cli_hint}")]
    WithCliHint {
        /// The cause, and any advice for all interfaces.
        error: Box<Error>,
        /// Starts with its own separator.
        cli_hint: String,
    },
}

impl Error {
    fn with_cli_hint(self, hint: impl Into<String>) -> Self {
        Self::WithCliHint { error: Box::new(self), cli_hint: hint.into() }
    }
}

/// Repeats a read and a write while they conflict with another writer.
async fn retry_conflicts<T, F: Future<Output = Result<T, Error>>>(attempt: impl Fn() -> F) -> Result<T, Error> {
    for _ in 1..MAX_ATTEMPTS {
        match attempt().await {
            Err(Error::Client(error)) if error.is_conflict() || error.is_already_exists() => {}
            result => return result,
        }
    }
    attempt().await
}

fn ignore_not_found(result: Result<(), ClientError>) -> Result<(), ClientError> {
    match result {
        Err(error) if error.is_not_found() => Ok(()),
        result => result,
    }
}

/// Returns the path that lists the first objects with the labels of `selector`.
fn list_path(api_prefix: &str, plural: &str, selector: &str) -> String {
    let selector = controller_runtime::encode(selector);
    format!("{api_prefix}/namespaces/{NAMESPACE}/{plural}?limit={MAX_LISTED_OBJECTS}&labelSelector={selector}")
}

fn name_of(cluster: &api::Cluster) -> &str {
    cluster.metadata.name.as_deref().unwrap_or_default()
}

/// Returns the elements of an array, or none for any other value.
fn elements(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

/// Returns the content of a string, or an empty one for any other value.
fn text(string: &Value) -> &str {
    string.as_str().unwrap_or_default()
}
