//! Writes the metadata of an uncompressed EROFS file system that needs no optional kernel feature.
//!
//! The layout is: superblock, file contents, directories and long symbolic links, inode table. All inodes have the
//! extended 64-byte form with inline extended attributes. Integers are little-endian.

use oci::Error;
use oci::layer::Kind;

use super::output::{BLOCK_BYTES, Output};
use super::tree::{Inode, ROOT, Tree};

const MAGIC: u32 = 0xe0f5_e1e2;
const SUPERBLOCK_OFFSET: u64 = 1024;
/// An inode's number (nid) is its offset in the table in these units.
const SLOT_BYTES: usize = 32;
const INODE_BYTES: usize = 64;
const DIRENT_BYTES: usize = 12;
const XATTR_HEADER_BYTES: usize = 12;
/// Attribute name prefixes, and the index by which EROFS abbreviates each.
const XATTR_PREFIXES: [(&[u8], u8); 2] = [(b"user.", 1), (b"security.", 6)];
const FORMAT_EXTENDED: u16 = 1;
const LAYOUT_INLINE: u16 = 2 << 1;
const MAX_INLINE_BYTES: usize = 1024;

/// An inode's offset in the inode table, and its number of hard links.
#[derive(Clone, Copy, Default)]
struct Placement {
    offset: usize,
    link_count: u32,
}

/// Appends the metadata of `tree` to the file contents in `output`.
pub(super) fn write(tree: &Tree, mut output: Output<'_>) -> Result<(), Error> {
    let (order, placements) = lay_out_inodes(tree)?;
    let mut inode_table = Vec::new();
    for &index in &order {
        let inode = &tree.inodes[index];
        let (size, location) = match &inode.kind {
            Kind::File(size) => (*size, inode.first_block),
            Kind::Directory => {
                let blocks = encode_directory(tree, index, &placements);
                (blocks.len() as u64, output.append_bytes(&blocks)?)
            }
            Kind::Symlink(target) if inline_data(inode).is_some() => (target.len() as u64, 0),
            Kind::Symlink(target) => (target.len() as u64, output.append_bytes(target)?),
            Kind::CharDevice(major, minor) | Kind::BlockDevice(major, minor) => {
                // Linux's 32-bit encoding of a device number.
                (0, (minor & 0xff) | ((major & 0xfff) << 8) | ((minor & !0xff) << 12))
            }
            Kind::Fifo | Kind::HardLink(_) => (0, 0),
        };
        inode_table.resize(placements[index].offset, 0);
        inode_table.extend_from_slice(&encode_inode(inode, placements[index], size, location)?);
    }
    let table_block = output.append_bytes(&inode_table)?;
    let superblock: [&[u8]; _] = [
        &MAGIC.to_le_bytes(),
        &[0; 8], // checksum and features
        &[BLOCK_BYTES.ilog2() as u8, 0],
        &((placements[ROOT].offset / SLOT_BYTES) as u16).to_le_bytes(),
        &(order.len() as u64).to_le_bytes(),
        &[0; 12], // build time
        &output.next_block().to_le_bytes(),
        &table_block.to_le_bytes(),
    ];
    output.finish(&superblock.concat(), SUPERBLOCK_OFFSET)
}

/// Orders the reachable inodes breadth first, counts their links and assigns their offsets in the table.
fn lay_out_inodes(tree: &Tree) -> Result<(Vec<usize>, Vec<Placement>), Error> {
    let mut placements = vec![Placement::default(); tree.inodes.len()];
    // Offset 0 stays empty, because C libraries skip directory entries with inode number 0.
    let (mut order, mut visited, mut offset) = (vec![ROOT], 0, INODE_BYTES);
    while let Some(&index) = order.get(visited) {
        visited += 1;
        let inode = &tree.inodes[index];
        let length = encode_inode(inode, Placement::default(), 0, 0)?.len();
        // Inline data must not cross a block boundary.
        if offset % BLOCK_BYTES + length > BLOCK_BYTES {
            offset = offset.next_multiple_of(BLOCK_BYTES);
        }
        placements[index].offset = offset;
        offset += length.next_multiple_of(SLOT_BYTES);
        if inode.kind == Kind::Directory {
            placements[index].link_count += 1;
            placements[inode.parent].link_count += 1;
        }
        for child in inode.children.values() {
            placements[child.inode].link_count += 1;
            if placements[child.inode].link_count == 1 {
                order.push(child.inode);
            }
        }
    }
    Ok((order, placements))
}

