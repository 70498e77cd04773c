//! The files of the two services that a guest starts on an event: an agent, and a nested requester.
//!
//! The requester's user data supplies their systemd units, and the bidder's guest agent starts and stops them.

use crate::Result;
use crate::error::ensure;
use serde::{Deserialize, Serialize};

/// The name of the [`AgentConfig`] in the guest agent's configuration directory.
pub const AGENT_FILE_NAME: &str = "agent.json";
/// The name of the [`AssociationConfig`] in that directory.
pub const ASSOCIATION_FILE_NAME: &str = "association.json";
/// The unit that `r2Start` starts.
pub const REQUESTER_UNIT: &str = "socialweb-r2.service";
/// The oneshot unit that `r2Release` runs.
pub const RELEASE_UNIT: &str = "socialweb-r2-release.service";
/// The directory of the files that the VM's owner provides for the nested requester.
pub const OWNER_DIRECTORY: &str = "/etc/socialweb-computer";
/// The settings of this project's nested requester. Other implementations do not write them.
pub const ACCOUNT_CONFIG_PATH: &str = "/etc/socialweb-computer/guest-account.json";

const MAX_PATH_BYTES: usize = 255;

/// Enables `agentStart`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentConfig {
    /// The systemd service to start.
    pub unit: String,
}

impl AgentConfig {
    /// Checks the name of the unit.
    pub fn validate(&self) -> Result<()> {
        let is_valid = self.unit.strip_suffix(".service").is_some_and(crate::guest_tools::is_name);
        ensure!(is_valid, InvalidRequest, "unit must be NAME.service, with lower-case letters, digits and hyphens");
        Ok(())
    }
}

/// Enables `requesterDid`, `r2Start` and `r2Release`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AssociationConfig {
    /// The file that gets `URI#CID` of the owner's association with the nested requester.
    pub ref_file: String,
}

impl Default for AssociationConfig {
    fn default() -> Self {
        Self { ref_file: format!("{OWNER_DIRECTORY}/association-ref") }
    }
}

impl AssociationConfig {
    /// Checks the path. The guest agent copies that file for an unprivileged user.
    pub fn validate(&self) -> Result<()> {
        let is_valid = self.ref_file.strip_prefix(OWNER_DIRECTORY).is_some_and(is_plain_path);
        ensure!(is_valid, InvalidRequest, "refFile must be a file below {OWNER_DIRECTORY}");
        Ok(())
    }
}

/// Returns whether `path` is absolute and normalized, and needs no quoting in a shell or a unit file.
pub fn is_plain_path(path: &str) -> bool {
    let is_segment = |segment: &str| {
        !matches!(segment, "" | "." | "..")
            && segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    };
    path.len() <= MAX_PATH_BYTES && path.strip_prefix('/').is_some_and(|relative| relative.split('/').all(is_segment))
}
