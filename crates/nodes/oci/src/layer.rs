//! Reads the entries of an untrusted layer.
//!
//! The `tar` crate parses header fields. This module frames the stream itself, because that crate's reader buffers
//! extension headers of any size, splits PAX values at newlines and rejects archives that end without padding.

mod sparse;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read};

use tar::{EntryType, Header};

use crate::compression::Compression;
use crate::{Digest, DigestReader, Error, ImageOptions, IoContext};

const BLOCK_BYTES: u64 = 512;
const BUFFER_BYTES: usize = 128 << 10;
/// Limit for the extension headers of one entry.
const MAX_EXTENSION_BYTES: u64 = 1 << 20;
const MAX_PATH_BYTES: usize = 4095;
const READ_CONTEXT: &str = "read a layer";

/// An entry of a layer.
#[derive(Debug)]
pub struct Entry {
    /// A relative path without empty, `.` or `..` components. It is empty for the root directory.
    pub path: Vec<u8>,
    /// The file type.
    pub kind: Kind,
    /// Ownership, permissions and extended attributes.
    pub metadata: Metadata,
}

/// The file type of an entry. Whiteouts are recognized by their names.
#[derive(Debug, PartialEq, Eq)]
pub enum Kind {
    /// A regular file of this length.
    File(u64),
    /// A directory.
    Directory,
    /// A symbolic link and its target.
    Symlink(Vec<u8>),
    /// A hard link to an earlier entry, whose path has the form of [`Entry::path`].
    HardLink(Vec<u8>),
    /// A named pipe.
    Fifo,
    /// A character device with its major and minor number.
    CharDevice(u32, u32),
    /// A block device with its major and minor number.
    BlockDevice(u32, u32),
}

/// The attributes of an entry.
#[derive(Debug, Default)]
pub struct Metadata {
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Permission bits.
    pub mode: u32,
    /// Modification time in seconds since the Unix epoch.
    pub modified: i64,
    /// `security.capability` and `user.*` attributes. Others could control overlayfs and are dropped.
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

/// The digests and the size of a layer. The caller compares the digests with those of the image.
#[derive(Debug, PartialEq, Eq)]
pub struct Summary {
    /// Digest of the input.
    pub blob: Digest,
    /// Digest of the uncompressed archive.
    pub diff_id: Digest,
    /// Total length of the regular files.
    pub size: u64,
    /// Length of the uncompressed archive.
    pub archive_bytes: u64,
}

/// Receives an entry and its content.
pub type Visitor<'a> = dyn FnMut(Entry, &mut dyn Read) -> Result<(), Error> + 'a;

/// PAX records by key. GNU long names are stored as `path` and `linkpath`.
type Extensions = BTreeMap<Vec<u8>, Vec<u8>>;

/// Calls `visit` for every entry of a tar archive, which may be compressed.
pub fn read(blob: &mut dyn Read, options: &ImageOptions, visit: &mut Visitor<'_>) -> Result<Summary, Error> {
    let mut blob = BufReader::with_capacity(BUFFER_BYTES, DigestReader::new(blob, options.max_layer_bytes));
    let decoder = Compression::detect(&mut blob).context(READ_CONTEXT)?.decoder(&mut blob);
    let max_bytes = max_archive_bytes(options);
    let mut archive = BufReader::with_capacity(BUFFER_BYTES, DigestReader::new(decoder, max_bytes));
    let size = read_entries(&mut archive, options, visit).map_err(classify_read_error)?;
    io::copy(&mut archive, &mut io::sink()).context(READ_CONTEXT).map_err(classify_read_error)?;
    let archive_bytes = max_bytes - archive.get_ref().remaining();
    let diff_id = archive.into_inner().finish().context(READ_CONTEXT)?.0;
    Ok(Summary { blob: blob.into_inner().finish().context(READ_CONTEXT)?.0, diff_id, size, archive_bytes })
}

/// The limit for uncompressed tar data, in which headers and padding add to the size of the files.
pub fn max_archive_bytes(options: &ImageOptions) -> u64 {
    options.max_unpacked_bytes.saturating_mul(2).saturating_add(1 << 20)
}

/// Reports the I/O errors of decoders as corruption.
fn classify_read_error(error: Error) -> Error {
    use io::ErrorKind::{InvalidData, InvalidInput, Other, UnexpectedEof};
    match error {
        Error::Io { source, .. }
            if source.raw_os_error().is_none()
                && matches!(source.kind(), InvalidData | InvalidInput | Other | UnexpectedEof) =>
        {
            corrupt(source)
        }
        error => error,
    }
}

fn corrupt(cause: impl std::fmt::Display) -> Error {
    Error::Malformed(format!("corrupt layer: {cause}"))
}

fn read_entries(input: &mut dyn Read, options: &ImageOptions, visit: &mut Visitor<'_>) -> Result<u64, Error> {
    let (mut entry_count, mut total_bytes) = (0, 0_u64);
    while let Some((header, extensions)) = next_header(input)? {
        entry_count += 1;
        if entry_count > options.max_layer_entries {
            return Err(Error::TooLarge("the number of a layer's files"));
        }
        let mut entry = parse_entry(&header, &extensions)?;
        let stored_bytes = if let Kind::File(size) = entry.kind { size } else { 0 };
        let gnu_map = sparse::SparseMap::from_gnu(&header, input)?;
        let mut data = input.take(stored_bytes);
        let sparse_map = gnu_map.map_or_else(|| sparse::SparseMap::from_pax(&extensions, &mut data), Ok)?;
        if let Kind::File(size) = &mut entry.kind {
            *size = sparse_map.length;
        }
        total_bytes = total_bytes.saturating_add(sparse_map.length);
        if total_bytes > options.max_unpacked_bytes {
            return Err(Error::TooLarge("the content of a layer"));
        }
        visit(entry, &mut sparse_map.expand(&mut data))?;
        io::copy(&mut data, &mut io::sink()).context(READ_CONTEXT)?;
        if data.limit() > 0 {
            return Err(corrupt("it ends inside a file"));
        }
        skip_padding(input, stored_bytes)?;
    }
    Ok(total_bytes)
}

/// Reads up to `max_bytes` bytes.
fn read_bytes(input: &mut dyn Read, max_bytes: u64) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::with_capacity(BLOCK_BYTES as usize);
    input.take(max_bytes).read_to_end(&mut bytes).context(READ_CONTEXT)?;
    Ok(bytes)
}