fn inline_data(inode: &Inode) -> Option<&[u8]> {
    let Kind::Symlink(target) = &inode.kind else { return None };
    (target.len() <= MAX_INLINE_BYTES && inode.metadata.xattrs.is_empty()).then_some(target)
}

/// The type bits of `st_mode` and the type in a directory entry.
fn file_type(kind: &Kind) -> (u16, u8) {
    match kind {
        Kind::File(_) | Kind::HardLink(_) => (0o100_000, 1),
        Kind::Directory => (0o040_000, 2),
        Kind::CharDevice(..) => (0o020_000, 3),
        Kind::BlockDevice(..) => (0o060_000, 4),
        Kind::Fifo => (0o010_000, 5),
        Kind::Symlink(_) => (0o120_000, 7),
    }
}

/// `location` is the first data block or the device number.
fn encode_inode(inode: &Inode, placement: Placement, size: u64, location: u32) -> Result<Vec<u8>, Error> {
    let (metadata, inline) = (&inode.metadata, inline_data(inode));
    let (xattr_count, xattrs) = encode_xattrs(&metadata.xattrs).ok_or(Error::TooLarge("an extended attribute"))?;
    let fields: [&[u8]; _] = [
        &(FORMAT_EXTENDED | inline.map_or(0, |_| LAYOUT_INLINE)).to_le_bytes(),
        &xattr_count.to_le_bytes(),
        &(file_type(&inode.kind).0 | metadata.mode as u16).to_le_bytes(),
        &[0; 2],
        &size.to_le_bytes(),
        &location.to_le_bytes(),
        &((placement.offset / SLOT_BYTES) as u32).to_le_bytes(),
        &metadata.uid.to_le_bytes(),
        &metadata.gid.to_le_bytes(),
        &metadata.modified.to_le_bytes(),
        &[0; 4], // nanoseconds
        &placement.link_count.to_le_bytes(),
        &[0; 16],
        &xattrs,
        inline.unwrap_or_default(),
    ];
    Ok(fields.concat())
}

/// Returns the inode's `i_xattr_icount` and the attributes, or `None` if a length overflows its field.
fn encode_xattrs(xattrs: &[(Vec<u8>, Vec<u8>)]) -> Option<(u16, Vec<u8>)> {
    if xattrs.is_empty() {
        return Some((0, Vec::new()));
    }
    let mut bytes = vec![0; XATTR_HEADER_BYTES];
    for (name, value) in xattrs {
        let (suffix, index) =
            XATTR_PREFIXES.iter().find_map(|(prefix, index)| Some((name.strip_prefix(*prefix)?, *index)))?;
        bytes.extend([u8::try_from(suffix.len()).ok()?, index]);
        bytes.extend(u16::try_from(value.len()).ok()?.to_le_bytes());
        bytes.extend_from_slice(suffix);
        bytes.extend_from_slice(value);
        bytes.resize(bytes.len().next_multiple_of(4), 0);
    }
    Some((u16::try_from((bytes.len() - XATTR_HEADER_BYTES) / 4 + 1).ok()?, bytes))
}

/// Each block holds fixed-size entries followed by their names. The kernel finds names by binary search.
fn encode_directory(tree: &Tree, index: usize, placements: &[Placement]) -> Vec<u8> {
    let directory = &tree.inodes[index];
    let mut entries: Vec<(&[u8], usize)> = vec![(b".", index), (b"..", directory.parent)];
    entries.extend(directory.children.iter().map(|(name, child)| (name.as_slice(), child.inode)));
    entries.sort();
    let (mut bytes, mut rest) = (Vec::new(), entries.as_slice());
    while !rest.is_empty() {
        let mut used_bytes = 0;
        let fitting = rest.iter().take_while(|(name, _)| {
            used_bytes += DIRENT_BYTES + name.len();
            used_bytes <= BLOCK_BYTES
        });
        let (block, remaining) = rest.split_at(fitting.count());
        bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
        let mut name_offset = block.len() * DIRENT_BYTES;
        for (name, inode) in block {
            bytes.extend(((placements[*inode].offset / SLOT_BYTES) as u64).to_le_bytes());
            bytes.extend((name_offset as u16).to_le_bytes());
            bytes.extend([file_type(&tree.inodes[*inode].kind).1, 0]);
            name_offset += name.len();
        }
        block.iter().for_each(|(name, _)| bytes.extend_from_slice(name));
        rest = remaining;
    }
    bytes
}
