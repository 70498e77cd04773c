//! The journal: a write-ahead log of the transactions committed since the last checkpoint.
//!
//! A checkpoint applies those transactions to the data file (a redb database) and fsyncs it. A durable commit to the
//! data file writes scattered pages and needs two fsyncs. Appending one record to a preallocated file needs one
//! sequential write and one fsync. The journal has two equal segments that are used alternately, so appends continue in
//! one while the other is checkpointed. A segment is reused only after a checkpoint covers all of its records.
//!
//! A record consists of a salt, the preceding revision, the payload length, a CRC-32 and the encoded transactions. The
//! salt is also stored at the start of the file. It is random and changes whenever the file is reinitialized, so a
//! client cannot craft a value that looks like a record. Old records are not erased; recovery recognizes them by their
//! revision.
//!
//! The salt at the start of the file is followed by a magic string and the format version. Every future format must
//! keep both at these offsets. Release 0.1.0 wrote format 1 with zeros in their place.

use super::file::is_out_of_space;
use crate::{KeyRange, Op, Txn};
use bytes::Bytes;
use std::fs::{File, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt;
use std::path::Path;

const SALT_BYTES: usize = 16;
const RECORD_HEADER_BYTES: usize = SALT_BYTES + size_of::<u64>() + 2 * size_of::<u32>();
/// Offset of the first segment. The header block before it is written only once.
const FIRST_SEGMENT_OFFSET: u64 = 4096;

const MAGIC: &[u8; 8] = b"SWCJRNL\0";
const FORMAT_VERSION: u32 = 1;

const PUT: u8 = 1;
const DELETE: u8 = 2;
const DELETE_RANGE: u8 = 3;

/// The journal of an open store.
#[derive(Debug)]
pub(super) struct Journal {
    file: File,
    segment_bytes: u64,
    salt: [u8; SALT_BYTES],
    /// Offset of the active segment.
    segment_start: u64,
    /// Offset of the next record.
    write_offset: u64,
    /// The revision at the last segment switch. The previous segment contains nothing newer.
    switch_revision: u64,
    /// Bytes in the previous segment that recovery may still need.
    previous_len: u64,
    /// Whether the header is written and both segments are allocated.
    preallocated: bool,
}

impl Journal {
    /// Opens the journal, creating an empty one if there is none.
    pub(super) fn open(path: &Path, max_bytes: u64) -> io::Result<Self> {
        let file = OpenOptions::new().create(true).truncate(false).read(true).write(true).open(path)?;
        let segment_bytes = max_bytes / 2;
        let salt = rand::random();
        Ok(Self {
            file,
            segment_bytes,
            salt,
            segment_start: FIRST_SEGMENT_OFFSET,
            write_offset: FIRST_SEGMENT_OFFSET,
            switch_revision: 0,
            previous_len: 0,
            preallocated: false,
        })
    }

    /// Returns whether the journal may hold records that are not checkpointed.
    pub(super) fn has_records(&self) -> bool {
        self.len() > 0
    }

    /// Returns the number of bytes that recovery may have to replay.
    pub(super) fn len(&self) -> u64 {
        self.previous_len + self.write_offset - self.segment_start
    }

    /// Returns the disk space that preallocation still needs.
    pub(super) fn unallocated_bytes(&self) -> u64 {
        if self.preallocated { 0 } else { FIRST_SEGMENT_OFFSET + 2 * self.segment_bytes }
    }

    /// Returns whether a payload of `bytes` can be appended, given the last checkpoint. Preallocates the file if
    /// needed.
    pub(super) fn has_space(&mut self, bytes: usize, checkpointed_revision: u64) -> io::Result<bool> {
        let record_bytes = (RECORD_HEADER_BYTES + bytes) as u64;
        let fits = record_bytes <= self.segment_bytes
            && (self.fits(record_bytes) || self.switch_revision <= checkpointed_revision);
        Ok(fits && (self.preallocated || self.preallocate()?))
    }

    fn fits(&self, record_bytes: u64) -> bool {
        self.write_offset + record_bytes <= self.segment_start + self.segment_bytes
    }

    /// Appends and fsyncs the transactions that follow revision `base_revision`. The caller must have checked
    /// `has_space`.
    ///
    /// Returns `true` if the journal switched segments. `base_revision` must then be checkpointed before the next
    /// switch.
    pub(super) fn append(&mut self, base_revision: u64, transactions: &Transactions) -> io::Result<bool> {
        let Transactions(payload) = transactions;
        let length = u32::try_from(payload.len()).map_err(io::Error::other)?;
        let mut record = Vec::with_capacity(RECORD_HEADER_BYTES + payload.len());
        record.extend(self.salt);
        record.extend(base_revision.to_be_bytes());
        record.extend(length.to_be_bytes());
        record.extend(checksum(base_revision, payload).to_be_bytes());
        record.extend(payload);
        let record_bytes = record.len() as u64;
        let switches_segment = !self.fits(record_bytes);
        if switches_segment {
            self.previous_len = self.write_offset - self.segment_start;
            self.segment_start = if self.segment_start == FIRST_SEGMENT_OFFSET {
                FIRST_SEGMENT_OFFSET + self.segment_bytes
            } else {
                FIRST_SEGMENT_OFFSET
            };
            (self.write_offset, self.switch_revision) = (self.segment_start, base_revision);
        }
        self.file.write_all_at(&record, self.write_offset)?;
        self.file.sync_data()?;
        self.write_offset += record_bytes;
        Ok(switches_segment)
    }

    /// Writes the header and zero-fills both segments, so that appends never allocate. Returns `false` on a full disk.
    fn preallocate(&mut self) -> io::Result<bool> {
        let mut blocks = [&self.salt[..], MAGIC, &FORMAT_VERSION.to_be_bytes()].concat();
        blocks.resize(usize::try_from(self.unallocated_bytes()).map_err(io::Error::other)?, 0);
        match self.file.write_all_at(&blocks, 0).and_then(|()| self.file.sync_all()) {
            Ok(()) => self.preallocated = true,
            // Leave the remaining space to the data file.
            Err(cause) if is_out_of_space(&cause) => self.file.set_len(0)?,
            Err(cause) => return Err(cause),
        }
        Ok(self.preallocated)
    }

    /// Rewinds to the first segment. All records must have been checkpointed.
    pub(super) fn rewind(&mut self) {
        (self.segment_start, self.write_offset, self.switch_revision, self.previous_len) =
            (FIRST_SEGMENT_OFFSET, FIRST_SEGMENT_OFFSET, 0, 0);
    }

    /// Truncates the file to free its disk space. All records must have been checkpointed.
    pub(super) fn truncate(&mut self) -> io::Result<()> {
        self.rewind();
        self.preallocated = false;
        self.salt = rand::random();
        self.file.set_len(0)
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_all()
    }

    /// Returns all valid records, oldest first, each as its preceding revision and its transactions. Records from
    /// before the last checkpoint may be included and may have gaps.
    pub(super) fn read(&self) -> io::Result<Vec<(u64, Vec<Txn>)>> {
        let mut bytes = vec![0; usize::try_from(self.file.metadata()?.len()).map_err(io::Error::other)?];
        self.file.read_exact_at(&mut bytes, 0)?;
        let (mut rest, mut records) = (&bytes[..], Vec::new());
        let salt = rest.get(..SALT_BYTES).unwrap_or_default();
        if salt.iter().all(|byte| *byte == 0) {
            // A zero salt means that the file was never initialized, so the rest must be zero too.
            let empty = rest.iter().all(|byte| *byte == 0);
            return if empty { Ok(records) } else { Err(damaged()) };
        }
        while !rest.is_empty() {
            match parse_record(&mut rest, salt) {
                Some((base_revision, payload)) => records.push((base_revision, decode(payload).ok_or_else(damaged)?)),
                // Skip over a torn or partly overwritten record.
                None => rest = &rest[1..],
            }
        }
        records.sort_by_key(|(base_revision, _)| *base_revision);
        Ok(records)
    }
}

/// Rejects a journal in an unknown format, without writing to it. Recovery would mistake its records for torn writes
/// and discard them.
pub(super) fn check_format(path: &Path) -> io::Result<()> {
    let mut header = Vec::new();
    match File::open(path) {
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => return Ok(()),
        file => file?.take(FIRST_SEGMENT_OFFSET).read_to_end(&mut header)?,
    };
    let after_salt = header.get(SALT_BYTES..).unwrap_or_default();
    let version = after_salt.strip_prefix(MAGIC).and_then(<[u8]>::first_chunk).copied().map(u32::from_be_bytes);
    match version {
        Some(FORMAT_VERSION) => Ok(()),
        Some(version) => Err(io::Error::other(format!(
            "the journal has format {version}, but this program reads format {FORMAT_VERSION}: run the newer release \
             that wrote it. No file was changed"
        ))),
        None if after_salt.iter().all(|byte| *byte == 0) => Ok(()),
        None => Err(damaged()),
    }
}

/// Consumes one record from `rest` if its salt and checksum are valid.
fn parse_record<'a>(rest: &mut &'a [u8], salt: &[u8]) -> Option<(u64, &'a [u8])> {
    let mut bytes = rest.strip_prefix(salt)?;
    let base_revision = u64::from_be_bytes(*take(&mut bytes)?);
    let length = u32::from_be_bytes(*take(&mut bytes)?) as usize;
    let expected = u32::from_be_bytes(*take(&mut bytes)?);
    let (payload, next) = bytes.split_at_checked(length)?;
    let valid = length > 0 && checksum(base_revision, payload) == expected;
    valid.then(|| {
        *rest = next;
        (base_revision, payload)
    })
}

