//! Lets the server keep the objects of a deleted cluster outside the store, and return them with the Cluster's metadata.

use super::ClusterContent;
use super::staging::NewCluster;
use bytes::Bytes;
use std::collections::BTreeMap;

/// Only the operator may write the annotations with this prefix.
const SERVER_PREFIX: &str = "socialweb.computer/";

impl ClusterContent {
    /// Returns the objects as the store has them, by path.
    pub fn stored_objects(&self) -> &BTreeMap<String, Bytes> {
        &self.objects
    }

    /// The inverse of [`Self::stored_objects`]. Nothing is validated, so only this server may have written the objects.
    pub fn from_stored_objects(base_uid: String, objects: BTreeMap<String, Bytes>) -> Self {
        Self { base_uid, objects }
    }
}

impl NewCluster {
    /// Creates the Cluster with these labels and annotations, which may include those of the server.
    pub fn add_metadata(&mut self, labels: BTreeMap<String, String>, annotations: BTreeMap<String, String>) {
        for (key, value) in labels {
            self.object["metadata"]["labels"][key] = value.into();
        }
        for (key, value) in annotations {
            if key.starts_with(SERVER_PREFIX) {
                self.server_annotations.insert(key, value);
            } else {
                self.object["metadata"]["annotations"][key] = value.into();
            }
        }
    }
}
