//! Determines which features of the bidder a cloud-config needs. A requester asks for a feature by writing a file.

use crate::Options;
use market_protocol::bidder::guest::{BIDDER_CONFIG_PATH, CONFIG_DIRECTORY};
use market_protocol::cloud_config::CloudConfig;
use market_protocol::guest_services::{AGENT_FILE_NAME, ASSOCIATION_FILE_NAME};
use market_protocol::{guest_secrets, terminal, tunnels};
use tokio::sync::watch;

/// The prefixes of the files that ask for a program that this bidder does not have, and that program.
const UNSUPPORTED_FILES: [(&str, &str); 1] = [("/etc/systemd/system/wootty-", "wootty")];
/// The script with which the guests of other implementations call `getSecrets`.
const PEER_SECRETS_SCRIPT_PATH: &str = "/usr/local/bin/setup-secrets.sh";
/// The settings of another implementation's node. It logs in to its cluster's vault with a workload token.
pub(super) const PEER_NODE_CONFIG_PATH: &str = "/etc/socialweb/node/join.json";

/// How an ordinary HTTP client reaches the issuer of workload tokens.
pub(crate) enum PublicIssuer {
    None,
    Direct,
    BehindRelay(watch::Receiver<ingress_relay::Status>),
}

impl PublicIssuer {
    pub(crate) fn of(options: &Options) -> Self {
        match (&options.public_url, &options.public_relay_status) {
            (None, _) => Self::None,
            (Some(_), None) => Self::Direct,
            (Some(_), Some(status)) => Self::BehindRelay(status.clone()),
        }
    }
}

/// The needs of user data that not every VM has.
#[derive(Debug)]
pub(super) struct Requirements {
    /// The purpose for which the requester fetches the issuer's keys over HTTP, if it does.
    issuer_purpose: Option<&'static str>,
    /// Whether the secrets are configured by another implementation, whose units wait for them.
    pub(super) needs_secrets_unit: bool,
}

impl Requirements {
    /// Reads the needs of `config`, or explains to the requester which of them no setting of this bidder can meet.
    pub(super) fn of(config: &CloudConfig) -> Result<Self, String> {
        super::services::check(config).map_err(|error| error.message)?;
        let mut secrets = None;
        for path in config.file_paths() {
            check_programs(path)?;
            let Some(name) = path.strip_prefix(CONFIG_DIRECTORY).and_then(|rest| rest.strip_prefix('/')) else {
                continue;
            };
            let content = config.file(path).unwrap_or_default();
            match name {
                guest_secrets::CONFIG_FILE_NAME => secrets = Some(read_secrets(content)?),
                tunnels::CONFIG_FILE_NAME => drop(tunnels::Config::parse(content).map_err(|error| error.message)?),
                terminal::CONFIG_FILE_NAME | AGENT_FILE_NAME | ASSOCIATION_FILE_NAME => {}
                // The bidder replaces its own file.
                _ if path == BIDDER_CONFIG_PATH => {}
                _ => {
                    return Err(format!("user_data writes {path:.128}, which this bidder's guest agent does not read"));
                }
            }
        }
        let allows_sealed = secrets.as_ref().is_some_and(guest_secrets::Config::allows_sealed);
        let issuer_purpose = if config.has_file(PEER_NODE_CONFIG_PATH) {
            Some("to join its cluster")
        } else {
            (config.has_file(PEER_SECRETS_SCRIPT_PATH) && !allows_sealed).then_some("to fetch its secrets")
        };
        Ok(Self { issuer_purpose, needs_secrets_unit: secrets.is_some_and(|secrets| secrets.contract.is_empty()) })
    }

    pub(super) fn check_issuer(&self, issuer: &PublicIssuer) -> Result<(), String> {
        let Some(purpose) = self.issuer_purpose else { return Ok(()) };
        let cause = match issuer {
            PublicIssuer::Direct => return Ok(()),
            PublicIssuer::BehindRelay(status) if *status.borrow() == ingress_relay::Status::Registered => return Ok(()),
            PublicIssuer::BehindRelay(_) => "is not connected to its ingress relay",
            PublicIssuer::None => {
                "has no public URL; its operator can give it one (CLI: set --ingress-relay or \
                                   --public-url)"
            }
        };
        Err(format!("the VM needs a token issuer that is reachable over HTTPS {purpose}, and this bidder {cause}"))
    }
}

fn check_programs(path: &str) -> Result<(), String> {
    match UNSUPPORTED_FILES.iter().find(|(prefix, _)| path.starts_with(prefix)) {
        Some((_, program)) => {
            Err(format!("user_data writes {path:.128}, which needs {program}; this bidder does not have it"))
        }
        None => Ok(()),
    }
}

fn read_secrets(content: &str) -> Result<guest_secrets::Config, String> {
    let name = guest_secrets::CONFIG_FILE_NAME;
    let secrets: guest_secrets::Config = serde_json::from_str(content)
        .map_err(|error| format!("{name} is not valid, or not plain JSON: {:.128}", error.to_string()))?;
    let fallback = secrets.fallback.as_str();
    if !["", guest_secrets::FALLBACK_SEALED].contains(&fallback) {
        return Err(format!("{name} asks for the fallback \"{fallback:.32}\"; this bidder has only \"sealed\""));
    }
    if secrets.ticket.is_none() && !secrets.allows_sealed() && !secrets.relies_on_script() {
        return Err(format!("{name} names no source of secrets that this bidder's guest agent supports"));
    }
    Ok(secrets)
}
