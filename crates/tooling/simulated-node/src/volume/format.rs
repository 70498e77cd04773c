//! Stores a tree of files on a block device. It overwrites the volume's empty ext4 file system, which a simulated node
//! cannot mount.
//!
//! Each commit writes the whole tree as one record, to one of two slots in turn, and then flushes. A record has a
//! sequence number and a checksum. A crash or a snapshot during a commit can therefore tear only that commit's record,
//! and the other slot still has the previous one. The slots' extents alternate, so that both grow with the device.
//!
//! | Bytes | Content of a record |
//! | --- | --- |
//! | 8 | `MAGIC` |
//! | 32 | The SHA-256 digest of the rest |
//! | 8 | The sequence number, whose lowest bit is the slot |
//! | 8 | The length of the entries |
//! | | For each entry: its path, whether it is a file, its length and its data |

use super::device::Device;
use crate::container::files::{Entry, Tree};
use bytes::{Buf, BufMut, Bytes};
use ring::digest::{SHA256, digest};
use std::io::{self, ErrorKind};

const MAGIC: &[u8; 8] = b"simvol/1";
const DIGEST_END: usize = 40;
const HEADER_BYTES: usize = 56;
const BLOCK_BYTES: usize = 4096;
const EXTENT_BYTES: usize = 64 << 10;
/// The ext4 superblock is before the first extent.
const FIRST_EXTENT_OFFSET: u64 = 64 << 10;

enum Slot {
    Unused,
    Torn,
    Valid { sequence: u64, tree: Tree },
}

/// Returns the latest tree and its sequence number, which is 0 for a new volume.
pub(super) async fn load(device: &mut Device, device_bytes: u64) -> io::Result<(u64, Tree)> {
    let slots = [read_slot(device, device_bytes, 0).await?, read_slot(device, device_bytes, 1).await?];
    // The first commit uses slot 1, so slot 0 is written only while slot 1 is valid.
    let is_new = matches!(slots[0], Slot::Unused);
    let records = slots.into_iter().filter_map(|slot| match slot {
        Slot::Valid { sequence, tree } => Some((sequence, tree)),
        Slot::Unused | Slot::Torn => None,
    });
    match records.max_by_key(|(sequence, _)| *sequence) {
        Some(latest) => Ok(latest),
        None if is_new => Ok((0, Tree::new())),
        None => Err(io::Error::new(ErrorKind::InvalidData, "the volume is corrupt: neither of its records is valid")),
    }
}

/// Encodes the record with this sequence number. Fails if the device is too small for it.
pub(super) fn encode(sequence: u64, tree: &Tree, device_bytes: u64) -> io::Result<Vec<u8>> {
    let mut entries = Vec::new();
    for (path, entry) in tree {
        put_bytes(&mut entries, path.as_bytes());
        entries.put_u8(u8::from(*entry != Entry::Directory));
        if let Entry::File { data, length } = entry {
            entries.put_u64(*length);
            put_bytes(&mut entries, data);
        }
    }
    let mut content = sequence.to_be_bytes().to_vec();
    put_bytes(&mut content, &entries);
    let mut record = [MAGIC, digest(&SHA256, &content).as_ref(), &content].concat();
    if record.len() as u64 > slot_capacity(device_bytes) {
        return Err(io::Error::new(ErrorKind::StorageFull, "No space left on device"));
    }
    record.resize(record.len().next_multiple_of(BLOCK_BYTES), 0);
    Ok(record)
}

/// Writes a record to the slot of its sequence number, and flushes the device.
pub(super) async fn store(device: &mut Device, sequence: u64, record: &[u8]) -> io::Result<()> {
    for (index, extent) in record.chunks(EXTENT_BYTES).enumerate() {
        device.write(extent_offset(sequence % 2, index), extent).await?;
    }
    device.flush().await
}

