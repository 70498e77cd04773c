//! The files that a VM fetches from the requester after it has booted.

use crate::{Result, SecretFile, invalid};
use serde_json::json;
use std::collections::BTreeSet;

/// The vault entry that holds the files as JSON.
pub(crate) const VAULT_ENTRY: &str = "secrets";
/// The sealed form of the files must fit in a record.
const MAX_BYTES: usize = 40 << 10;

impl SecretFile {
    /// Checks the secrets of one VM without contacting any server. The error never quotes a value.
    pub fn validate_all(files: &[Self]) -> Result<()> {
        if json!(files).to_string().len() > MAX_BYTES {
            return Err(invalid(format!("the secrets are larger than {} KiB as JSON", MAX_BYTES >> 10)));
        }
        let mut paths = BTreeSet::new();
        for Self { path, mode, .. } in files {
            let is_normal = |segment: &str| !matches!(segment, "" | "." | "..") && !segment.contains(char::is_control);
            if !path.strip_prefix('/').is_some_and(|relative| relative.split('/').all(is_normal)) {
                return Err(invalid(format!("the secret's path {path:?} must be absolute, without `.` or `..`")));
            }
            if !paths.insert(path) {
                return Err(invalid(format!("two secrets have the path {path}")));
            }
            if mode.as_ref().is_some_and(|mode| !u32::from_str_radix(mode, 8).is_ok_and(|mode| mode & !0o600 == 0)) {
                return Err(invalid(format!("the mode of the secret {path} must be 0600 or 0400")));
            }
        }
        Ok(())
    }
}