fn damaged() -> io::Error {
    io::Error::other(
        "the journal is damaged: restore it, or empty it (`truncate --size=0`) to continue without its writes",
    )
}

fn checksum(base_revision: u64, payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&base_revision.to_be_bytes());
    hasher.update(payload);
    hasher.finalize()
}

/// The payload of a record: the encoded operations of a batch of transactions.
#[derive(Debug, Default)]
pub(super) struct Transactions(Vec<u8>);

impl Transactions {
    /// Returns an upper bound on the encoded size of `ops` operations with `bytes` of keys and values.
    pub(super) fn max_encoded_bytes(ops: usize, bytes: usize) -> usize {
        // The operation count takes 4 bytes. Each operation adds at most a tag, a flag and two 4-byte lengths.
        4 + 10 * ops + bytes
    }

    pub(super) fn push(&mut self, txn: &Txn) {
        self.push_length(txn.ops.len());
        for op in &txn.ops {
            match op {
                Op::Put { key, value } => {
                    self.0.push(PUT);
                    self.push_bytes(key);
                    self.push_bytes(value);
                }
                Op::Delete { key } => {
                    self.0.push(DELETE);
                    self.push_bytes(key);
                }
                Op::DeleteRange { range } => {
                    self.0.push(DELETE_RANGE);
                    self.push_bytes(&range.start);
                    self.0.push(u8::from(range.end.is_some()));
                    self.push_bytes(range.end.as_deref().unwrap_or_default());
                }
            }
        }
    }

