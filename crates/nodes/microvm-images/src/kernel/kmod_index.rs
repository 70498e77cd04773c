//! Writes the binary index files of kmod, such as `modules.dep.bin`. Its `modprobe` does not read the text files.
//!
//! An index is a header and a trie, in big-endian byte order. A node has an optional prefix, an optional range of
//! children and optional values. The high bits of a reference to a node specify which of these it has.

const MAGIC: u32 = 0xB007_F457;
const VERSION: u32 = 0x0002_0001;

const HAS_PREFIX: u32 = 0x8000_0000;
const HAS_VALUES: u32 = 0x4000_0000;
const HAS_CHILDREN: u32 = 0x2000_0000;

/// Encodes pairs of a key and a value. A key may have several values. Omits keys that are not ASCII.
pub(super) fn encode<'a>(entries: impl IntoIterator<Item = (&'a str, &'a str)>) -> Vec<u8> {
    let mut entries: Vec<(&[u8], &str)> =
        entries.into_iter().filter(|(key, _)| key.is_ascii()).map(|(key, value)| (key.as_bytes(), value)).collect();
    entries.sort_unstable();
    entries.dedup();
    let mut index = [MAGIC, VERSION, 0].map(u32::to_be_bytes).concat();
    let root = write_node(&mut index, &entries, 0);
    index[8..12].copy_from_slice(&root.to_be_bytes());
    index
}

/// Appends the trie of sorted `entries`, whose keys share their first `depth` bytes. Returns a reference to its root.
fn write_node(index: &mut Vec<u8>, entries: &[(&[u8], &str)], depth: usize) -> u32 {
    let suffix = |entry: Option<&(&[u8], &str)>| entry.map_or_else(Vec::new, |(key, _)| key[depth..].to_vec());
    let mut prefix = suffix(entries.first());
    prefix.truncate(prefix.iter().zip(suffix(entries.last())).take_while(|(first, last)| **first == *last).count());
    let depth = depth + prefix.len();
    let (values, descendants) = entries.split_at(entries.partition_point(|(key, _)| key.len() == depth));
    let children: Vec<(u8, u32)> = descendants
        .chunk_by(|(left, _), (right, _)| left[depth] == right[depth])
        .map(|group| (group[0].0[depth], write_node(index, group, depth + 1)))
        .collect();

    let mut reference = index.len() as u32;
    if !prefix.is_empty() {
        reference |= HAS_PREFIX;
        index.extend(prefix);
        index.push(0);
    }
    if let (Some(&(first, _)), Some(&(last, _))) = (children.first(), children.last()) {
        reference |= HAS_CHILDREN;
        index.extend([first, last]);
        for byte in first..=last {
            let child = children.iter().find(|(label, _)| *label == byte).map_or(0, |(_, child)| *child);
            index.extend(child.to_be_bytes());
        }
    }
    if !values.is_empty() {
        reference |= HAS_VALUES;
        index.extend((values.len() as u32).to_be_bytes());
        for (priority, (_, value)) in (0u32..).zip(values) {
            index.extend(priority.to_be_bytes());
            index.extend(value.bytes());
            index.push(0);
        }
    }
    reference
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_share_their_prefix_and_gaps_have_no_child() {
        let expected: [&[u8]; 4] = [
            b"\xb0\x07\xf4\x57\0\x02\0\x01\xe0\0\0\x22",
            // The nodes of `tua` and `tuc1`, at the offsets 12 and 22.
            b"\0\0\0\x01\0\0\0\0x\0",
            b"1\0\0\0\0\x01\0\0\0\0y\0",
            // The root, with the children `a` to `c` and the value of `tu`.
            b"tu\0ac\x40\0\0\x0c\0\0\0\0\xc0\0\0\x16\0\0\0\x01\0\0\0\0z\0",
        ];
        assert_eq!(encode([("tuc1", "y"), ("tu", "z"), ("tua", "x"), ("tü", "")]), expected.concat());
    }
}