/// Skips to the next block. Some image builders omit the padding after the last file.
fn skip_padding(input: &mut dyn Read, length: u64) -> Result<(), Error> {
    read_bytes(input, length.wrapping_neg() % BLOCK_BYTES).map(drop)
}

/// Reads the header of the next entry and the extension headers before it.
fn next_header(input: &mut dyn Read) -> Result<Option<(Header, Extensions)>, Error> {
    let (mut extensions, mut extension_bytes) = (Extensions::new(), 0_u64);
    loop {
        let block = read_bytes(input, BLOCK_BYTES)?;
        if block.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        if block.len() as u64 != BLOCK_BYTES {
            return Err(corrupt("it ends inside a tar header"));
        }
        let mut header = Header::from_byte_slice(&block).clone();
        let checksum = header.cksum().ok();
        header.set_cksum();
        if checksum != header.cksum().ok() {
            return Err(corrupt("a tar header has the wrong checksum"));
        }
        let key = match header.entry_type() {
            EntryType::GNULongName => Some("path"),
            EntryType::GNULongLink => Some("linkpath"),
            EntryType::XHeader => None,
            EntryType::Regular
            | EntryType::Continuous
            | EntryType::GNUSparse
            | EntryType::Directory
            | EntryType::Link
            | EntryType::Symlink
            | EntryType::Fifo
            | EntryType::Char
            | EntryType::Block => {
                return Ok(Some((header, extensions)));
            }
            // Global headers and volume labels do not describe a file.
            _ => Some("comment"),
        };
        let length = header.entry_size().map_err(corrupt)?;
        extension_bytes = extension_bytes.saturating_add(length).saturating_add(BLOCK_BYTES);
        if extension_bytes > MAX_EXTENSION_BYTES {
            return Err(Error::TooLarge("a tar extension header"));
        }
        let data = read_bytes(input, length)?;
        skip_padding(input, length)?;
        match key {
            Some(key) => {
                extensions.insert(key.into(), data.into_iter().take_while(|byte| *byte != 0).collect());
            }
            None => parse_pax(&data, &mut extensions).ok_or_else(|| corrupt("invalid PAX header"))?,
        }
    }
}

