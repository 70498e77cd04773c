//! Whether a cluster may open connections to destinations outside itself. A copy may not, until its owner allows it.
//!
//! The setting is an annotation of the `Cluster`, which is stored in the workspace, so no object of the cluster can
//! change it.

use crate::Cluster;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The `Cluster` annotation with its [`Outbound`] setting. A cluster without it may connect.
pub const ANNOTATION: &str = "access.socialweb.computer/outbound";
/// The CronJob annotation that is `true` if a copy or `cluster update` has suspended it, as opposed to its author.
pub const SUSPENDED_CRON_JOB_ANNOTATION: &str = "socialweb.computer/suspended-with-cluster";
/// The reason of the Event about a blocked connection.
pub const BLOCKED_REASON: &str = "OutboundBlocked";
/// The limit of `status.blockedDestinations`.
const MAX_DESTINATIONS: usize = 8;

/// Applies to the connections of a cluster's Pods, and to those that the server opens for the cluster's objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outbound {
    /// Only the server's egress rules apply.
    Allow,
    /// Only the cluster's own Pods, Services, API and DNS are reachable.
    Block,
}

impl Outbound {
    /// The name in the API and the CLI.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Allow => "allow",
            Self::Block => "block",
        }
    }

    /// Returns the setting of a `Cluster` in JSON form.
    pub fn of_object(cluster: &Value) -> Self {
        Self::of_annotation(cluster["metadata"]["annotations"][ANNOTATION].as_str())
    }

    /// An unknown value, such as one of a later release, blocks.
    fn of_annotation(value: Option<&str>) -> Self {
        match value {
            None | Some("allow") => Self::Allow,
            Some(_) => Self::Block,
        }
    }
}

impl std::str::FromStr for Outbound {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "allow" => Ok(Self::Allow),
            "block" => Ok(Self::Block),
            _ => Err("must be allow or block"),
        }
    }
}

/// Returns the message about blocked connections to `destinations` from the cluster `name`.
pub fn blocked_message(name: &str, destinations: &str) -> String {
    format!(
        "blocked a connection to {destinations}, because the cluster opens no outside connections; allow them in its \
         access settings (CLI: `cluster update {name} --outbound allow`)"
    )
}

impl Cluster {
    /// The setting in [`ANNOTATION`].
    pub fn outbound(&self) -> Outbound {
        let value = self.metadata.annotations.as_ref().and_then(|annotations| annotations.get(ANNOTATION));
        Outbound::of_annotation(value.map(String::as_str))
    }

    /// Whether the setting is [`Outbound::Block`].
    pub fn blocks_outbound(&self) -> bool {
        self.outbound() == Outbound::Block
    }

    /// Adds a destination to the status unless that has it, and drops the oldest one of a full list.
    pub fn record_blocked_destination(&mut self, destination: &str) {
        let destinations = &mut self.status.blocked_destinations;
        if destinations.iter().any(|known| known == destination) {
            return;
        }
        destinations.push(destination.to_owned());
        destinations.drain(..destinations.len().saturating_sub(MAX_DESTINATIONS));
    }

    /// Returns the [`blocked_message`] for the destinations in the status, unless they are allowed by now.
    pub fn describe_blocked_connections(&self) -> Option<String> {
        let destinations = &self.status.blocked_destinations;
        if destinations.is_empty() || !self.blocks_outbound() {
            return None;
        }
        Some(blocked_message(self.metadata.name.as_deref().unwrap_or_default(), &destinations.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(setting: &str) -> Cluster {
        let mut cluster = Cluster::default();
        cluster.metadata.name = Some("pr-1".to_owned());
        cluster.metadata.annotations = Some([(ANNOTATION.to_owned(), setting.to_owned())].into());
        cluster
    }

    #[test]
    fn an_unknown_setting_blocks() {
        assert_eq!(
            ["allow", "block", "later", ""].map(|value| cluster(value).blocks_outbound()),
            [false, true, true, true]
        );
        assert!(!Cluster::default().blocks_outbound());
    }

    #[test]
    fn the_status_names_the_newest_destinations_while_they_are_blocked() {
        let mut blocked = cluster("block");
        assert_eq!(blocked.describe_blocked_connections(), None);
        for port in (1..=9).chain([5]) {
            blocked.record_blocked_destination(&format!("db:{port}"));
        }
        let message = blocked.describe_blocked_connections().unwrap();
        assert!(message.contains("to db:2, db:3,") && message.contains("db:8, db:9, because"), "{message}");
        assert!(message.contains("`cluster update pr-1 --outbound allow`"), "{message}");
        assert_eq!(Cluster { status: blocked.status, ..cluster("allow") }.describe_blocked_connections(), None);
    }
}
