//! Files and trees: copied plainly, digested, and removed whoever may write them.

use super::Manifest;
use crate::disk::{Modest, Room};
use idunn_runtime::Digest;
use ring::digest::{Context, SHA256};
use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Component, Path};

/// The name of the manifest in a release.
pub const MANIFEST: &str = ".idunn-release.json";
/// How deep a tree may be.
const DEPTH: usize = 64;
/// The longest manifest that is read.
const MANIFEST_BYTES: u64 = 16 << 20;

/// Copies a file or a tree to a new place and gives its digest. Copies belong to whoever runs this, and nobody else can
/// write them. Links stay as they are, and must stay within the tree.
pub(super) fn copy(source: &Path, destination: &Path, executable: bool, room: &Room) -> io::Result<Digest> {
    let metadata = fs::symlink_metadata(source)?;
    if metadata.is_file() {
        return copy_file(source, destination, executable, room);
    }
    let mut list = Vec::new();
    copy_tree(source, destination, "", &mut list, room)?;
    Ok(digest_of(list))
}

/// The digest that [`copy`] would give, of what is there already.
pub(crate) fn digest(path: &Path) -> io::Result<Digest> {
    if fs::symlink_metadata(path)?.is_file() {
        return copy_content(path, &mut io::sink());
    }
    let mut list = Vec::new();
    list_tree(path, "", &mut list)?;
    Ok(digest_of(list))
}

/// A line for each file: what it is, what it holds, where it is. Names with line ends would make lines of their own.
type List = Vec<(String, String)>;

fn digest_of(mut list: List) -> Digest {
    list.sort();
    let lines: String = list.into_iter().map(|(path, facts)| format!("{facts} {path}\n")).collect();
    Digest::of(lines)
}

fn copy_tree(source: &Path, destination: &Path, below: &str, list: &mut List, room: &Room) -> io::Result<()> {
    fs::create_dir(destination)?;
    for_each(source, below, |name, path| {
        let (from, to) = (source.join(name), destination.join(name));
        let metadata = fs::symlink_metadata(&from)?;
        if metadata.is_dir() {
            return copy_tree(&from, &to, &path, list, room);
        }
        if metadata.is_symlink() {
            let target = inner_link(&from, &path)?;
            symlink(&target, &to)?;
            list.push((path, format!("link {}", Digest::of(target.as_os_str().as_bytes()))));
            return Ok(());
        }
        let executable = is_executable(&metadata);
        let digest = copy_file(&from, &to, executable, room)?;
        list.push((path, format!("{} {digest}", kind(executable))));
        Ok(())
    })?;
    fs::set_permissions(destination, Permissions::from_mode(0o755))
}

fn list_tree(root: &Path, below: &str, list: &mut List) -> io::Result<()> {
    for_each(root, below, |name, path| {
        let from = root.join(name);
        let metadata = fs::symlink_metadata(&from)?;
        if metadata.is_dir() {
            return list_tree(&from, &path, list);
        }
        let facts = if metadata.is_symlink() {
            format!("link {}", Digest::of(inner_link(&from, &path)?.as_os_str().as_bytes()))
        } else {
            format!("{} {}", kind(is_executable(&metadata)), copy_content(&from, &mut io::sink())?)
        };
        list.push((path, facts));
        Ok(())
    })
}

fn for_each(
    directory: &Path,
    below: &str,
    mut each: impl FnMut(&OsString, String) -> io::Result<()>,
) -> io::Result<()> {
    if below.matches('/').count() >= DEPTH {
        return Err(io::Error::other(format!("{below} is too deep")));
    }
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        let text = name.to_str().filter(|text| !text.contains('\n'));
        let text = text.ok_or_else(|| io::Error::other(format!("{below}: the name {name:?} is not plain text")))?;
        let path = if below.is_empty() { text.to_owned() } else { format!("{below}/{text}") };
        each(&name, path)?;
    }
    Ok(())
}

/// Where a link leads, if that is within the tree that it is in.
fn inner_link(link: &Path, path: &str) -> io::Result<std::path::PathBuf> {
    let target = fs::read_link(link)?;
    let mut depth = path.matches('/').count();
    for part in target.components() {
        depth = match part {
            Component::Normal(_) => Some(depth + 1),
            Component::CurDir => Some(depth),
            Component::ParentDir => depth.checked_sub(1),
            Component::RootDir | Component::Prefix(_) => None,
        }
        .ok_or_else(|| io::Error::other(format!("the link {path} leads out of its tree")))?;
    }
    Ok(target)
}

fn copy_file(source: &Path, destination: &Path, executable: bool, room: &Room) -> io::Result<Digest> {
    let mode = if executable { 0o555 } else { 0o444 };
    let file = File::options().write(true).create_new(true).mode(0o600).open(destination)?;
    let mut file = Modest { file, room };
    let digest = copy_content(source, &mut file)?;
    file.file.set_permissions(Permissions::from_mode(mode))?;
    Ok(digest)
}

fn copy_content(source: &Path, to: &mut impl Write) -> io::Result<Digest> {
    // A pipe would wait for its writer for ever.
    let flags = rustix::fs::OFlags::NONBLOCK | rustix::fs::OFlags::NOFOLLOW;
    let mut file = File::options().read(true).custom_flags(flags.bits().cast_signed()).open(source)?;
    if !file.metadata()?.is_file() {
        return Err(io::Error::other(format!("{} is no file", source.display())));
    }
    let mut context = Context::new(&SHA256);
    let mut buffer = vec![0; 128 * 1024];
    loop {
        let count = file.read(&mut buffer)?;
        if count == 0 {
            break;
        }
        context.update(&buffer[..count]);
        to.write_all(&buffer[..count])?;
    }
    Ok(Digest::from_bytes(context.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")))
}

fn is_executable(metadata: &fs::Metadata) -> bool {
    metadata.permissions().mode() & 0o100 != 0
}

fn kind(executable: bool) -> &'static str {
    if executable { "program" } else { "file" }
}

/// The manifest of a release whose every artifact is what was sealed.
pub(super) fn verify(directory: &Path, release: &Digest) -> Option<Manifest> {
    let mut text = Vec::new();
    File::open(directory.join(MANIFEST)).ok()?.take(MANIFEST_BYTES).read_to_end(&mut text).ok()?;
    if Digest::of(&text) != *release {
        return None;
    }
    let manifest: Manifest = serde_json::from_slice(&text).ok()?;
    let sound = |artifact: &super::Sealed| {
        digest(&directory.join(artifact.destination.as_str())).is_ok_and(|digest| digest == artifact.digest)
    };
    manifest.artifacts.iter().all(sound).then_some(manifest)
}

/// Brings a file or a tree to the disk. The whole file system would take as long as whatever else is written there.
pub(super) fn sync(path: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            sync(&entry?.path())?;
        }
    }
    // A link is part of its directory.
    if metadata.is_dir() || metadata.is_file() { File::open(path)?.sync_all() } else { Ok(()) }
}

/// Removes a file or a tree, also one that is read-only. What is not there is a success.
///
/// # Errors
/// When something cannot be removed.
pub fn remove(path: &Path) -> io::Result<()> {
    let gone = |result: io::Result<()>| match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    };
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => {
            if !crate::command::is_root() {
                open_up(path)?;
            }
            gone(os_linux::tree::remove(path))
        }
        Ok(_) => gone(fs::remove_file(path)),
        Err(error) => gone(Err(error)),
    }
}

fn open_up(directory: &Path) -> io::Result<()> {
    fs::set_permissions(directory, Permissions::from_mode(0o700))?;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            open_up(&entry.path())?;
        }
    }
    Ok(())
}
