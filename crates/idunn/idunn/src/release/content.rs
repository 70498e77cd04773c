//! Copies, hashes, syncs and removes the files of a release.

use super::Manifest;
use crate::config::document::text::RelativePath;
use crate::system::disk::{LimitedWriter, WriteBudget};
use crate::util::parallel::parallel_map;
use idunn_runtime::Digest;
use ring::digest::{Context, SHA256};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Component, Path, PathBuf};

/// The name of the manifest in a release.
pub(crate) const MANIFEST: &str = ".idunn-release.json";
pub(super) const MAX_DEPTH: usize = 64;
const SYNC_THREADS: usize = 16;
const MAX_MANIFEST_BYTES: u64 = 16 << 20;

/// Copies a file or directory and returns its digest. The copy belongs to the current user and is not writable by
/// others. Symlinks are preserved and must stay within the tree.
pub(super) fn copy(source: &Path, destination: &Path, executable: bool, budget: &WriteBudget) -> io::Result<Digest> {
    let metadata = fs::symlink_metadata(source)?;
    if metadata.is_file() {
        return copy_file(source, destination, executable, budget);
    }
    let mut listing = Vec::new();
    copy_tree(source, destination, "", None, &mut listing, budget)?;
    Ok(listing_digest(listing))
}

/// Like [`copy`], for a directory in which exactly `members` become executable.
pub(super) fn copy_with_executables(
    source: &Path,
    destination: &Path,
    members: &BTreeSet<RelativePath>,
    budget: &WriteBudget,
) -> io::Result<Digest> {
    let mut remaining: BTreeSet<&str> = members.iter().map(RelativePath::as_str).collect();
    let mut listing = Vec::new();
    copy_tree(source, destination, "", Some(&remaining), &mut listing, budget)?;
    for (path, description) in &listing {
        if description.starts_with(file_type_label(true)) {
            remaining.remove(path.as_str());
        }
    }
    if let Some(member) = remaining.first() {
        return Err(io::Error::other(format!(
            "`executable_members` lists {member}, which is missing or not a regular file"
        )));
    }
    Ok(listing_digest(listing))
}

/// Computes the same digest as [`copy`] without copying.
pub(crate) fn digest(path: &Path) -> io::Result<Digest> {
    if fs::symlink_metadata(path)?.is_file() {
        return copy_and_hash(path, &mut io::sink());
    }
    let mut listing = Vec::new();
    list_tree(path, "", &mut listing)?;
    Ok(listing_digest(listing))
}

/// The path and the `TYPE DIGEST` text of each file. Each becomes one hashed line, so names must not contain newlines.
type FileListing = Vec<(String, String)>;

fn listing_digest(mut listing: FileListing) -> Digest {
    listing.sort();
    let lines: String = listing.into_iter().map(|(path, description)| format!("{description} {path}\n")).collect();
    Digest::of(lines)
}

fn copy_tree(
    source: &Path,
    destination: &Path,
    prefix: &str,
    executables: Option<&BTreeSet<&str>>,
    listing: &mut FileListing,
    budget: &WriteBudget,
) -> io::Result<()> {
    fs::create_dir(destination)?;
    for_each_entry(source, prefix, |name, path| {
        let (from, to) = (source.join(name), destination.join(name));
        let metadata = fs::symlink_metadata(&from)?;
        if metadata.is_dir() {
            return copy_tree(&from, &to, &path, executables, listing, budget);
        }
        if metadata.is_symlink() {
            let target = read_internal_link(&from, &path)?;
            symlink(&target, &to)?;
            listing.push((path, format!("link {}", Digest::of(target.as_os_str().as_bytes()))));
            return Ok(());
        }
        let executable = executables.map_or(is_executable(&metadata), |paths| paths.contains(path.as_str()));
        let digest = copy_file(&from, &to, executable, budget)?;
        listing.push((path, format!("{} {digest}", file_type_label(executable))));
        Ok(())
    })?;
    fs::set_permissions(destination, Permissions::from_mode(0o755))
}

fn list_tree(root: &Path, prefix: &str, listing: &mut FileListing) -> io::Result<()> {
    for_each_entry(root, prefix, |name, path| {
        let from = root.join(name);
        let metadata = fs::symlink_metadata(&from)?;
        if metadata.is_dir() {
            return list_tree(&from, &path, listing);
        }
        let description = if metadata.is_symlink() {
            format!("link {}", Digest::of(read_internal_link(&from, &path)?.as_os_str().as_bytes()))
        } else {
            format!("{} {}", file_type_label(is_executable(&metadata)), copy_and_hash(&from, &mut io::sink())?)
        };
        listing.push((path, description));
        Ok(())
    })
}

