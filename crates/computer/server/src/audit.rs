//! Chooses the audit log: the one that the operator's policy defines, or else the default log.

use crate::config::Config;
use anyhow::{Context, Result};
use apiserver::audit::{self, WriteLog, WriteLogOptions};

/// The default log's directory in the state directory. Replicas do not share it.
const DIRECTORY: &str = "audit";

/// Returns the default log, unless the flags replace or disable it. It starts when the server is set up for other
/// people, or admits an account.
pub(super) fn default_log(config: &Config) -> Result<Option<WriteLog>> {
    let settings = &config.api.audit;
    if !settings.default_log || settings.policy_and_log.is_some() {
        return Ok(None);
    }
    let mut options = WriteLogOptions::new(config.state_dir.join(DIRECTORY));
    options.max_bytes = settings.max_bytes;
    options.max_backups = settings.max_backups;
    let log = WriteLog::new(options);
    if config.is_shared() {
        start(&log)?;
    }
    Ok(Some(log))
}

/// Starts the default log, unless it has started.
pub(super) fn start(log: &WriteLog) -> Result<()> {
    log.start().context("cannot keep the audit log; fix its directory, or pass --no-audit-log")
}

/// Adds an account's request to the gateway to the API server's log.
pub(super) fn record(server: &apiserver::Server, action: gateway::Action) {
    let code = action.status.map_or(audit::CODE_CANCELLED, |status| status.as_u16());
    let mut event = audit::Action::new(action.did.to_string(), action.method, action.path, code);
    (event.address, event.target) = (Some(action.address), action.target);
    server.audit(event);
}
