//! Git LFS: finds pointer files and replaces them with their verified content.

use super::SourceError;
use super::git::Git;
use crate::config::document::text::{Revision, Sha256};
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

const HEADER: &str = "version https://git-lfs.github.com/spec/v1\n";
/// Only files with a size in this range, in bytes, can be pointers.
const POINTER_SIZE_RANGE: std::ops::Range<u64> = 100..1024;

/// A file that stands for a Git LFS object.
pub(crate) struct Pointer {
    pub(crate) path: PathBuf,
    pub(crate) oid: Sha256,
    size: u64,
}

impl Pointer {
    fn parse(path: PathBuf, content: &[u8]) -> Option<Self> {
        let fields = std::str::from_utf8(content).ok()?.strip_prefix(HEADER)?;
        let field = |prefix: &str| fields.lines().find_map(|line| line.strip_prefix(prefix));
        Some(Self { path, oid: field("oid sha256:")?.parse().ok()?, size: field("size ")?.parse().ok()? })
    }
}

/// Lists the pointer files below `tree`, with paths relative to it. Follows no symbolic link.
pub(crate) fn pointers(tree: &Path) -> io::Result<Vec<Pointer>> {
    let (mut pointers, mut directories) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(tree.join(&directory))? {
            let entry = entry?;
            let (path, metadata) = (directory.join(entry.file_name()), entry.metadata()?);
            if metadata.is_dir() {
                directories.push(path);
            } else if metadata.is_file() && POINTER_SIZE_RANGE.contains(&metadata.len()) {
                pointers.extend(Pointer::parse(path, &fs::read(entry.path())?));
            }
        }
    }
    Ok(pointers)
}

/// Replaces the pointers in the unpacked `tree` of a commit, and subtracts their sizes from `remaining_bytes`.
pub(super) fn resolve(
    git: &Git<'_>,
    commit: &Revision,
    tree: &Path,
    remaining_bytes: &mut u64,
) -> Result<(), SourceError> {
    let pointers = pointers(tree).map_err(SourceError::io("cannot list the Git LFS files"))?;
    if pointers.is_empty() {
        return Ok(());
    }
    *remaining_bytes = pointers
        .iter()
        .try_fold(*remaining_bytes, |remaining_bytes, pointer| remaining_bytes.checked_sub(pointer.size))
        .ok_or_else(|| SourceError::Refused("the Git LFS files exceed `repository.maximum_mebibytes`".to_owned()))?;
    git.fetch_lfs(commit)?;
    for Pointer { path, oid, size } in pointers {
        let (file, mut object) = (tree.join(&path), git.lfs_object(oid.as_str())?.take(size));
        let digest = File::create(&file)
            .and_then(|mut file| io::copy(&mut object, &mut file))
            .and_then(|_| crate::release::digest(&file));
        if digest.map_err(SourceError::io(format!("cannot write {}", path.display())))? != oid.digest() {
            return Err(SourceError::Refused(format!(
                "the Git LFS object of {} is missing or corrupt",
                path.display()
            )));
        }
    }
    Ok(())
}
