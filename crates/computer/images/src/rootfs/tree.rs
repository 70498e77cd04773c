//! The directory tree that results from applying layers in order. It does no I/O and never recurses.

use std::collections::BTreeMap;

use oci::Error;
use oci::layer::{Entry, Kind, Metadata};

pub(super) const ROOT: usize = 0;
const MAX_NAME_BYTES: usize = 255;
const MAX_SYMLINKS: usize = 40;
/// Bounds the memory of a tree.
const MAX_METADATA_BYTES: usize = 512 << 20;
/// Estimated memory of an entry besides its strings, of a directory's map, and of an extended attribute.
const ENTRY_BYTES: usize = 256;
const DIRECTORY_BYTES: usize = 512;
const XATTR_BYTES: usize = 128;
/// Bounds the time that chains of long symbolic links can take.
const MAX_LOOKUPS: usize = 50_000_000;

pub(super) struct Inode {
    /// Never [`Kind::HardLink`].
    pub(super) kind: Kind,
    pub(super) metadata: Metadata,
    /// The first block of a regular file.
    pub(super) block: u32,
    pub(super) parent: usize,
    pub(super) children: BTreeMap<Vec<u8>, Child>,
    /// The last layer that removed the entries of lower layers from this directory.
    opaque_in: u32,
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
    layer: u32,
    metadata_bytes: usize,
    lookups: usize,
}

/// How path resolution handles a missing directory.
#[derive(Clone, Copy, PartialEq)]
enum Missing {
    Create,
    Fail,
}

impl Tree {
    pub(super) fn new() -> Self {
        let mut tree = Self { inodes: Vec::new(), layer: 0, metadata_bytes: 0, lookups: 0 };
        tree.create(ROOT, Kind::Directory, implied_directory(), 0);
        tree
    }

    pub(super) fn begin_layer(&mut self) {
        self.layer += 1;
    }

    /// Applies an entry. The content of a regular file starts at `block`.
    pub(super) fn apply(&mut self, Entry { path, kind, metadata }: Entry, block: u32) -> Result<(), Error> {
        let xattrs: usize = metadata.xattrs.iter().map(|(name, value)| XATTR_BYTES + name.len() + value.len()).sum();
        self.metadata_bytes += xattrs;
        if path.is_empty() {
            self.inodes[ROOT].metadata = metadata;
            return Ok(());
        }
        let (parent, name) = self.resolve_parent(&path, Missing::Create)?;
        if name == b".wh..wh..opq" {
            self.make_opaque(parent);
            return Ok(());
        }
        if let Some(hidden) = name.strip_prefix(b".wh.") {
            self.white_out(parent, hidden);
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
                let (directory, name) = self.resolve_parent(&target, Missing::Fail)?;
                let inode = self.inodes[directory].children.get(name).map(|child| child.inode);
                let file = inode.filter(|inode| self.inodes[*inode].kind != Kind::Directory);
                file.ok_or_else(|| invalid(&path, "is a hard link to a directory or a missing file"))?
            }
            (kind, _) => self.create(parent, kind, metadata, block),
        };
        self.link(parent, name, inode)
    }

    /// Returns the directory and the last component of a path. Symbolic links resolve within the tree.
    fn resolve_parent<'p>(&mut self, path: &'p [u8], missing: Missing) -> Result<(usize, &'p [u8]), Error> {
        let mut components = path.rsplit(|byte| *byte == b'/');
        let last = components.next().unwrap_or_default();
        let mut pending: Vec<_> = components.map(<[u8]>::to_vec).collect();
        let (mut directory, mut symlinks) = (ROOT, 0);
        while let Some(name) = pending.pop() {
            self.lookups += 1;
            if self.lookups > MAX_LOOKUPS {
                return Err(Error::TooLarge("the number of path components in the image"));
            }
            let child = self.inodes[directory].children.get(&name).copied();
            match (name.as_slice(), child.map(|child| (child.inode, &self.inodes[child.inode].kind))) {
                (b"" | b".", _) => {}
                (b"..", _) => directory = self.inodes[directory].parent,
                (_, Some((inode, Kind::Directory))) => {
                    if missing == Missing::Create {
                        self.inodes[directory].children.insert(name, Child { inode, layer: self.layer });
                    }
                    directory = inode;
                }
                (_, Some((_, Kind::Symlink(target)))) => {
                    symlinks += 1;
                    if symlinks > MAX_SYMLINKS {
                        return Err(invalid(path, "has too many levels of symbolic links"));
                    }
                    if target.starts_with(b"/") {
                        directory = ROOT;
                    }
                    pending.extend(target.rsplit(|byte| *byte == b'/').map(<[u8]>::to_vec));
                }
                _ if missing == Missing::Create && child.is_none_or(|file| file.layer < self.layer) => {
                    let inode = self.create(directory, Kind::Directory, implied_directory(), 0);
                    self.link(directory, &name, inode)?;
                    directory = inode;
                }
                _ => return Err(invalid(path, "is not in a directory")),
            }
        }
        Ok((directory, last))
    }

    fn create(&mut self, parent: usize, kind: Kind, metadata: Metadata, block: u32) -> usize {
        self.metadata_bytes += match &kind {
            Kind::Symlink(target) => target.len(),
            Kind::Directory => DIRECTORY_BYTES,
            _ => 0,
        };
        self.inodes.push(Inode { kind, metadata, block, parent, children: BTreeMap::new(), opaque_in: 0 });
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
        self.inodes[directory].children.insert(name.to_vec(), Child { inode, layer: self.layer });
        Ok(())
    }

    fn white_out(&mut self, directory: usize, name: &[u8]) {
        match self.inodes[directory].children.get(name) {
            Some(child) if child.layer == self.layer => self.make_opaque(child.inode),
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
            if std::mem::replace(&mut inode.opaque_in, self.layer) != self.layer {
                inode.children.retain(|_, child| child.layer == self.layer);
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
