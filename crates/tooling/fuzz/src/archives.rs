//! Restores backups, and imports the volumes of exports.

use async_trait::async_trait;
use backup::archive::{Kind, Reader, Record, Writer};
use backup::volumes::{Attachments, ChangeRequest, Changes, Limits, Volumes};
use backup::{Disk, Result};
use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use runtime::Shutdown;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use store::{Entry, Memory, Revision};

const LIMITS: Limits = Limits { volumes: 4, cluster_bytes: 1 << 40, account_bytes: Some(1 << 30) };
const LENGTH_BYTES: usize = size_of::<u32>();

/// The start of an archive, up to its first block.
static HEADER: LazyLock<Vec<u8>> = LazyLock::new(|| new_writer().replace_output(io::sink()).1);

/// Returns the decompressed block of a backup and of an export, and both archives.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let entry = |key: &'static str| {
        Record::Entry(Entry { key: key.into(), value: "{}".into(), created: Revision(1), modified: Revision(2) })
    };
    let file = |path: &str| Record::File { path: path.into(), size: 8192 };
    let data = |offset| Record::Data { offset, bytes: "data".into() };
    let backup = [
        entry("r/socialweb.computer/clusters/root/_/a"),
        entry("r/core/nodes/a/_/b"),
        entry("tenancy/lc/a/certificates/1"),
        entry("tenancy/lc/a/denied"),
        file("clusters/a/volumes/b.img"),
        data(0),
        data(4096),
        file("images/c"),
    ];
    let object = Record::Object { path: "core/secrets/default/a".into(), json: "{}".into() };
    let export = [Record::Manifest("{}".into()), object, file("a.img"), data(1), data(8188), file("b.pending")];
    let archive_and_block = |records: &[Record]| {
        let mut writer = new_writer();
        records.iter().for_each(|record| writer.write(record).expect("a record can be written"));
        let archive = writer.finish().expect("an archive can be written");
        let mut header = archive.as_slice();
        Reader::open(&mut header).expect("the seed has a header");
        let compressed = &header[LENGTH_BYTES..header.len() - LENGTH_BYTES - SHA256_OUTPUT_LEN];
        let mut block = Vec::new();
        DeflateDecoder::new(compressed).read_to_end(&mut block).expect("the seed has one block");
        let wrapped = wrap(&block);
        let mut reader = Reader::open(wrapped.as_slice()).expect("a wrapped block has a header");
        let unwrapped: Result<Vec<_>> = std::iter::from_fn(|| reader.next_record().transpose()).collect();
        assert_eq!(unwrapped.expect("a wrapped block is valid"), records);
        [archive, block]
    };
    [archive_and_block(&backup), archive_and_block(&export)].concat()
}

/// Reads the input as an archive if it has a header, and otherwise as the content of an archive's only block. A
/// mutation rarely leaves the compression and the checksum intact.
pub(crate) fn run(input: &[u8]) {
    let archive = match Reader::open(input) {
        Ok(reader) => {
            let _ = reader.verify_checksum();
            input.to_vec()
        }
        Err(_) => wrap(input),
    };
    let open = || Reader::open(archive.as_slice()).expect("the archive has a header");
    let directory = crate::scratch_directory();
    let state_dir = directory.path().join("state");
    std::fs::create_dir(&state_dir).expect("the directory is writable");
    let disk = Disk { state_dir, min_free_bytes: 0, shutdown: Shutdown::new() };
    let runtime = crate::paused_runtime();
    let _guard = runtime.enter();
    if let Ok(report) = backup::server::restore(&mut open(), &Memory::default(), &disk, &[]) {
        assert_eq!(backup::server::inspect(&mut open()).ok().map(|inspected| inspected.summary), Some(report.summary));
    }
    let _ = import_volumes(open(), disk);
    let file_count = directory.path().read_dir().expect("the directory is readable").count();
    assert_eq!(file_count, 1, "a file is outside the state directory");
}

fn import_volumes(mut reader: Reader<&[u8]>, disk: Disk) -> Result<()> {
    let mut importer = Volumes::new(disk, Arc::new(NoNodes)).importer("imported", LIMITS);
    while let Some(record) = reader.next_record()? {
        match record {
            Record::File { path, size } => importer.start_file(path, size)?,
            Record::Data { offset, bytes } => importer.write(offset, &bytes)?,
            _ => {}
        }
    }
    importer.finish()
}

fn new_writer() -> Writer<Vec<u8>> {
    Writer::new(Vec::new(), Kind::Server, None).expect("a header can be written")
}

/// Returns an archive that has one block and a valid checksum.
fn wrap(block: &[u8]) -> Vec<u8> {
    let mut encoder = DeflateEncoder::new(Vec::new(), Compression::none());
    let compressed = encoder.write_all(block).and_then(|()| encoder.finish()).expect("a block can be compressed");
    let length = (compressed.len() as u32).to_be_bytes();
    let content = [HEADER.as_slice(), &length, &compressed, &[0; LENGTH_BYTES]].concat();
    [&content, digest(&SHA256, &content).as_ref()].concat()
}

/// The attachments of a server without nodes.
struct NoNodes;

#[async_trait]
impl Attachments for NoNodes {
    async fn track_writes(&self, _: &str, _: &[PathBuf]) -> io::Result<()> {
        Ok(())
    }

    async fn copy_writes(&self, _: &str, _: &[(PathBuf, Arc<File>)]) -> io::Result<Vec<PathBuf>> {
        Ok(Vec::new())
    }

    async fn clusters_with_nodes(&self) -> io::Result<Vec<String>> {
        Ok(Vec::new())
    }

    async fn take_changes(&self, _: &str, _: &[ChangeRequest], _: u64) -> io::Result<Vec<(PathBuf, Changes)>> {
        Ok(Vec::new())
    }
}
