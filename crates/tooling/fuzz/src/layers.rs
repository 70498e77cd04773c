//! Reads image archives and layers, and flattens the layers into an EROFS file system.

use flate2::Compression;
use flate2::write::GzEncoder;
use oci::archive::Archive;
use oci::{Digest, ImageOptions};
use rustix::fs::{MemfdFlags, memfd_create};
use serde_json::json;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use tar::{EntryType, Header};

const TAR_BLOCK_BYTES: usize = 512;
const EROFS_BLOCK_BYTES: u64 = 4096;
/// The position of the number of blocks in an EROFS file system.
const BLOCK_COUNT_OFFSET: u64 = 1024 + 36;
/// Lower than the production limit, so that a sparse file or a compressed layer is quick to write.
const MAX_UNPACKED_BYTES: u64 = 1 << 20;

/// Reads the input as an image archive, and its parts as the layers of one image.
pub(crate) fn run(input: &[u8]) {
    let options = ImageOptions { max_unpacked_bytes: MAX_UNPACKED_BYTES, ..ImageOptions::default() };
    let blobs: Vec<_> = crate::split(input).into_iter().take(options.max_layers).map(with_valid_checksums).collect();

    let file = memory_file();
    file.write_all_at(&blobs[0], 0).expect("the file is writable");
    let _ = Archive::open(file, &options).and_then(|archive| archive.images(node_api::Architecture::NATIVE, &options));

    let mut layers = Vec::new();
    for blob in &blobs {
        let Ok(summary) = oci::layer::read(&mut blob.as_slice(), &options, &mut |_, _| Ok(())) else { return };
        layers.push((blob.as_slice(), summary.diff_id));
    }
    let file = memory_file();
    if images::flatten_layers(&layers, &file, &options).is_ok() {
        let mut block_count = [0; 4];
        file.read_exact_at(&mut block_count, BLOCK_COUNT_OFFSET).expect("the file system has a superblock");
        let size = file.metadata().expect("the file has a size").len();
        assert_eq!(u64::from(u32::from_le_bytes(block_count)) * EROFS_BLOCK_BYTES, size);
        assert!(size <= MAX_UNPACKED_BYTES);
    }
}

fn memory_file() -> File {
    memfd_create("fuzz", MemfdFlags::CLOEXEC).expect("a file can be created").into()
}

/// Corrects the checksum of each tar header, which would otherwise reject nearly every mutation.
fn with_valid_checksums(blob: &[u8]) -> Vec<u8> {
    let mut blob = blob.to_vec();
    for block in blob.as_chunks_mut::<TAR_BLOCK_BYTES>().0 {
        let mut header = Header::from_byte_slice(block).clone();
        if header.as_ustar().is_some() || header.as_gnu().is_some() {
            header.set_cksum();
            block.copy_from_slice(header.as_bytes());
        }
    }
    blob
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let file = |path: &str, content: &str| entry(EntryType::Regular, path, "", content.as_bytes());
    let link = |kind, path, target| entry(kind, path, target, b"");
    let lower = [
        link(EntryType::Directory, "a/", ""),
        file("a/b", "text"),
        link(EntryType::Symlink, "c", "/a/../a"),
        link(EntryType::Link, "d", "c/b"),
    ]
    .concat();
    let upper = [file("c/.wh..wh..opq", ""), file(".wh.d", ""), file("c/e/f", "")].concat();
    let devices = [link(EntryType::Char, "a", ""), link(EntryType::Block, "b", ""), link(EntryType::Fifo, "c", "")];
    let long_names = [
        entry(EntryType::GNULongName, "name", "", &[b'n'; 200]),
        entry(EntryType::GNULongLink, "link", "", &[b'l'; 1100]),
        link(EntryType::Symlink, "a", "b"),
    ];
    let attributes = [("path", "a/b"), ("uid", "3000000"), ("size", "4"), ("SCHILY.xattr.user.a", "b")];
    let sparse_map = format!("{:\0<TAR_BLOCK_BYTES$}text", "2\n0\n2\n5000\n2\n");
    let pax_sparse = [pax(&[("GNU.sparse.name", "a"), ("GNU.sparse.realsize", "9000")]), file("b", &sparse_map)];
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(&lower).expect("a layer can be compressed");
    // A skippable frame, and a frame with one uncompressed block of 512 bytes.
    let zstd_headers = b"\x50\x2a\x4d\x18\x01\0\0\0x\x28\xb5\x2f\xfd\0\0\x01\x10\0";

    let config = json!({"config": {"Env": ["A=b"]}, "rootfs": {"diff_ids": [Digest::of(b"")]}}).to_string();
    let saved_images = json!([{"Config": "c.json", "RepoTags": ["a.test:5000/b:c"], "Layers": ["l"]}]);
    let descriptor = |blob: &str| json!({"digest": Digest::of(blob.as_bytes()), "annotations": {"io.containerd.image.name": "a.test/b:c"}});
    let manifest = json!({"config": descriptor(&config), "layers": [descriptor("")]}).to_string();
    let blob = |content: &str| file(&format!("blobs/sha256/{}", Digest::of(content.as_bytes()).hex()), content);
    let index = json!({"manifests": [descriptor(&manifest)]});
    vec![
        [&lower, crate::SEPARATOR, &upper].concat(),
        devices.concat(),
        long_names.concat(),
        [pax(&attributes), file("a", "text")].concat(),
        pax_sparse.concat(),
        gnu_sparse(),
        gzip.finish().expect("a layer can be compressed"),
        [zstd_headers.as_slice(), &file("a", "")].concat(),
        [file("manifest.json", &saved_images.to_string()), file("c.json", &config)].concat(),
        [file("index.json", &index.to_string()), blob(&manifest), blob(&config)].concat(),
    ]
}

/// Encodes one entry of a tar archive.
fn entry(kind: EntryType, path: &str, link_target: &str, content: &[u8]) -> Vec<u8> {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_path(path).and_then(|()| header.set_link_name_literal(link_target)).expect("the names fit");
    header.set_size(content.len() as u64);
    header.set_cksum();
    let mut bytes = [header.as_bytes(), content].concat();
    bytes.resize(bytes.len().next_multiple_of(TAR_BLOCK_BYTES), 0);
    bytes
}

fn pax(records: &[(&str, &str)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    let records = records.iter().map(|(key, value)| (*key, value.as_bytes()));
    builder.append_pax_extensions(records).expect("the records can be written");
    builder.get_ref().clone()
}

fn gnu_sparse() -> Vec<u8> {
    let mut bytes = entry(EntryType::GNUSparse, "a", "", b"text");
    let mut header = Header::from_byte_slice(&bytes[..TAR_BLOCK_BYTES]).clone();
    let gnu = header.as_gnu_mut().expect("the header has the GNU format");
    gnu.set_real_size(9000);
    gnu.sparse[0].set_offset(4096);
    gnu.sparse[0].set_length(4);
    bytes[..TAR_BLOCK_BYTES].copy_from_slice(header.as_bytes());
    with_valid_checksums(&bytes)
}
