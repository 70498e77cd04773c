//! Chooses the audit log: the one that the flags define, or else a gateway's default log.

use crate::arguments::{AuditOptions, ServeOptions};
use anyhow::{Context, Result};
use apiserver::audit::{self, WriteLog, WriteLogOptions};
use std::path::Path;

/// The default log's directory in the state directory. Replicas do not share it.
const DIRECTORY: &str = "audit";

/// Returns the options of the log with the operator's policy, if there is one.
pub(super) fn policy_options(flags: &AuditOptions) -> Option<audit::Options> {
    let (policy, log) = (flags.audit_policy_file.clone()?, flags.audit_log_path.clone()?);
    let (max_bytes, max_backups) = rotation(flags);
    Some(audit::Options { max_bytes, max_backups, ..audit::Options::new(policy, log) })
}

/// Opens the default log, if this server keeps one.
pub(super) fn open_default(state_dir: &Path, options: &ServeOptions) -> Result<Option<WriteLog>> {
    let flags = &options.audit;
    if options.gateway.gateway_listen.is_none() || flags.no_audit_log || flags.audit_policy_file.is_some() {
        return Ok(None);
    }
    let mut log_options = WriteLogOptions::new(state_dir.join(DIRECTORY));
    (log_options.max_bytes, log_options.max_backups) = rotation(flags);
    WriteLog::open(&log_options)
        .map(Some)
        .context("cannot keep the audit log; fix its directory, or pass --no-audit-log")
}

/// The size at which a log is rotated, and the number of rotated files.
fn rotation(flags: &AuditOptions) -> (u64, usize) {
    (u64::from(flags.audit_log_maxsize) << 20, flags.audit_log_maxbackup.into())
}

/// Adds an account's request to the gateway to the API server's log.
pub(super) fn record(server: &apiserver::Server, action: gateway::Action) {
    let code = action.status.map_or(audit::CODE_CANCELLED, |status| status.as_u16());
    let mut event = audit::Action::new(action.did.to_string(), action.method, action.path, code);
    (event.address, event.target) = (Some(action.address), action.target);
    server.audit(event);
}
