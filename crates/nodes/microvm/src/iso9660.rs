//! Writes a small ISO 9660 image with one flat directory: Rock Ridge names in the primary volume,
//! Joliet names in a supplementary one, so that every reader finds `user-data`.
//!
//! Layout in sectors of 2048 bytes: 16 primary, 17 supplementary, 18 terminator, 19-22 path tables,
//! 23 and 24 the two root directories, then the files.

#[cfg(test)]
mod tests;

const SECTOR_BYTES: usize = 2048;
const PATH_TABLE_SECTOR: u32 = 19;
const ROOT_SECTOR: u32 = 23;
const JOLIET_ROOT_SECTOR: u32 = 24;
const FIRST_FILE_SECTOR: u32 = 25;

/// A file of the image.
pub(crate) struct File<'a> {
    /// Its name, as a Linux guest sees it.
    pub name: &'a str,
    /// Its content.
    pub content: &'a [u8],
}

/// Builds the image. Returns `None` if the directory does not fit in one sector.
pub(crate) fn build_image(label: &str, files: &[File<'_>]) -> Option<Vec<u8>> {
    let mut file_sectors = Vec::new();
    let mut next_sector = FIRST_FILE_SECTOR;
    for file in files {
        file_sectors.push(next_sector);
        next_sector = next_sector.checked_add(u32::try_from(file.content.len().div_ceil(SECTOR_BYTES)).ok()?)?;
    }
    let total_sectors = next_sector;
    let mut image = vec![0; 16 * SECTOR_BYTES];
    image.extend(volume_descriptor(label, total_sectors, false));
    image.extend(volume_descriptor(label, total_sectors, true));
    let mut terminator = vec![0; SECTOR_BYTES];
    terminator[..7].copy_from_slice(b"\xffCD001\x01");
    image.extend(terminator);
    for (root_sector, big_endian) in
        [(ROOT_SECTOR, false), (ROOT_SECTOR, true), (JOLIET_ROOT_SECTOR, false), (JOLIET_ROOT_SECTOR, true)]
    {
        image.extend(path_table(root_sector, big_endian));
    }
    image.extend(root_directory(files, &file_sectors, false)?);
    image.extend(root_directory(files, &file_sectors, true)?);
    for file in files {
        image.extend_from_slice(file.content);
        image.resize(image.len().next_multiple_of(SECTOR_BYTES), 0);
    }
    Some(image)
}

fn volume_descriptor(label: &str, total_sectors: u32, is_joliet: bool) -> Vec<u8> {
    let mut out = vec![0; SECTOR_BYTES];
    out[0] = if is_joliet { 2 } else { 1 };
    out[1..7].copy_from_slice(b"CD001\x01");
    let (root_sector, path_table_sector) =
        if is_joliet { (JOLIET_ROOT_SECTOR, PATH_TABLE_SECTOR + 2) } else { (ROOT_SECTOR, PATH_TABLE_SECTOR) };
    // Identifier fields: system, volume, and from offset 190 volume set, publisher, preparer and application.
    for range in [8..40, 40..72, 190..813] {
        fill_with_spaces(&mut out[range], is_joliet);
    }
    let label: Vec<u8> =
        if is_joliet { label.encode_utf16().flat_map(u16::to_be_bytes).collect() } else { label.bytes().collect() };
    let length = label.len().min(32);
    out[40..40 + length].copy_from_slice(&label[..length]);
    out[80..88].copy_from_slice(&both_endian_u32(total_sectors));
    if is_joliet {
        // This escape sequence marks a Joliet volume.
        out[88..91].copy_from_slice(b"%/E");
    }
    // Volume set size, volume number, block size, path table size, both path table locations, and the root record.
    out[120..124].copy_from_slice(&both_endian_u16(1));
    out[124..128].copy_from_slice(&both_endian_u16(1));
    out[128..132].copy_from_slice(&both_endian_u16(SECTOR_BYTES as u16));
    out[132..140].copy_from_slice(&both_endian_u32(10));
    out[140..144].copy_from_slice(&path_table_sector.to_le_bytes());
    out[148..152].copy_from_slice(&(path_table_sector + 1).to_be_bytes());
    out[156..190].copy_from_slice(&directory_record(&[0], root_sector, SECTOR_BYTES as u32, true, &[]));
    // An unspecified date is sixteen ASCII zeros and a zero offset.
    for start in [813, 830, 847, 864] {
        out[start..start + 16].fill(b'0');
    }
    // The file structure version.
    out[881] = 1;
    out
}

fn fill_with_spaces(field: &mut [u8], is_joliet: bool) {
    for (index, byte) in field.iter_mut().enumerate() {
        *byte = if is_joliet && index % 2 == 0 { 0 } else { b' ' };
    }
}

fn path_table(root_sector: u32, big_endian: bool) -> Vec<u8> {
    let mut out = vec![0; SECTOR_BYTES];
    out[0] = 1;
    out[2..6].copy_from_slice(&if big_endian { root_sector.to_be_bytes() } else { root_sector.to_le_bytes() });
    out[6..8].copy_from_slice(&if big_endian { 1u16.to_be_bytes() } else { 1u16.to_le_bytes() });
    out
}

fn root_directory(files: &[File<'_>], file_sectors: &[u32], is_joliet: bool) -> Option<Vec<u8>> {
    let root_sector = if is_joliet { JOLIET_ROOT_SECTOR } else { ROOT_SECTOR };
    // The first record announces the System Use Sharing Protocol, which Rock Ridge requires.
    let susp_marker: &[u8] = if is_joliet { &[] } else { b"SP\x07\x01\xbe\xef\x00" };
    let mut out = directory_record(&[0], root_sector, SECTOR_BYTES as u32, true, susp_marker);
    out.extend(directory_record(&[1], root_sector, SECTOR_BYTES as u32, true, &[]));
    let mut order: Vec<usize> = (0..files.len()).collect();
    order.sort_by_key(|index| files[*index].name);
    for index in order {
        let file = &files[index];
        let length = u32::try_from(file.content.len()).ok()?;
        let (name, system_use) = if is_joliet {
            (file.name.encode_utf16().flat_map(u16::to_be_bytes).collect(), Vec::new())
        } else {
            (format!("FILE{index}.;1").into_bytes(), rock_ridge_fields(file.name)?)
        };
        // A record's length, including its header and padding, must fit in one byte.
        if 34 + name.len() + system_use.len() > 250 {
            return None;
        }
        out.extend(directory_record(&name, file_sectors[index], length, false, &system_use));
    }
    if out.len() > SECTOR_BYTES {
        return None;
    }
    out.resize(SECTOR_BYTES, 0);
    Some(out)
}

/// Encodes the Rock Ridge name and mode of a world-readable regular file.
fn rock_ridge_fields(name: &str) -> Option<Vec<u8>> {
    let mut out = b"PX\x24\x01".to_vec();
    // Mode, link count, uid and gid.
    for value in [0o100_444, 1, 0, 0] {
        out.extend(both_endian_u32(value));
    }
    out.extend([b'N', b'M', u8::try_from(5 + name.len()).ok()?, 1, 0]);
    out.extend(name.bytes());
    Some(out)
}

fn directory_record(name: &[u8], first_sector: u32, length: u32, is_directory: bool, system_use: &[u8]) -> Vec<u8> {
    let mut out = vec![0; 33];
    out[2..10].copy_from_slice(&both_endian_u32(first_sector));
    out[10..18].copy_from_slice(&both_endian_u32(length));
    // A fixed date (1 January 1970) keeps the image reproducible.
    out[18..25].copy_from_slice(&[70, 1, 1, 0, 0, 0, 0]);
    out[25] = if is_directory { 2 } else { 0 };
    out[28..32].copy_from_slice(&both_endian_u16(1));
    out[32] = name.len() as u8;
    out.extend_from_slice(name);
    if out.len() % 2 == 1 {
        out.push(0);
    }
    out.extend_from_slice(system_use);
    if out.len() % 2 == 1 {
        out.push(0);
    }
    out[0] = out.len() as u8;
    out
}

fn both_endian_u16(value: u16) -> [u8; 4] {
    let ([a, b], [c, d]) = (value.to_le_bytes(), value.to_be_bytes());
    [a, b, c, d]
}

fn both_endian_u32(value: u32) -> [u8; 8] {
    let mut out = [0; 8];
    out[..4].copy_from_slice(&value.to_le_bytes());
    out[4..].copy_from_slice(&value.to_be_bytes());
    out
}
