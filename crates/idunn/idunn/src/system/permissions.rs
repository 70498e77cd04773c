//! Checks the owner and mode of a path before its content is trusted.

use crate::system::accounts;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UntrustedPathError {
    /// The owner is not a trusted user.
    #[error("{path} belongs to {owner}")]
    WrongOwner { path: String, owner: String },
    /// The path is missing, has the wrong type, or is writable by other users.
    #[error("{0}")]
    Invalid(String),
}

/// Checks that only `owners` can write to `path`. `kind` is `"file"` or `"directory"`.
pub(crate) fn check_permissions(path: &Path, owners: &[u32], kind: &str) -> Result<(), UntrustedPathError> {
    let name = path.display();
    let invalid = |reason| Err(UntrustedPathError::Invalid(reason));
    let metadata = match fs::symlink_metadata(path) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return invalid(format!("the {kind} {name} is missing: `idunn-provision target` creates it"));
        }
        Err(error) => return invalid(format!("cannot stat {name}: {error}")),
    };
    let has_expected_type = if kind == "directory" { metadata.is_dir() } else { metadata.is_file() };
    if !has_expected_type {
        let symlink_note = if metadata.is_symlink() { " but a symlink" } else { "" };
        return invalid(format!("{name} is not a {kind}{symlink_note}"));
    }
    if !owners.contains(&metadata.uid()) {
        return Err(UntrustedPathError::WrongOwner { path: name.to_string(), owner: accounts::login(metadata.uid()) });
    }
    if metadata.mode() & 0o022 != 0 {
        return invalid(format!("others may write {name}: `chmod go-w {name}`"));
    }
    Ok(())
}
