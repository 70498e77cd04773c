//! Extracts the uncompressed kernel from a bzImage. QEMU boots it directly (PVH), which skips the BIOS setup code and
//! decompression in the guest.

/// A sanity limit on the uncompressed size.
const MAX_KERNEL_BYTES: usize = 512 << 20;
/// The block size of the legacy LZ4 format.
const LZ4_BLOCK_BYTES: usize = 8 << 20;
const LZ4_LEGACY_MAGIC: u32 = 0x184c_2102;

// Offsets of the setup header's fields in the Linux x86 boot protocol.
const SETUP_SECTORS_OFFSET: usize = 0x1f1;
const HEADER_MAGIC_OFFSET: usize = 0x202;
const PAYLOAD_START_OFFSET: usize = 0x248;
const PAYLOAD_LENGTH_OFFSET: usize = 0x24c;

/// Returns the ELF kernel, or `None` if the image is not an LZ4-compressed bzImage.
pub(crate) fn extract_kernel(image: &[u8]) -> Option<Vec<u8>> {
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
    if read_u32_le(payload, 0)? != LZ4_LEGACY_MAGIC {
        return None;
    }
    // The payload ends with the kernel's size.
    let (blocks, kernel_bytes) = payload[4..].split_last_chunk::<4>()?;
    let kernel_bytes = u32::from_le_bytes(*kernel_bytes) as usize;
    if kernel_bytes > MAX_KERNEL_BYTES {
        return None;
    }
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
    (out.len() == kernel_bytes && out.starts_with(b"\x7fELF")).then_some(out)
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
