//! The services that the owner can start in a VM.

use crate::validation::check_count;
use crate::{Request, Result, invalid};
use market_protocol::guest_services::is_plain_path;
use market_protocol::guest_tools::is_name;
use serde::{Deserialize, Serialize};
use std::fmt;

const MAX_COMMAND_BYTES: usize = 4 << 10;
const MAX_TOOLS: usize = 16;

/// A program that runs as root once the owner has started it, and again after each failure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Agent {
    /// A shell command. It is public.
    pub command: String,
    /// The path of a file in the VM with `NAME=VALUE` lines, usually one of its secrets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub env_file: Option<String>,
}

impl Agent {
    /// Returns an agent that runs `command`.
    pub fn new(command: impl Into<String>, env_file: Option<String>) -> Self {
        Self { command: command.into(), env_file }
    }
}

/// A service that the owner can start in a VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum GuestService {
    /// See [`Request::agent`].
    Agent,
    /// See [`Request::nested_requester`].
    NestedRequester,
}

impl fmt::Display for GuestService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Agent => "agent",
            Self::NestedRequester => "nested requester",
        })
    }
}

/// The progress of a service's start. The protocol does not report whether the service runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceState {
    /// The owner has not asked for the start.
    Installed,
    /// The event waits for the VM to become ready, or for another attempt.
    StartRequested,
    /// The event is published.
    StartSent,
}

/// The status of a [`GuestService`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceStatus {
    /// The progress of the start.
    pub state: ServiceState,
    /// The reason that the last attempt to send the event failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl ServiceStatus {
    /// Creates a status. `error` is the cause of a failure.
    pub fn new(state: ServiceState, error: Option<String>) -> Self {
        Self { state, error }
    }
}

impl Request {
    pub(crate) fn check_services(&self) -> Result<()> {
        check_count("guest tools", self.guest_tools.len(), MAX_TOOLS)?;
        if !self.guest_tools.iter().all(|name| is_name(name)) {
            return Err(invalid("the name of a guest tool must be 1 to 63 lower-case letters, digits or hyphens"));
        }
        if self.nested_requester && !self.allow_renting {
            return Err(invalid("nestedRequester needs allowRenting"));
        }
        let Some(agent) = &self.agent else { return Ok(()) };
        check_count("bytes in the agent's command", agent.command.len(), MAX_COMMAND_BYTES)?;
        if agent.command.trim().is_empty() {
            return Err(invalid("the agent's command is empty"));
        }
        if !agent.env_file.as_deref().is_none_or(is_plain_path) {
            return Err(invalid("the agent's environment file must be an absolute path of letters, digits and ._-"));
        }
        Ok(())
    }
}