/// Parses records of the form `<length> <key>=<value>\n`, in which the length counts the whole record.
fn parse_pax(mut data: &[u8], extensions: &mut Extensions) -> Option<()> {
    while !data.is_empty() {
        let space_index = data.iter().position(|byte| *byte == b' ')?;
        let (record, rest) = data.split_at_checked(parse_decimal(&data[..space_index]).ok()?.try_into().ok()?)?;
        let record = record.get(space_index + 1..)?.strip_suffix(b"\n")?;
        let equals_index = record.iter().position(|byte| *byte == b'=')?;
        extensions.insert(record[..equals_index].to_vec(), record[equals_index + 1..].to_vec());
        data = rest;
    }
    Some(())
}

fn parse_decimal(text: &[u8]) -> Result<u64, Error> {
    str::from_utf8(text).map_err(corrupt)?.parse().map_err(corrupt)
}

fn parse_entry(header: &Header, extensions: &Extensions) -> Result<Entry, Error> {
    let extension = |key: &str| extensions.get(key.as_bytes()).map(Vec::as_slice).filter(|value| !value.is_empty());
    let numeric_field = |key: &str, field: &[u8], parsed: io::Result<u64>| match extension(key) {
        Some(value) => parse_decimal(value),
        None if field.iter().all(|byte| matches!(byte, 0 | b' ')) => Ok(0),
        None => parsed.map_err(corrupt),
    };
    // chown(2) reads the largest ID as "unchanged".
    let to_owner_id =
        |id: u64| u32::try_from(id).ok().filter(|id| *id != u32::MAX).ok_or_else(|| corrupt("invalid owner"));
    let (fields, path, target) = (header.as_old(), header.path_bytes(), header.link_name_bytes().unwrap_or_default());
    let path = extension("GNU.sparse.name").or(extension("path")).unwrap_or(&path);
    let target = extension("linkpath").unwrap_or(&target);
    let [major, minor] = [header.device_major(), header.device_minor()].map(|part| part.ok().flatten().unwrap_or(0));
    let kind = match header.entry_type() {
        EntryType::Symlink | EntryType::Link if target.is_empty() => return Err(corrupt("a link has no target")),
        EntryType::Symlink => Kind::Symlink(check_path(target)?.to_vec()),
        EntryType::Link => Kind::HardLink(normalize(target)?),
        EntryType::Directory => Kind::Directory,
        EntryType::Fifo => Kind::Fifo,
        EntryType::Char => Kind::CharDevice(major, minor),
        EntryType::Block => Kind::BlockDevice(major, minor),
        _ if fields.linkflag == [0] && path.ends_with(b"/") => Kind::Directory,
        _ => Kind::File(numeric_field("size", &fields.size, header.entry_size())?),
    };
    let xattrs = extensions.iter().filter_map(|(key, value)| {
        let name = key.strip_prefix(b"SCHILY.xattr.")?;
        (name == b"security.capability" || name.starts_with(b"user.")).then(|| (name.to_vec(), value.clone()))
    });
    let metadata = Metadata {
        uid: to_owner_id(numeric_field("uid", &fields.uid, header.uid())?)?,
        gid: to_owner_id(numeric_field("gid", &fields.gid, header.gid())?)?,
        mode: header.mode().unwrap_or(0) & 0o7777,
        modified: i64::try_from(header.mtime().unwrap_or(0)).unwrap_or(0),
        xattrs: xattrs.collect(),
    };
    Ok(Entry { path: normalize(path)?, kind, metadata })
}

fn check_path(path: &[u8]) -> Result<&[u8], Error> {
    if path.len() > MAX_PATH_BYTES {
        return Err(Error::TooLarge("a path in a layer"));
    }
    if path.contains(&0) { Err(corrupt("a path contains a NUL byte")) } else { Ok(path) }
}

fn normalize(path: &[u8]) -> Result<Vec<u8>, Error> {
    let names: Vec<_> =
        check_path(path)?.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b".")).collect();
    if names.iter().any(|name| name == b"..") {
        return Err(Error::Malformed(format!("entry {:?} leads out of the layer", String::from_utf8_lossy(path))));
    }
    Ok(names.join(&b'/'))
}
