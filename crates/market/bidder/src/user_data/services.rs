//! Reads the requests for an agent, a nested requester and guest tools from a cloud-config.

use market_protocol::bidder::guest::CONFIG_DIRECTORY;
use market_protocol::cloud_config::CloudConfig;
use market_protocol::guest_services::{
    ACCOUNT_CONFIG_PATH, AGENT_FILE_NAME, ASSOCIATION_FILE_NAME, AgentConfig, AssociationConfig,
};
use market_protocol::guest_tools::{CLI, REQUEST_DIRECTORY};
use market_protocol::{ErrorKind, Result};
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;

/// The agent unit of other implementations. They expect its program without asking for it.
const PEER_AGENT_UNIT: &str = "atirc-agent.service";
const PEER_AGENT_TOOL: &str = "atirc";

/// Checks the configuration files of both services.
pub(super) fn check(config: &CloudConfig) -> Result<()> {
    read(config, AGENT_FILE_NAME, AgentConfig::validate)?;
    read(config, ASSOCIATION_FILE_NAME, AssociationConfig::validate)?;
    Ok(())
}

/// Returns the names of the tools that the operator must have pinned.
pub(super) fn required_pins(config: &CloudConfig) -> BTreeSet<&str> {
    let mut names: BTreeSet<_> = config.file_paths().filter_map(|path| path.strip_prefix(REQUEST_DIRECTORY)).collect();
    if let Ok(Some(agent)) = read(config, AGENT_FILE_NAME, AgentConfig::validate)
        && agent.unit == PEER_AGENT_UNIT
    {
        names.insert(PEER_AGENT_TOOL);
    }
    // Another implementation's units pass flags that only its own program has. All other VMs get this program.
    let has_requester = config.has_file(&format!("{CONFIG_DIRECTORY}/{ASSOCIATION_FILE_NAME}"));
    if !has_requester || config.has_file(ACCOUNT_CONFIG_PATH) {
        names.remove(CLI);
    }
    names
}

fn read<T: DeserializeOwned>(config: &CloudConfig, name: &str, validate: fn(&T) -> Result<()>) -> Result<Option<T>> {
    let path = format!("{CONFIG_DIRECTORY}/{name}");
    if !config.has_file(&path) {
        return Ok(None);
    }
    let invalid = |cause: String| ErrorKind::InvalidRequest.error(format!("{name} is not valid: {cause:.128}"));
    let content = config.file(&path).ok_or_else(|| invalid("it must be plain JSON".into()))?;
    let settings = serde_json::from_str(content).map_err(|error| invalid(error.to_string()))?;
    validate(&settings).map_err(|error| invalid(error.message))?;
    Ok(Some(settings))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_implementations_units_need_its_programs() {
        let cli = ("/etc/socialweb-computer/guest-tools/socialweb-computer", "");
        let association = ("/etc/socialweb-guest-agent/association.json", "");
        let agent = |content| ("/etc/socialweb-guest-agent/agent.json", content);
        for (files, expected) in [
            (&[cli, ("/etc/socialweb-computer/guest-tools/gh", "")][..], &["gh"][..]),
            (&[cli, association], &[CLI]),
            (&[cli, association, (ACCOUNT_CONFIG_PATH, "")], &[]),
            (&[agent(r#"{"unit": "atirc-agent.service"}"#)], &["atirc"]),
            (&[agent(r#"{"unit": "other.service"}"#)], &[]),
        ] {
            let mut config = CloudConfig::default();
            for (path, content) in files {
                config.add_file(path, 0o644, content);
            }
            assert_eq!(Vec::from_iter(required_pins(&config)), expected, "{files:?}");
        }
    }
}
