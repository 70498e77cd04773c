//! The secret files of a request.

use crate::{Result, invalid};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeSet;

/// The sealed form of the files must fit in a record.
const MAX_BYTES: usize = 40 << 10;

/// A file that the VM fetches from the requester after it has booted. It is never published in clear.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SecretFile {
    /// An absolute path.
    pub path: String,
    /// The content.
    pub value: String,
    /// The permissions in octal, at most `0600`, which is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<String>,
}

impl std::fmt::Debug for SecretFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SecretFile").field("path", &self.path).finish_non_exhaustive()
    }
}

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
            if mode.as_ref().is_some_and(|mode| {
                mode.starts_with('+') || !u32::from_str_radix(mode, 8).is_ok_and(|mode| mode & !0o600 == 0)
            }) {
                return Err(invalid(format!("the mode of the secret {path} must be 0600 or 0400")));
            }
        }
        // A path cannot be both a file and a directory.
        let is_directory = |path: &String| paths.iter().any(|other| other.starts_with(&format!("{path}/")));
        match paths.iter().find(|path| is_directory(path)) {
            Some(path) => Err(invalid(format!("the secret {path} is also the directory of another secret"))),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use market_protocol::records::guest::Secrets;
    use market_protocol::sealing;

    fn file(path: &str, mode: Option<&str>, value: &str) -> SecretFile {
        SecretFile { path: path.into(), value: value.into(), mode: mode.map(String::from) }
    }

    #[test]
    fn mistakes_are_named_without_the_value() {
        for (paths, mode, expected) in [
            (&["etc/a"][..], None, "must be absolute"),
            (&["/etc/../a"], None, "must be absolute"),
            (&["/a", "/a"], None, "two secrets"),
            (&["/a/b", "/a"], None, "/a is also the directory"),
            (&["/a"], Some("0644"), "must be 0600 or 0400"),
        ] {
            let files: Vec<_> = paths.iter().map(|path| file(path, mode, "hunter2")).collect();
            let error = SecretFile::validate_all(&files).unwrap_err().message;
            assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn the_largest_secrets_can_be_sealed() {
        let overhead = json!([file("/a", None, "")]).to_string().len();
        let files = [file("/a", None, &"x".repeat(MAX_BYTES - overhead))];
        SecretFile::validate_all(&files).unwrap();
        sealing::seal_json(&sealing::Identity::generate().recipient(), &files, Secrets::MAX_CIPHERTEXT_BYTES).unwrap();
    }
}
