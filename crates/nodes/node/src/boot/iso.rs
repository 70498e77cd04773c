//! Reads a file from the root directory of an ISO 9660 image. Joliet names take precedence over Rock Ridge names and
//! plain names. All sizes in the image are bounds-checked.

use std::io::{self, Read, Seek, SeekFrom};

const SECTOR_BYTES: u64 = 2048;
/// Maximum number of volume descriptors to scan.
const MAX_DESCRIPTORS: u64 = 32;
const FIRST_DESCRIPTOR_SECTOR: u64 = 16;
const PRIMARY_DESCRIPTOR: u8 = 1;
const SUPPLEMENTARY_DESCRIPTOR: u8 = 2;
const TERMINATOR_DESCRIPTOR: u8 = 255;
/// Size of a directory record up to the file name. Its last byte is the length of the name.
const RECORD_HEADER_BYTES: usize = 33;
const DIRECTORY_FLAG: u8 = 2;
const MAX_DIRECTORY_BYTES: u32 = 256 * 1024;

struct RootDirectory {
    is_joliet: bool,
    first_sector: u32,
    size_bytes: u32,
}

/// Reads the file `name` of the root directory, up to `max_bytes` bytes; a larger file is an error.
pub(crate) fn read_root_file<R: Read + Seek>(image: &mut R, name: &str, max_bytes: usize) -> io::Result<Vec<u8>> {
    let root = find_root_directory(image)?;
    if root.size_bytes > MAX_DIRECTORY_BYTES {
        return Err(invalid_data("the root directory is too large"));
    }
    let directory = read_at(image, root.first_sector, root.size_bytes as usize)?;
    let mut offset = 0;
    while offset < directory.len() {
        let length = usize::from(directory[offset]);
        if length == 0 {
            // Records do not cross sectors; the rest of this one is padding.
            offset = (offset / SECTOR_BYTES as usize + 1) * SECTOR_BYTES as usize;
            continue;
        }
        let record =
            directory.get(offset..offset + length).ok_or_else(|| invalid_data("a directory record is truncated"))?;
        offset += length;
        let Some(entry) = parse_record(record, root.is_joliet) else { continue };
        if !entry.is_directory && entry.name.eq_ignore_ascii_case(name) {
            if entry.size_bytes as usize > max_bytes {
                return Err(invalid_data("the file is larger than allowed"));
            }
            return read_at(image, entry.first_sector, entry.size_bytes as usize);
        }
    }
    Err(io::Error::new(io::ErrorKind::NotFound, format!("the image has no file {name:?}")))
}

fn find_root_directory<R: Read + Seek>(image: &mut R) -> io::Result<RootDirectory> {
    let mut primary = None;
    for index in 0..MAX_DESCRIPTORS {
        let sector =
            read_at(image, u32::try_from(FIRST_DESCRIPTOR_SECTOR + index).unwrap_or(u32::MAX), SECTOR_BYTES as usize)?;
        if &sector[1..6] != b"CD001" {
            return Err(invalid_data("not an ISO 9660 image"));
        }
        let root_record = &sector[156..190];
        let root_directory = |is_joliet| RootDirectory {
            is_joliet,
            first_sector: u32_from_le(&root_record[2..6]),
            size_bytes: u32_from_le(&root_record[10..14]),
        };
        match sector[0] {
            PRIMARY_DESCRIPTOR => primary = Some(root_directory(false)),
            // These escape sequences mark a Joliet volume, whose names are UTF-16.
            SUPPLEMENTARY_DESCRIPTOR if matches!(&sector[88..91], b"%/@" | b"%/C" | b"%/E") => {
                return Ok(root_directory(true));
            }
            TERMINATOR_DESCRIPTOR => break,
            _ => {}
        }
    }
    primary.ok_or_else(|| invalid_data("no primary volume descriptor"))
}

struct Entry {
    name: String,
    is_directory: bool,
    first_sector: u32,
    size_bytes: u32,
}

fn parse_record(record: &[u8], is_joliet: bool) -> Option<Entry> {
    let header = record.get(..RECORD_HEADER_BYTES)?;
    let length = usize::from(header[32]);
    let raw_name = record.get(RECORD_HEADER_BYTES..RECORD_HEADER_BYTES + length)?;
    let name = if is_joliet {
        let units: Vec<u16> = raw_name.as_chunks().0.iter().copied().map(u16::from_be_bytes).collect();
        String::from_utf16_lossy(&units)
    } else {
        let system_use_offset = RECORD_HEADER_BYTES + length + usize::from(length % 2 == 0);
        rock_ridge_name(record.get(system_use_offset..).unwrap_or_default())
            .unwrap_or_else(|| String::from_utf8_lossy(raw_name).into_owned())
    };
    let name = name.split(';').next().unwrap_or_default().trim_end_matches('.').to_owned();
    Some(Entry {
        name,
        is_directory: header[25] & DIRECTORY_FLAG != 0,
        first_sector: u32_from_le(&header[2..6]),
        size_bytes: u32_from_le(&header[10..14]),
    })
}

/// Returns the Rock Ridge name (the `NM` fields) from a record's system use area.
fn rock_ridge_name(mut area: &[u8]) -> Option<String> {
    let mut name = Vec::new();
    while let Some(field_header) = area.get(..4) {
        let length = usize::from(field_header[2]);
        let field = area.get(..length).filter(|field| field.len() >= 4)?;
        if &field_header[..2] == b"NM" {
            name.extend_from_slice(field.get(5..)?);
        }
        area = &area[length..];
    }
    if name.is_empty() { None } else { Some(String::from_utf8_lossy(&name).into_owned()) }
}

fn read_at<R: Read + Seek>(image: &mut R, sector: u32, length: usize) -> io::Result<Vec<u8>> {
    image.seek(SeekFrom::Start(u64::from(sector) * SECTOR_BYTES))?;
    let mut data = vec![0; length];
    image.read_exact(&mut data)?;
    Ok(data)
}

fn u32_from_le(bytes: &[u8]) -> u32 {
    bytes.try_into().map_or(0, u32::from_le_bytes)
}

fn invalid_data(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}
