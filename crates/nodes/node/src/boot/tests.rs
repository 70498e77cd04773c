//! Tests of reading a VM's boot configuration from an ISO image, of drive discovery and of kernel module lists.

use super::drives::{UserData, image_archives, list_from_command_line, parse_user_data};
use super::iso::read_root_file;
use super::modules::Modules;
use std::io::{Cursor, ErrorKind};

/// Builds a minimal ISO 9660 image with volume descriptors from sector 16, the root directory in sector 20 and one file
/// in sector 21.
fn iso_image(joliet: bool, name: &[u8], rock_ridge: &[u8], content: &[u8]) -> Vec<u8> {
    let mut image = vec![0u8; 2048 * 24];
    let mut write_descriptor = |sector: usize, kind: u8, escape: &[u8]| {
        let offset = sector * 2048;
        image[offset] = kind;
        image[offset + 1..offset + 6].copy_from_slice(b"CD001");
        image[offset + 88..offset + 88 + escape.len()].copy_from_slice(escape);
        image[offset + 158..offset + 162].copy_from_slice(&20u32.to_le_bytes());
        image[offset + 166..offset + 170].copy_from_slice(&2048u32.to_le_bytes());
    };
    // Descriptor types: 1 is primary, 2 is supplementary (Joliet), and 255 ends the list.
    write_descriptor(16, 1, b"");
    if joliet {
        write_descriptor(17, 2, b"%/E");
    } else {
        write_descriptor(17, 255, b"");
    }
    write_descriptor(18, 255, b"");
    // The file's directory record: first sector, size, name length and name.
    let mut record = vec![0u8; 33];
    record[2..6].copy_from_slice(&21u32.to_le_bytes());
    record[10..14].copy_from_slice(&u32::try_from(content.len()).unwrap().to_le_bytes());
    record[32] = u8::try_from(name.len()).unwrap();
    record.extend_from_slice(name);
    if name.len().is_multiple_of(2) {
        record.push(0);
    }
    record.extend_from_slice(rock_ridge);
    record[0] = u8::try_from(record.len()).unwrap();
    // The directory starts with its "." record.
    let mut directory = vec![34u8];
    directory.extend_from_slice(&[0; 31]);
    directory.extend_from_slice(&[1, 0]);
    directory[25] = 2;
    directory.extend_from_slice(&record);
    image[20 * 2048..20 * 2048 + directory.len()].copy_from_slice(&directory);
    image[21 * 2048..21 * 2048 + content.len()].copy_from_slice(content);
    image
}

#[test]
fn files_are_found_by_joliet_rock_ridge_and_plain_names() {
    let joliet_name: Vec<u8> = "user-data".encode_utf16().flat_map(u16::to_be_bytes).collect();
    let mut rock_ridge_field = b"NM".to_vec();
    rock_ridge_field.extend_from_slice(&[14, 1, 0]);
    rock_ridge_field.extend_from_slice(b"user-data");
    for image in [
        iso_image(true, &joliet_name, b"", b"hello"),
        iso_image(false, b"USER_DAT.;1", &rock_ridge_field, b"hello"),
        iso_image(false, b"USER-DATA.;1", b"", b"hello"),
    ] {
        assert_eq!(read_root_file(&mut Cursor::new(image), "user-data", 10).unwrap(), b"hello");
    }
}

#[test]
fn corrupt_images_return_errors() {
    let valid = iso_image(false, b"USER-DATA.;1", b"", b"hello");
    let error_kind =
        |image: &[u8], name, limit| read_root_file(&mut Cursor::new(image), name, limit).unwrap_err().kind();
    assert_eq!(error_kind(&valid, "user-data", 4), ErrorKind::InvalidData, "over the limit");
    assert_eq!(error_kind(&valid, "meta-data", 4), ErrorKind::NotFound);
    for length in [0, 100, 16 * 2048, 20 * 2048, 21 * 2048 + 2] {
        assert_eq!(error_kind(&valid[..length], "user-data", 10), ErrorKind::UnexpectedEof, "cut at {length}");
    }
    // A corrupt byte must never cause a panic.
    for offset in (16 * 2048..20 * 2048 + 100).step_by(7) {
        for value in [0, 1, 127, 255] {
            let mut corrupt = valid.clone();
            corrupt[offset] = value;
            let _ = read_root_file(&mut Cursor::new(corrupt), "user-data", 10);
        }
    }
}

#[test]
fn user_data_without_its_header_is_rejected() {
    let config = serde_json::json!({
        "server": "https://10.0.2.2:6443", "cluster": "c", "nodeName": "n", "certificateAuthority": "ca",
        "podCidr": "10.244.0.0/24", "clusterCidr": "10.244.0.0/16", "serviceCidr": "10.96.0.0/16",
        "clusterDns": "10.96.0.10", "clusterDomain": "cluster.local",
    });
    let valid = format!("#socialweb-node\n{config}");
    assert!(matches!(parse_user_data(valid.as_bytes()).unwrap(), UserData::Local(config) if config.node_name == "n"));
    assert!(parse_user_data(config.to_string().as_bytes()).unwrap_err().to_string().contains("the first line is not"));
    assert!(parse_user_data(b"#cloud-config\n{}").unwrap_err().to_string().contains("the first line is not"));
}

#[test]
fn images_are_ordered_by_number() {
    let drives = ["image10", "image2", "cidata", "imagex"].map(|s| (s.to_owned(), s.into())).into();
    assert_eq!(image_archives(&drives), [std::path::PathBuf::from("image2"), "image10".into()]);
}

#[test]
fn the_command_line_names_the_drives_in_order() {
    let dev = tempfile::tempdir().unwrap();
    for name in ["vda", "vdb"] {
        std::fs::write(dev.path().join(name), "").unwrap();
    }
    let expected =
        [("join", "vda"), ("cidata", "vdb")].map(|(serial, name)| (serial.to_owned(), dev.path().join(name)));
    let drives = list_from_command_line("quiet socialweb.drives=join,cidata,absent\n", dev.path());
    assert_eq!(drives, Some(expected.into()));
    assert_eq!(list_from_command_line("quiet panic=-1\n", dev.path()), None);
}

#[test]
fn module_sets_are_lists_of_files() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("order-pod"), "a.ko\n\nsub/b.ko\n").unwrap();
    let modules = Modules::new(dir.path());
    assert_eq!(modules.files("pod").unwrap(), [dir.path().join("a.ko"), dir.path().join("sub/b.ko")]);
    assert!(modules.files("absent").unwrap().is_empty());
    assert!(modules.load("absent").is_ok());
    assert_eq!(modules.load("pod").unwrap_err().kind(), ErrorKind::NotFound, "the files do not exist");
}
