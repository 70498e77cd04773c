//! The configuration of the audit log.

use apiserver::audit::{self};
use std::path::PathBuf;

/// The configuration of the audit log.
pub struct AuditConfig {
    /// The operator's policy file, and the file that its events are appended to.
    pub policy_and_log: Option<(PathBuf, PathBuf)>,
    /// Whether a server without a policy logs writes in the state directory, once it is shared with other people.
    pub default_log: bool,
    /// The size at which the log is rotated.
    pub max_bytes: u64,
    /// The number of rotated files to keep.
    pub max_backups: usize,
}

impl AuditConfig {
    /// Returns the options of the log with the operator's policy, if there is one.
    pub(crate) fn policy_options(&self) -> Option<audit::Options> {
        let (policy, log) = self.policy_and_log.clone()?;
        let defaults = audit::Options::new(policy, log);
        Some(audit::Options { max_bytes: self.max_bytes, max_backups: self.max_backups, ..defaults })
    }
}