    fn push_bytes(&mut self, bytes: &[u8]) {
        self.push_length(bytes.len());
        self.0.extend_from_slice(bytes);
    }

    /// Transactions are limited to far less than 4 GiB.
    fn push_length(&mut self, number: usize) {
        self.0.extend(u32::try_from(number).unwrap_or(u32::MAX).to_be_bytes());
    }
}

fn decode(mut payload: &[u8]) -> Option<Vec<Txn>> {
    let mut transactions = Vec::new();
    while !payload.is_empty() {
        let count = u32::from_be_bytes(*take(&mut payload)?);
        let ops = (0..count).map(|_| decode_op(&mut payload)).collect::<Option<_>>()?;
        transactions.push(Txn { conditions: Vec::new(), ops });
    }
    Some(transactions)
}

fn decode_op(payload: &mut &[u8]) -> Option<Op> {
    let [kind] = *take(payload)?;
    let key = decode_bytes(payload)?;
    Some(match kind {
        PUT => Op::Put { key, value: decode_bytes(payload)? },
        DELETE => Op::Delete { key },
        DELETE_RANGE => {
            let [bounded] = *take(payload)?;
            let end = decode_bytes(payload)?;
            Op::DeleteRange { range: KeyRange { start: key, end: (bounded == 1).then_some(end) } }
        }
        _ => return None,
    })
}

fn decode_bytes(payload: &mut &[u8]) -> Option<Bytes> {
    let length = u32::from_be_bytes(*take(payload)?) as usize;
    let (bytes, rest) = payload.split_at_checked(length)?;
    *payload = rest;
    Some(Bytes::copy_from_slice(bytes))
}

