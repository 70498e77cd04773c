//! Tests of the image's structure; the integration tests mount one in a real kernel.
#![allow(clippy::unwrap_used)]

use super::*;

fn sector(image: &[u8], number: u32) -> &[u8] {
    &image[number as usize * SECTOR_BYTES..][..SECTOR_BYTES]
}

fn read_u32_le(bytes: &[u8]) -> u32 {
    u32::from_le_bytes(bytes[..4].try_into().unwrap())
}

/// Name, extent and length of each record.
fn parse_records(directory: &[u8]) -> Vec<(Vec<u8>, u32, u32)> {
    let (mut out, mut offset) = (Vec::new(), 0);
    while directory[offset] != 0 {
        let record = &directory[offset..offset + directory[offset] as usize];
        out.push((
            record[33..33 + record[32] as usize].to_vec(),
            read_u32_le(&record[2..]),
            read_u32_le(&record[10..]),
        ));
        offset += record.len();
    }
    out
}

#[test]
fn primary_and_joliet_directories_list_the_same_files() {
    let two_sectors = vec![b'x'; SECTOR_BYTES + 1];
    let files = [File { name: "user-data", content: b"hello" }, File { name: "meta-data", content: &two_sectors }];
    let image = build_image("cidata", &files).unwrap();
    assert_eq!(image.len() % SECTOR_BYTES, 0);
    assert_eq!(&sector(&image, 16)[..7], b"\x01CD001\x01");
    assert_eq!(&sector(&image, 16)[40..48], b"cidata  ");
    assert_eq!(&sector(&image, 17)[88..91], b"%/E");
    assert_eq!(&sector(&image, 18)[..6], b"\xffCD001");
    assert_eq!(read_u32_le(&sector(&image, 16)[80..]) as usize * SECTOR_BYTES, image.len());

    // Offset 158 of a volume descriptor holds the sector of the root directory.
    let joliet = parse_records(sector(&image, read_u32_le(&sector(&image, 17)[158..])));
    let name: Vec<u8> = "user-data".encode_utf16().flat_map(u16::to_be_bytes).collect();
    let (_, extent, length) = joliet.iter().find(|record| record.0 == name).unwrap();
    assert_eq!(&sector(&image, *extent)[..*length as usize], b"hello");

    let primary = sector(&image, read_u32_le(&sector(&image, 16)[158..]));
    assert_eq!(parse_records(primary).len(), 4);
    assert!(primary.windows(9).any(|window| window == b"meta-data"), "Rock Ridge holds the name");
    let primary_extents: Vec<(u32, u32)> =
        parse_records(primary)[2..].iter().map(|record| (record.1, record.2)).collect();
    let mut joliet_extents: Vec<(u32, u32)> = joliet[2..].iter().map(|record| (record.1, record.2)).collect();
    joliet_extents.sort_unstable();
    let mut primary_extents = primary_extents;
    primary_extents.sort_unstable();
    assert_eq!(primary_extents, joliet_extents);
}

#[test]
fn too_many_or_too_long_names_are_refused() {
    let name = "n".repeat(300);
    assert!(build_image("cidata", &[File { name: &name, content: b"" }]).is_none());
    let names: Vec<String> = (0..40).map(|index| format!("file-{index}")).collect();
    let files: Vec<File<'_>> = names.iter().map(|name| File { name, content: b"" }).collect();
    assert!(build_image("cidata", &files).is_none());
}
