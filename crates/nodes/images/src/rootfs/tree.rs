//! The directory tree that results from applying layers in order. It does no I/O and never recurses.

use std::collections::BTreeMap;

use oci::Error;
use oci::layer::{Entry, Kind, Metadata};

pub(super) const ROOT: usize = 0;
const MAX_NAME_BYTES: usize = 255;
const MAX_SYMLINKS: usize = 40;
/// Maximum estimated memory usage of a tree.
const MAX_METADATA_BYTES: usize = 512 << 20;
/// Estimated memory of an entry besides its strings, of a directory's map, and of an extended attribute.
const ENTRY_BYTES: usize = 256;
const DIRECTORY_BYTES: usize = 512;
const XATTR_BYTES: usize = 128;
/// Maximum number of path components to resolve per image. It limits the time spent on long chains of symbolic links.
const MAX_LOOKUPS: usize = 50_000_000;

pub(super) struct Inode {
    /// Never [`Kind::HardLink`].
    pub(super) kind: Kind,
    pub(super) metadata: Metadata,
    /// The first block of a regular file.
    pub(super) first_block: u32,
    pub(super) parent: usize,
    pub(super) children: BTreeMap<Vec<u8>, Child>,
    /// The last layer that removed the entries of lower layers from this directory.
    opaque_in_layer: u32,
}

#[derive(Clone, Copy)]
pub(super) struct Child {
    pub(super) inode: usize,
    /// The last layer that wrote this entry or anything below it. Whiteouts affect only lower layers.
    layer: u32,
}

pub(super) struct Tree {
    /// Includes inodes that are no longer reachable from [`ROOT`].
    pub(super) inodes: Vec<Inode>,
    current_layer: u32,
    metadata_bytes: usize,
    lookup_count: usize,
}

/// How path resolution handles a missing directory.
#[derive(Clone, Copy, PartialEq)]
enum IfMissing {
    Create,
    Fail,
}

impl Tree {
    pub(super) fn new() -> Self {
        let mut tree = Self { inodes: Vec::new(), current_layer: 0, metadata_bytes: 0, lookup_count: 0 };
        tree.create_inode(ROOT, Kind::Directory, implied_directory(), 0);
        tree
    }

    pub(super) fn begin_layer(&mut self) {
        self.current_layer += 1;
    }

    /// Applies an entry. The content of a regular file starts at `first_block`.
    pub(super) fn apply(&mut self, Entry { path, kind, metadata }: Entry, first_block: u32) -> Result<(), Error> {
        let xattr_bytes: usize =
            metadata.xattrs.iter().map(|(name, value)| XATTR_BYTES + name.len() + value.len()).sum();
        self.metadata_bytes += xattr_bytes;
        if path.is_empty() {
            self.inodes[ROOT].metadata = metadata;
            return Ok(());
        }
        let (parent, name) = self.resolve_parent(&path, IfMissing::Create)?;
        if name == b".wh..wh..opq" {
            self.make_opaque(parent);
            return Ok(());
        }
        if let Some(deleted_name) = name.strip_prefix(b".wh.") {
            self.apply_whiteout(parent, deleted_name);
            return Ok(());
        }
        let existing = self.inodes[parent].children.get(name).map(|child| child.inode);
        let inode = match (kind, existing) {
            // overlayfs would read this device as a whiteout.
            (Kind::CharDevice(0, 0), _) => {
                self.inodes[parent].children.remove(name);
                return Ok(());
            }
            (Kind::Directory, Some(inode)) if self.inodes[inode].kind == Kind::Directory => {
                self.inodes[inode].metadata = metadata;
                inode
            }
            (Kind::HardLink(target), _) => {
                let (directory, name) = self.resolve_parent(&target, IfMissing::Fail)?;
                let inode = self.inodes[directory].children.get(name).map(|child| child.inode);
                let file = inode.filter(|inode| self.inodes[*inode].kind != Kind::Directory);
                file.ok_or_else(|| invalid(&path, "is a hard link to a directory or a missing file"))?
            }
            (kind, _) => self.create_inode(parent, kind, metadata, first_block),
        };
        self.link(parent, name, inode)
    }