fn take<'a, const N: usize>(bytes: &mut &'a [u8]) -> Option<&'a [u8; N]> {
    let (taken, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(taken)
}

#[cfg(test)]
mod tests {
    //! Tests of appending, segment reuse and recovery from torn writes.

    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    fn txn(value: &str) -> Txn {
        let ops = vec![
            Op::Put { key: "a".into(), value: value.to_owned().into() },
            Op::Delete { key: "b".into() },
            Op::DeleteRange { range: KeyRange::prefix("c") },
            Op::DeleteRange { range: KeyRange { start: "d".into(), end: None } },
        ];
        Txn { conditions: Vec::new(), ops }
    }

    fn encoded(values: &[&str]) -> Transactions {
        let mut transactions = Transactions::default();
        values.iter().for_each(|value| transactions.push(&txn(value)));
        transactions
    }

    /// Appends a record if it fits, and returns whether it did.
    fn append(journal: &mut Journal, base_revision: u64, values: &[&str], checkpointed_revision: u64) -> bool {
        let transactions = encoded(values);
        let fits = journal.has_space(transactions.0.len(), checkpointed_revision).unwrap();
        if fits {
            journal.append(base_revision, &transactions).unwrap();
        }
        fits
    }

    /// Reads the records of the journal at `path`.
    fn read_records(path: &Path) -> Vec<(u64, Vec<Vec<Op>>)> {
        let records = Journal::open(path, 0).unwrap().read().unwrap();
        records
            .into_iter()
            .map(|(base_revision, txns)| (base_revision, txns.into_iter().map(|txn| txn.ops).collect()))
            .collect()
    }

