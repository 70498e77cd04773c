//! Finds the private routes in the content of a cluster, so that no restore makes one public.

use api::access::{AUTH_ANNOTATION, requires_auth};
use apiserver::registry::{ClusterContent, decode_stored};
use std::collections::BTreeSet;

const RESOURCES: [&str; 3] = ["httproutes", "ingresses", "services"];

/// The paths of the objects that make a route private.
#[derive(Default)]
pub(crate) struct PrivateRoutes(BTreeSet<String>);

impl PrivateRoutes {
    /// A corrupt object serves no request, so it is left out.
    pub(crate) fn of(content: &ClusterContent) -> Self {
        let mut paths = BTreeSet::new();
        for (path, value) in content.stored_objects() {
            let resource = path.split('/').nth(1).unwrap_or_default();
            if RESOURCES.contains(&resource)
                && let Ok(Some(object)) = decode_stored(value)
                && requires_auth(object["metadata"]["annotations"][AUTH_ANNOTATION].as_str())
            {
                paths.insert(path.clone());
            }
        }
        Self(paths)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the name of one of these objects that is public in `saved`.
    pub(crate) fn find_public_in(&self, saved: &ClusterContent) -> Option<&str> {
        let still_private = Self::of(saved);
        let is_public = |path: &&String| saved.stored_objects().contains_key(*path) && !still_private.0.contains(*path);
        let path = self.0.iter().find(is_public)?;
        path.rsplit('/').next()
    }
}
