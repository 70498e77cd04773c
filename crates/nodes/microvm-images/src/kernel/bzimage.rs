//! Extracts the uncompressed kernel from a bzImage. QEMU boots it directly (PVH), which skips the BIOS setup code and
//! decompression in the guest.

use std::io::Read as _;

/// A sanity limit on the uncompressed size.
const MAX_KERNEL_BYTES: usize = 512 << 20;
/// The block size of the legacy LZ4 format.
const LZ4_BLOCK_BYTES: usize = 8 << 20;
const LZ4_LEGACY_MAGIC: u32 = 0x184c_2102;
const ZSTD_MAGIC: u32 = 0xfd2f_b528;

/// The type of an ELF segment with notes.
const PT_NOTE: u32 = 4;
const PROGRAM_HEADER_BYTES: usize = 56;
/// The type (`XEN_ELFNOTE_PHYS32_ENTRY`) and the owner of the note that holds the PVH entry point.
const PVH_NOTE: &[u8] = b"\x12\0\0\0Xen\0";

// Offsets of the setup header's fields in the Linux x86 boot protocol.
const SETUP_SECTORS_OFFSET: usize = 0x1f1;
const HEADER_MAGIC_OFFSET: usize = 0x202;
const PAYLOAD_START_OFFSET: usize = 0x248;
const PAYLOAD_LENGTH_OFFSET: usize = 0x24c;

/// Returns the form of a kernel image that boots fastest. An arm64 image is not compressed. A bzImage is kept if it has
/// another compression than LZ4 and zstd, or its kernel cannot be booted directly.
pub(crate) fn unpack_image(image: Vec<u8>) -> Vec<u8> {
    extract_kernel(&image).filter(|kernel| has_pvh_entry(kernel)).unwrap_or(image)
}

/// Returns the ELF kernel of a bzImage.
fn extract_kernel(image: &[u8]) -> Option<Vec<u8>> {
    if image.get(HEADER_MAGIC_OFFSET..HEADER_MAGIC_OFFSET + 4)? != b"HdrS" {
        return None;
    }
    let setup_sectors = match *image.get(SETUP_SECTORS_OFFSET)? {
        // The boot protocol defines a count of zero as four.
        0 => 4,
        count => usize::from(count),
    };
    let payload_start = ((setup_sectors + 1) * 512).checked_add(read_u32_le(image, PAYLOAD_START_OFFSET)? as usize)?;
    let payload =
        image.get(payload_start..payload_start.checked_add(read_u32_le(image, PAYLOAD_LENGTH_OFFSET)? as usize)?)?;
    // The payload ends with the kernel's size.
    let (compressed, kernel_bytes) = payload.split_last_chunk::<4>()?;
    let kernel_bytes = u32::from_le_bytes(*kernel_bytes) as usize;
    if kernel_bytes > MAX_KERNEL_BYTES {
        return None;
    }
    let kernel = match read_u32_le(compressed, 0)? {
        LZ4_LEGACY_MAGIC => decompress_lz4(&compressed[4..], kernel_bytes)?,
        ZSTD_MAGIC => decompress_zstd(compressed, kernel_bytes)?,
        _ => return None,
    };
    (kernel.len() == kernel_bytes && kernel.starts_with(b"\x7fELF")).then_some(kernel)
}

fn decompress_lz4(blocks: &[u8], kernel_bytes: usize) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(kernel_bytes);
    let mut offset = 0;
    while offset < blocks.len() {
        let length = read_u32_le(blocks, offset)? as usize;
        let block = blocks.get(offset + 4..(offset + 4).checked_add(length)?)?;
        let block_start = out.len();
        out.resize((block_start + LZ4_BLOCK_BYTES).min(kernel_bytes), 0);
        let count = lz4_flex::block::decompress_into(block, &mut out[block_start..]).ok()?;
        out.truncate(block_start + count);
        offset += 4 + length;
    }
    Some(out)
}

fn decompress_zstd(frame: &[u8], kernel_bytes: usize) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(kernel_bytes);
    ruzstd::decoding::StreamingDecoder::new(frame).ok()?.take(kernel_bytes as u64).read_to_end(&mut out).ok()?;
    Some(out)
}