    #[test]
    fn appended_records_are_read_back() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("journal");
        let mut journal = Journal::open(&path, 1 << 20).unwrap();
        assert!(!journal.has_records() && read_records(&path).is_empty());
        assert!(append(&mut journal, 4, &["x", "y"], 0));
        assert!(append(&mut journal, 6, &["z"], 0));
        assert_eq!(read_records(&path), [(4, vec![txn("x").ops, txn("y").ops]), (6, vec![txn("z").ops])]);
        // Overwrite the old records with one of a different length, which leaves a fragment behind it.
        journal.rewind();
        assert!(append(&mut journal, 7, &["x", "y", "z"], 0));
        assert_eq!(read_records(&path).last().unwrap(), &(7, vec![txn("x").ops, txn("y").ops, txn("z").ops]));
        journal.truncate().unwrap();
        assert!(!journal.has_records() && read_records(&path).is_empty());
        assert!(append(&mut journal, 8, &["x"], 0));
        assert_eq!(read_records(&path).len(), 1);
    }

    #[test]
    fn segment_is_reused_only_after_a_checkpoint() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("journal");
        let mut journal = Journal::open(&path, 1000).unwrap();
        let (mut next, mut checkpointed_revision) = (0, 0);
        for round in 0..7 {
            while append(&mut journal, next, &[&"x".repeat(next as usize % 90)], checkpointed_revision) {
                next += 1;
            }
            let rejected = "x".repeat(next as usize % 90);
            assert!(journal.len() <= 1000 && next > journal.switch_revision, "round {round}");
            let found: Vec<u64> = read_records(&path).into_iter().map(|(base_revision, _)| base_revision).collect();
            let needed: Vec<u64> = (checkpointed_revision..next).collect();
            assert!(found.ends_with(&needed), "round {round}: {found:?} instead of {needed:?}");
            checkpointed_revision = journal.switch_revision;
            assert!(!append(&mut journal, next, &[&rejected], checkpointed_revision - 1));
        }
        assert!(next > 20);
    }

    /// Simulates power loss during an append: each sector randomly has its old or its new content.
    #[test]
    fn power_loss_preserves_acknowledged_records() {
        const SECTOR: usize = 512;
        let seed = test_support::seed();
        let mut random = StdRng::seed_from_u64(seed);
        let directory = tempfile::tempdir().unwrap();
        let (path, crashed) = (directory.path().join("journal"), directory.path().join("cut"));
        let mut journal = Journal::open(&path, 40 * SECTOR as u64).unwrap();
        let mut checkpointed_revision = 0;
        for next in 0..200 {
            let old_content = std::fs::read(&path).unwrap();
            let values = ["x".repeat(random.random_range(1..3 * SECTOR)), next.to_string()];
            let values = values.each_ref().map(String::as_str);
            if !append(&mut journal, next, &values, checkpointed_revision) {
                checkpointed_revision = journal.switch_revision;
                assert!(append(&mut journal, next, &values, checkpointed_revision));
            }
            let new_content = std::fs::read(&path).unwrap();
            if old_content.is_empty() {
                continue;
            }
            let sectors = old_content.chunks(SECTOR).zip(new_content.chunks(SECTOR));
            let surviving = sectors.map(|(old, new)| if random.random() { old } else { new });
            std::fs::write(&crashed, surviving.collect::<Vec<_>>().concat()).unwrap();
            let surviving: Vec<_> = read_records(&crashed)
                .into_iter()
                .filter(|(base_revision, _)| *base_revision >= checkpointed_revision)
                .collect();
            assert!((checkpointed_revision..next).eq(
                surviving.iter().map(|(base_revision, _)| *base_revision).filter(|base_revision| *base_revision < next)
            ));
            // The interrupted record is either complete or absent.
            let expected = values.map(|value| txn(value).ops).to_vec();
            assert!(
                surviving
                    .iter()
                    .filter(|(base_revision, _)| *base_revision >= next)
                    .all(|last| *last == (next, expected.clone()))
            );
        }
        assert!(checkpointed_revision > 100);
    }

    /// Creates a store whose journal holds one unapplied transaction, and overwrites the header after the salt.
    fn store_with_header(header: &[u8]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        drop(open_store(&directory).unwrap());
        let mut journal = Journal::open(&directory.path().join("journal"), 1000).unwrap();
        assert!(append(&mut journal, 0, &["x"], 0));
        journal.file.write_all_at(header, SALT_BYTES as u64).unwrap();
        directory
    }

    fn open_store(directory: &tempfile::TempDir) -> Result<crate::embedded::Embedded, crate::Error> {
        crate::embedded::Embedded::open(directory, crate::embedded::Options::default())
    }

    #[test]
    fn format_1_is_replayed_with_or_without_a_version() {
        for header in [b"SWCJRNL\0\0\0\0\x01", &[0; 12]] {
            let directory = store_with_header(header);
            assert_eq!(crate::Store::revision(&open_store(&directory).unwrap()).0, 1);
        }
    }

    #[test]
    fn an_unknown_format_is_rejected_and_no_file_changes() {
        for (header, expected) in [(b"SWCJRNL\0\0\0\0\x02", "has format 2"), (b"other header", "is damaged")] {
            let directory = store_with_header(header);
            std::fs::write(directory.path().join("store.redb.new"), "in progress").unwrap();
            let read = |name| std::fs::read(directory.path().join(name)).unwrap();
            let contents = || ["journal", "store.redb", "store.redb.new"].map(read);
            let old_content = contents();
            let error = open_store(&directory).map(drop).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
            assert!(contents() == old_content);
        }
    }

    #[test]
    fn torn_record_is_skipped() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("journal");
        let mut journal = Journal::open(&path, 1 << 20).unwrap();
        assert!(append(&mut journal, 1, &["x"], 0));
        let first = journal.write_offset;
        assert!(append(&mut journal, 2, &["y"], 0));
        for offset in (first..journal.write_offset).step_by(test_support::rounds(7, 1)) {
            let mut byte = [0];
            journal.file.read_exact_at(&mut byte, offset).unwrap();
            journal.file.write_all_at(&[byte[0] ^ 1], offset).unwrap();
            assert_eq!(read_records(&path).len(), 1, "byte {offset} is damaged");
            journal.file.write_all_at(&byte, offset).unwrap();
        }
        assert_eq!(read_records(&path).len(), 2);
    }

    #[test]
    fn append_is_rejected_when_full() {
        let directory = tempfile::tempdir().unwrap();
        let mut journal = Journal::open(&directory.path().join("journal"), 1000).unwrap();
        assert!(!append(&mut journal, 1, &[&"x".repeat(500)], 0));
        assert!(!journal.has_records());
        while append(&mut journal, 1, &["x"], 0) {}
        assert!(journal.has_records() && journal.write_offset <= FIRST_SEGMENT_OFFSET + 1000);
    }
}
