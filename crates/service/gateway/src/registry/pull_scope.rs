//! Limits a token's test cluster to the images that the token can read in another way.

use crate::Result;
use crate::auth::Caller;
use crate::permissions::Action;
use api::Cluster;
use gateway_protocol::tokens::LOADED_IMAGE_PREFIX;
use image_registry::PullScope;
use oci::{DEFAULT_REGISTRY, Reference};

/// Returns the scope of a new test cluster, which is a fork of `source` if that is given.
pub(crate) async fn of_test_cluster(caller: &Caller, source: Option<&Cluster>) -> Result<PullScope> {
    // A token that may deploy can run any image, and read its files with a command.
    let reads_all = caller
        .permissions()
        .is_none_or(|permissions| permissions.allows(Action::Push) || permissions.allows(Action::Deploy));
    if reads_all {
        return Ok(PullScope::all());
    }
    let mut scope = PullScope::below(LOADED_IMAGE_PREFIX);
    if let Some(source) = source
        && let Some(logical_cluster) = &source.status.logical_cluster
        && let Some(registries) = &caller.gateway.options.registries
    {
        // The token can write any name into a workload of its own test cluster, and then fork that.
        let source_scope = match source.test_token() {
            Some(_) => PullScope::of_annotations(source.metadata.annotations.as_ref()),
            None => PullScope::all(),
        };
        for name in registries.images_of_cluster(logical_cluster).await? {
            if let Ok(image) = Reference::parse(&name, DEFAULT_REGISTRY)
                && source_scope.contains(&image)
            {
                scope.insert(&image);
            }
        }
    }
    Ok(scope)
}
