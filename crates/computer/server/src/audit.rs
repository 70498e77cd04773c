//! Chooses the audit log: the one that the operator's policy defines, or else a gateway's default log.

use crate::config::Config;
use anyhow::{Context, Result};
use apiserver::audit::{self, WriteLog, WriteLogOptions};

/// The default log's directory in the state directory. Replicas do not share it.
const DIRECTORY: &str = "audit";

/// Opens the default log, if this server keeps one.
pub(super) fn open_default(config: &Config) -> Result<Option<WriteLog>> {
    let settings = &config.api.audit;
    if config.gateway.is_none() || !settings.default_log || settings.policy_and_log.is_some() {
        return Ok(None);
    }
    let mut options = WriteLogOptions::new(config.state_dir.join(DIRECTORY));
    options.max_bytes = settings.max_bytes;
    options.max_backups = settings.max_backups;
    WriteLog::open(&options).map(Some).context("cannot keep the audit log; fix its directory, or pass --no-audit-log")
}

/// Adds an account's request to the gateway to the API server's log.
pub(super) fn record(server: &apiserver::Server, action: gateway::Action) {
    let code = action.status.map_or(audit::CODE_CANCELLED, |status| status.as_u16());
    let mut event = audit::Action::new(action.did.to_string(), action.method, action.path, code);
    (event.address, event.target) = (Some(action.address), action.target);
    server.audit(event);
}