/// Whether the kernel was built with `CONFIG_PVH`.
fn has_pvh_entry(kernel: &[u8]) -> bool {
    // The low halves of `e_phoff`, `p_offset` and `p_filesz` are enough, because a kernel is smaller than 4 GiB.
    let notes = |index: usize| {
        let header = kernel.get(read_u32_le(kernel, 0x20)? as usize + index * PROGRAM_HEADER_BYTES..)?;
        let (offset, length) = (read_u32_le(header, 0x08)? as usize, read_u32_le(header, 0x20)? as usize);
        if read_u32_le(header, 0)? == PT_NOTE { kernel.get(offset..offset + length) } else { None }
    };
    let header_count = read_u32_le(kernel, 0x38).map_or(0, |field| field & 0xffff) as usize;
    (0..header_count).filter_map(notes).any(|notes| notes.windows(PVH_NOTE.len()).any(|bytes| bytes == PVH_NOTE))
}

fn read_u32_le(bytes: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(offset..)?.first_chunk::<4>()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_bzimage(kernel: &[u8]) -> Vec<u8> {
        let mut payload = LZ4_LEGACY_MAGIC.to_le_bytes().to_vec();
        for block in kernel.chunks(LZ4_BLOCK_BYTES) {
            let block = lz4_flex::block::compress(block);
            payload.extend(u32::try_from(block.len()).expect("small").to_le_bytes());
            payload.extend(block);
        }
        wrap_payload(payload, kernel)
    }

    fn wrap_payload(mut payload: Vec<u8>, kernel: &[u8]) -> Vec<u8> {
        payload.extend(u32::try_from(kernel.len()).expect("small").to_le_bytes());
        let mut image = vec![0; 2 * 512 + 100];
        image[SETUP_SECTORS_OFFSET] = 1;
        image[HEADER_MAGIC_OFFSET..HEADER_MAGIC_OFFSET + 4].copy_from_slice(b"HdrS");
        image[PAYLOAD_START_OFFSET..PAYLOAD_START_OFFSET + 4].copy_from_slice(&100u32.to_le_bytes());
        image[PAYLOAD_LENGTH_OFFSET..PAYLOAD_LENGTH_OFFSET + 4]
            .copy_from_slice(&u32::try_from(payload.len()).expect("small").to_le_bytes());
        image.extend(payload);
        image
    }

    #[test]
    fn kernel_is_extracted_from_multiple_blocks() {
        let mut kernel = b"\x7fELF".to_vec();
        kernel.extend((0..LZ4_BLOCK_BYTES + 1000).map(|index| (index % 251) as u8));
        let image = build_bzimage(&kernel);
        assert!(extract_kernel(&image) == Some(kernel), "several blocks are joined");
        // Truncate the image in its setup header, before its payload, and before its last byte.
        for end in [0x1f0, 0x203, 0x249, 1000, image.len() - 1] {
            assert!(extract_kernel(&image[..end]).is_none(), "cut at {end}");
        }
    }

    #[test]
    fn a_zstd_image_is_unpacked_only_if_it_can_be_booted_directly() {
        for (note, is_unpacked) in [(PVH_NOTE, true), (b"\x03\0\0\0GNU\0", false)] {
            // The file header, one program header and the note.
            let mut kernel = [b"\x7fELF".as_slice(), &[0; 60 + PROGRAM_HEADER_BYTES], note].concat();
            for (offset, value) in [(0x20, 64), (0x38, 1), (64, PT_NOTE as u8), (64 + 0x08, 120), (64 + 0x20, 8)] {
                kernel[offset] = value;
            }
            let frame = ruzstd::encoding::compress_to_vec(&kernel[..], ruzstd::encoding::CompressionLevel::Fastest);
            let image = wrap_payload(frame, &kernel);
            assert_eq!(unpack_image(image.clone()), if is_unpacked { kernel } else { image });
        }
    }

    #[test]
    fn unsupported_images_are_rejected() {
        assert!(extract_kernel(&build_bzimage(b"not an executable")).is_none());
        let mut unknown_compression = build_bzimage(b"\x7fELF");
        let payload_start = 2 * 512 + 100;
        unknown_compression[payload_start] ^= 1;
        assert!(extract_kernel(&unknown_compression).is_none(), "another compression");
        let mut oversized = build_bzimage(b"\x7fELF");
        let end = oversized.len();
        oversized[end - 4..].copy_from_slice(&u32::MAX.to_le_bytes());
        assert!(extract_kernel(&oversized).is_none(), "the declared size exceeds the limit");
    }
}