    /// Returns the directory and the last component of a path. Symbolic links resolve within the tree.
    fn resolve_parent<'p>(&mut self, path: &'p [u8], if_missing: IfMissing) -> Result<(usize, &'p [u8]), Error> {
        let mut components = path.rsplit(|byte| *byte == b'/');
        let file_name = components.next().unwrap_or_default();
        let mut pending: Vec<_> = components.map(<[u8]>::to_vec).collect();
        let (mut directory, mut symlink_count) = (ROOT, 0);
        while let Some(name) = pending.pop() {
            self.lookup_count += 1;
            if self.lookup_count > MAX_LOOKUPS {
                return Err(Error::TooLarge("the number of path components in the image"));
            }
            let child = self.inodes[directory].children.get(&name).copied();
            match (name.as_slice(), child.map(|child| (child.inode, &self.inodes[child.inode].kind))) {
                (b"" | b".", _) => {}
                (b"..", _) => directory = self.inodes[directory].parent,
                (_, Some((inode, Kind::Directory))) => {
                    if if_missing == IfMissing::Create {
                        self.inodes[directory].children.insert(name, Child { inode, layer: self.current_layer });
                    }
                    directory = inode;
                }
                (_, Some((_, Kind::Symlink(target)))) => {
                    symlink_count += 1;
                    if symlink_count > MAX_SYMLINKS {
                        return Err(invalid(path, "has too many levels of symbolic links"));
                    }
                    if target.starts_with(b"/") {
                        directory = ROOT;
                    }
                    pending.extend(target.rsplit(|byte| *byte == b'/').map(<[u8]>::to_vec));
                }
                _ if if_missing == IfMissing::Create && child.is_none_or(|file| file.layer < self.current_layer) => {
                    let inode = self.create_inode(directory, Kind::Directory, implied_directory(), 0);
                    self.link(directory, &name, inode)?;
                    directory = inode;
                }
                _ => return Err(invalid(path, "is not in a directory")),
            }
        }
        Ok((directory, file_name))
    }

    fn create_inode(&mut self, parent: usize, kind: Kind, metadata: Metadata, first_block: u32) -> usize {
        self.metadata_bytes += match &kind {
            Kind::Symlink(target) => target.len(),
            Kind::Directory => DIRECTORY_BYTES,
            _ => 0,
        };
        self.inodes.push(Inode { kind, metadata, first_block, parent, children: BTreeMap::new(), opaque_in_layer: 0 });
        self.inodes.len() - 1
    }

    fn link(&mut self, directory: usize, name: &[u8], inode: usize) -> Result<(), Error> {
        self.metadata_bytes += ENTRY_BYTES + name.len();
        if self.metadata_bytes > MAX_METADATA_BYTES {
            return Err(Error::TooLarge("the metadata of the image's files"));
        }
        if name.len() > MAX_NAME_BYTES {
            return Err(Error::TooLarge("a file name in a layer"));
        }
        self.inodes[directory].children.insert(name.to_vec(), Child { inode, layer: self.current_layer });
        Ok(())
    }

    fn apply_whiteout(&mut self, directory: usize, name: &[u8]) {
        match self.inodes[directory].children.get(name) {
            Some(child) if child.layer == self.current_layer => self.make_opaque(child.inode),
            _ => {
                self.inodes[directory].children.remove(name);
            }
        }
    }

    /// Removes everything that lower layers have put below a directory.
    fn make_opaque(&mut self, directory: usize) {
        let mut pending = vec![directory];
        while let Some(index) = pending.pop() {
            let inode = &mut self.inodes[index];
            if std::mem::replace(&mut inode.opaque_in_layer, self.current_layer) != self.current_layer {
                inode.children.retain(|_, child| child.layer == self.current_layer);
                pending.extend(inode.children.values().map(|child| child.inode));
            }
        }
    }
}

/// The attributes of a directory that has no entry in any layer.
fn implied_directory() -> Metadata {
    Metadata { mode: 0o755, ..Metadata::default() }
}

fn invalid(path: &[u8], problem: &str) -> Error {
    Error::Malformed(format!("the layer entry {:?} {problem}", String::from_utf8_lossy(path)))
}
