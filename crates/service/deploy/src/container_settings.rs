//! Describes the container of an app to its user.

use crate::objects::arguments::abbreviate;
use crate::objects::unescape;
use crate::{elements, text};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The command, the resources and the health check of an app's container.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ContainerSettings {
    /// The words that replace the image's entrypoint and arguments. `…` stands for the arguments until they are revealed.
    pub command: Vec<String>,
    /// The words that replace only the image's arguments.
    pub arguments: Vec<String>,
    /// The memory that each Pod reserves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<String>,
    /// The memory that each Pod can use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_limit: Option<String>,
    /// The CPUs that each Pod reserves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu: Option<String>,
    /// The path that a ready Pod serves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health_path: Option<String>,
    /// The command that succeeds in a ready Pod.
    pub health_command: Vec<String>,
}

impl ContainerSettings {
    pub(crate) fn of(container: &Value) -> Self {
        let string_at = |pointer: &str| container.pointer(pointer)?.as_str().map(str::to_owned);
        let mut command: Vec<String> = elements(&container["command"]).iter().map(unescape).collect();
        let mut arguments: Vec<String> = elements(&container["args"]).iter().map(unescape).collect();
        if !command.is_empty() {
            command.append(&mut arguments);
        }
        let check = elements(&container["readinessProbe"]["exec"]["command"]);
        Self {
            command: abbreviate(command),
            arguments: abbreviate(arguments),
            memory: string_at("/resources/requests/memory"),
            memory_limit: string_at("/resources/limits/memory"),
            cpu: string_at("/resources/requests/cpu"),
            health_path: string_at("/readinessProbe/httpGet/path"),
            health_command: abbreviate(check.iter().map(|word| text(word).to_owned()).collect()),
        }
    }
}
