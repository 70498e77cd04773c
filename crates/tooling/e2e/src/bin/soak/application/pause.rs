//! The checks that a pause of the servers is not blamed on a cluster's nodes.

use super::{Application, PODS};
use anyhow::{Result, ensure};
use serde_json::Value;

const EVENTS: &str = "/api/v1/events";

impl Application<'_> {
    /// Returns the UID and the node of each Pod.
    pub(crate) fn list_placements(&self) -> Result<Vec<(Value, Value)>> {
        let pods = self.list(PODS)?;
        Ok(pods.iter().map(|pod| (pod["metadata"]["uid"].clone(), pod["spec"]["nodeName"].clone())).collect())
    }

    /// Checks that no node was ever marked as not ready, and that the Pods are those of `placements`.
    pub(crate) fn check_nodes_not_blamed(&self, placements: &[(Value, Value)]) -> Result<()> {
        let cluster = &self.cluster;
        for event in self.list(EVENTS)? {
            ensure!(event["reason"] != "NodeNotReady", "a pause was blamed on a node of {cluster}: {event}");
        }
        let current = self.list_placements()?;
        ensure!(current == placements, "a pause has changed the Pods of {cluster} from {placements:?} to {current:?}");
        Ok(())
    }

    fn list(&self, collection: &str) -> Result<Vec<Value>> {
        self.journal.retry(format_args!("list {collection} in {}", self.cluster), || {
            Ok(serde_json::from_value(self.get(collection)?["items"].take())?)
        })
    }
}