fn for_each_entry(
    directory: &Path,
    prefix: &str,
    mut visit: impl FnMut(&OsString, String) -> io::Result<()>,
) -> io::Result<()> {
    if prefix.matches('/').count() >= MAX_DEPTH {
        return Err(io::Error::other(format!("{prefix} is too deep")));
    }
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        let text = name.to_str().filter(|text| !text.contains('\n'));
        let text = text.ok_or_else(|| {
            io::Error::other(format!("{prefix}: the name {name:?} is not UTF-8 or contains a newline"))
        })?;
        let path = if prefix.is_empty() { text.to_owned() } else { format!("{prefix}/{text}") };
        visit(&name, path)?;
    }
    Ok(())
}

/// Reads a symlink and checks that it stays within the tree.
fn read_internal_link(link: &Path, path: &str) -> io::Result<std::path::PathBuf> {
    let target = fs::read_link(link)?;
    let mut depth = path.matches('/').count();
    for part in target.components() {
        depth = match part {
            Component::Normal(_) => Some(depth + 1),
            Component::CurDir => Some(depth),
            Component::ParentDir => depth.checked_sub(1),
            Component::RootDir | Component::Prefix(_) => None,
        }
        .ok_or_else(|| io::Error::other(format!("the symlink {path} points outside its tree")))?;
    }
    Ok(target)
}

fn copy_file(source: &Path, destination: &Path, executable: bool, budget: &WriteBudget) -> io::Result<Digest> {
    let mode = if executable { 0o555 } else { 0o444 };
    let file = File::options().write(true).create_new(true).mode(0o600).open(destination)?;
    let mut file = LimitedWriter { file, budget };
    let digest = copy_and_hash(source, &mut file)?;
    file.file.set_permissions(Permissions::from_mode(mode))?;
    Ok(digest)
}

fn copy_and_hash(source: &Path, to: &mut impl Write) -> io::Result<Digest> {
    // Without `NONBLOCK`, opening a FIFO would block forever.
    let flags = rustix::fs::OFlags::NONBLOCK | rustix::fs::OFlags::NOFOLLOW;
    let mut file = File::options().read(true).custom_flags(flags.bits().cast_signed()).open(source)?;
    if !file.metadata()?.is_file() {
        return Err(io::Error::other(format!("{} is not a regular file", source.display())));
    }
    let mut context = Context::new(&SHA256);
    let mut buffer = vec![0; 128 * 1024];
    loop {
        let bytes_read = file.read(&mut buffer)?;
        if bytes_read == 0 {
            break;
        }
        context.update(&buffer[..bytes_read]);
        to.write_all(&buffer[..bytes_read])?;
    }
    Ok(Digest::from_bytes(context.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")))
}

fn is_executable(metadata: &fs::Metadata) -> bool {
    metadata.permissions().mode() & 0o100 != 0
}

fn file_type_label(executable: bool) -> &'static str {
    if executable { "program" } else { "file" }
}

/// Returns the manifest if it matches the release ID and every artifact matches the manifest.
pub(super) fn verify(directory: &Path, release: &Digest) -> Option<Manifest> {
    let mut text = Vec::new();
    File::open(directory.join(MANIFEST)).ok()?.take(MAX_MANIFEST_BYTES).read_to_end(&mut text).ok()?;
    if Digest::of(&text) != *release {
        return None;
    }
    let manifest: Manifest = serde_json::from_slice(&text).ok()?;
    let is_intact = |artifact: &super::ManifestArtifact| {
        digest(&directory.join(artifact.destination.as_str())).is_ok_and(|digest| digest == artifact.digest)
    };
    manifest.artifacts.iter().all(is_intact).then_some(manifest)
}

/// Fsyncs a file or tree. `syncfs` would also wait for unrelated writes.
pub(super) fn sync(path: &Path) -> io::Result<()> {
    let mut entries = Vec::new();
    list_unsynced(path, &mut entries)?;
    // The file system can commit concurrent calls together.
    parallel_map(&entries, SYNC_THREADS, |entry| durable_files::sync(entry)).into_iter().collect()
}

fn list_unsynced(path: &Path, entries: &mut Vec<PathBuf>) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            list_unsynced(&entry?.path(), entries)?;
        }
    }
    // Syncing a directory also persists its symlinks. A file with several links is shared with an installed release.
    if metadata.is_dir() || metadata.is_file() && metadata.nlink() == 1 {
        entries.push(path.to_owned());
    }
    Ok(())
}

/// Removes a file or tree if it exists, even if it is read-only.
pub fn remove(path: &Path) -> io::Result<()> {
    let ignore_missing = |result: io::Result<()>| match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    };
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => {
            if !crate::system::command::is_root() {
                make_writable(path)?;
            }
            ignore_missing(os_linux::tree::remove(path))
        }
        Ok(_) => ignore_missing(fs::remove_file(path)),
        Err(error) => ignore_missing(Err(error)),
    }
}

fn make_writable(directory: &Path) -> io::Result<()> {
    fs::set_permissions(directory, Permissions::from_mode(0o700))?;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            make_writable(&entry.path())?;
        }
    }
    Ok(())
}