async fn read_slot(device: &mut Device, device_bytes: u64, slot: u64) -> io::Result<Slot> {
    let mut record = vec![0; BLOCK_BYTES];
    device.read(extent_offset(slot, 0), &mut record).await?;
    if !record.starts_with(MAGIC) {
        return Ok(Slot::Unused);
    }
    let mut header = &record[DIGEST_END..HEADER_BYTES];
    let sequence = header.get_u64();
    let length = header.get_u64().saturating_add(HEADER_BYTES as u64);
    if length > slot_capacity(device_bytes) {
        return Ok(Slot::Torn);
    }
    let length = usize::try_from(length).map_err(io::Error::other)?;
    if length > BLOCK_BYTES {
        record.resize(length.next_multiple_of(BLOCK_BYTES), 0);
        for (index, extent) in record.chunks_mut(EXTENT_BYTES).enumerate() {
            device.read(extent_offset(slot, index), extent).await?;
        }
    }
    if digest(&SHA256, &record[DIGEST_END..length]).as_ref() != &record[MAGIC.len()..DIGEST_END] {
        return Ok(Slot::Torn);
    }
    let tree = decode_entries(Bytes::from(record).slice(HEADER_BYTES..length));
    Ok(tree.map_or(Slot::Torn, |tree| Slot::Valid { sequence, tree }))
}

fn decode_entries(mut entries: Bytes) -> Option<Tree> {
    let mut tree = Tree::new();
    while entries.has_remaining() {
        let path = String::from_utf8(take_bytes(&mut entries)?.to_vec()).ok()?;
        let entry = match entries.try_get_u8().ok()? {
            0 => Entry::Directory,
            _ => Entry::File { length: entries.try_get_u64().ok()?, data: take_bytes(&mut entries)? },
        };
        tree.insert(path, entry);
    }
    Some(tree)
}

fn put_bytes(buffer: &mut Vec<u8>, bytes: &[u8]) {
    buffer.put_u64(bytes.len() as u64);
    buffer.put_slice(bytes);
}

fn take_bytes(buffer: &mut Bytes) -> Option<Bytes> {
    let length = usize::try_from(buffer.try_get_u64().ok()?).ok()?;
    if length <= buffer.len() { Some(buffer.split_to(length)) } else { None }
}

fn extent_offset(slot: u64, index: usize) -> u64 {
    FIRST_EXTENT_OFFSET + (2 * index as u64 + slot) * EXTENT_BYTES as u64
}

fn slot_capacity(device_bytes: u64) -> u64 {
    let extent_bytes = EXTENT_BYTES as u64;
    device_bytes.saturating_sub(FIRST_EXTENT_OFFSET) / (2 * extent_bytes) * extent_bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::{Guest, Host};

    const DEVICE_BYTES: u64 = 1 << 20;

    fn tree(value: u8) -> Tree {
        // The file spans two extents.
        Tree::from([("/d".into(), Entry::Directory), ("/d/f".into(), Entry::file(vec![value; EXTENT_BYTES]))])
    }

    #[tokio::test]
    async fn a_torn_commit_leaves_the_previous_tree() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(DEVICE_BYTES).unwrap();
        let guest = Guest::new(Host::new(None));
        let address = guest.disks.attach(file.path(), true).unwrap();
        let mut device = Device::open(&address, &guest, None).unwrap();
        assert_eq!(load(&mut device, DEVICE_BYTES).await.unwrap(), (0, Tree::new()));
        for sequence in 1..=2 {
            let record = encode(sequence.into(), &tree(sequence), DEVICE_BYTES).unwrap();
            store(&mut device, sequence.into(), &record).await.unwrap();
        }

        let record = encode(3, &tree(3), DEVICE_BYTES).unwrap();
        store(&mut device, 3, &record[..EXTENT_BYTES]).await.unwrap();
        assert_eq!(load(&mut device, DEVICE_BYTES).await.unwrap(), (2, tree(2)));

        device.write(extent_offset(0, 1), &[0; BLOCK_BYTES]).await.unwrap();
        assert_eq!(load(&mut device, DEVICE_BYTES).await.unwrap_err().kind(), ErrorKind::InvalidData);
        assert_eq!(encode(3, &tree(3), 256 << 10).unwrap_err().kind(), ErrorKind::StorageFull);
    }
}
