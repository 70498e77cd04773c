//! Whether what stands somewhere can be believed: it counts only by who can have written it.

use crate::accounts;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Why something cannot be believed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Doubt {
    /// It is somebody else's.
    #[error("{path} belongs to {owner}")]
    Foreign { path: String, owner: String },
    /// It is missing, something else, or others may write it.
    #[error("{0}")]
    Unfit(String),
}

/// Whether nobody but these users can have put it there or can change it. A `kind` is a file or a directory.
pub(crate) fn guarded(path: &Path, owners: &[u32], kind: &str) -> Result<(), Doubt> {
    let name = path.display();
    let unfit = |why| Err(Doubt::Unfit(why));
    let metadata = match fs::symlink_metadata(path) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return unfit(format!("the {kind} {name} is missing: `idunn-provision target` makes it"));
        }
        Err(error) => return unfit(format!("{name} cannot be looked at: {error}")),
    };
    let fits = if kind == "directory" { metadata.is_dir() } else { metadata.is_file() };
    if !fits {
        let link = if metadata.is_symlink() { " but a link" } else { "" };
        return unfit(format!("{name} is no {kind}{link}"));
    }
    if !owners.contains(&metadata.uid()) {
        return Err(Doubt::Foreign { path: name.to_string(), owner: accounts::login(metadata.uid()) });
    }
    if metadata.mode() & 0o022 != 0 {
        return unfit(format!("others may write {name}: `chmod go-w {name}`"));
    }
    Ok(())
}
