//! The journal: what was written since the data file was last synchronised.
//!
//! To synchronise the data file is to write pages all over it and to wait for the device twice. A
//! group of transactions is durable sooner as one record in a file whose blocks exist; the data file
//! then follows in memory, and on the device while the journal goes on. For that it has two halves: one
//! is written, and begins again when the data file on the device has what the other one has.
//!
//! A record is a salt, the revision before it, its length, a checksum, and operations. The salt, which the
//! file begins with, is new whenever that is laid out anew, and known to nobody, so that no value can be made
//! to look like a record. Records of earlier turns stay behind; their revisions tell that they are old.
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

const SALT: usize = 16;
const HEAD: usize = SALT + 8 + 4 + 4;
/// Where the first half begins: the block before it is never written again.
const START: u64 = 4096;

const MAGIC: &[u8; 8] = b"SWCJRNL\0";
const FORMAT_VERSION: u32 = 1;

const PUT: u8 = 1;
const DELETE: u8 = 2;
const DELETE_RANGE: u8 = 3;

/// The journal of an open store.
#[derive(Debug)]
pub(super) struct Journal {
    file: File,
    half: u64,
    salt: [u8; SALT],
    /// Where the half begins that is being written.
    begin: u64,
    /// Where the next record goes.
    end: u64,
    /// The revision at which this half began: the other one has nothing newer.
    turned: u64,
    /// Bytes of the other half that may still be needed.
    left: u64,
    /// Whether its blocks exist.
    laid_out: bool,
}

impl Journal {
    /// Opens the journal, creating an empty one if there is none.
    pub(super) fn open(path: &Path, max_bytes: u64) -> io::Result<Self> {
        let file = OpenOptions::new().create(true).truncate(false).read(true).write(true).open(path)?;
        let half = max_bytes / 2;
        let salt = rand::random();
        Ok(Self { file, half, salt, begin: START, end: START, turned: 0, left: 0, laid_out: false })
    }

    /// Whether the data file on the device lacks something.
    pub(super) fn is_ahead(&self) -> bool {
        self.len() > 0
    }

    /// Bytes that may have to be applied again.
    pub(super) fn len(&self) -> u64 {
        self.left + self.end - self.begin
    }

    /// Bytes of the device that it will take as soon as it is written to.
    pub(super) fn missing_bytes(&self) -> u64 {
        if self.laid_out { 0 } else { START + 2 * self.half }
    }

    /// Whether there is room for transactions of so many bytes, on the device too, when the data file there has everything
    /// up to the revision `synchronised`.
    pub(super) fn has_room(&mut self, bytes: usize, synchronised: u64) -> io::Result<bool> {
        let size = (HEAD + bytes) as u64;
        let fits = size <= self.half && (self.fits(size) || self.turned <= synchronised);
        Ok(fits && (self.laid_out || self.lay_out()?))
    }

    fn fits(&self, size: u64) -> bool {
        self.end + size <= self.begin + self.half
    }

    /// Makes transactions durable that follow the revision `after`. There must be room for them. Answers whether this
    /// began the other half: the data file has to be synchronised up to that revision before the next.
    pub(super) fn append(&mut self, after: u64, transactions: &Transactions) -> io::Result<bool> {
        let Transactions(payload) = transactions;
        let length = u32::try_from(payload.len()).map_err(io::Error::other)?;
        let mut record = Vec::with_capacity(HEAD + payload.len());
        record.extend(self.salt);
        record.extend(after.to_be_bytes());
        record.extend(length.to_be_bytes());
        record.extend(checksum(after, payload).to_be_bytes());
        record.extend(payload);
        let size = record.len() as u64;
        let turns = !self.fits(size);
        if turns {
            self.left = self.end - self.begin;
            self.begin = if self.begin == START { START + self.half } else { START };
            (self.end, self.turned) = (self.begin, after);
        }
        self.file.write_all_at(&record, self.end)?;
        self.file.sync_data()?;
        self.end += size;
        Ok(turns)
    }

    /// Writes the header, and zeros, so that records find their blocks.
    fn lay_out(&mut self) -> io::Result<bool> {
        let mut blocks = [&self.salt[..], MAGIC, &FORMAT_VERSION.to_be_bytes()].concat();
        blocks.resize(usize::try_from(self.missing_bytes()).map_err(io::Error::other)?, 0);
        match self.file.write_all_at(&blocks, 0).and_then(|()| self.file.sync_all()) {
            Ok(()) => self.laid_out = true,
            // What there is is left to others.
            Err(cause) if is_out_of_space(&cause) => self.file.set_len(0)?,
            Err(cause) => return Err(cause),
        }
        Ok(self.laid_out)
    }

    /// Begins again at the start: the data file on the device has everything.
    pub(super) fn restart(&mut self) {
        (self.begin, self.end, self.turned, self.left) = (START, START, 0, 0);
    }

    /// Gives its blocks back. The data file has everything.
    pub(super) fn release(&mut self) -> io::Result<()> {
        self.restart();
        self.laid_out = false;
        self.salt = rand::random();
        self.file.set_len(0)
    }

    /// What the journal has, oldest first: a revision, and the transactions that follow it. The oldest may be from before
    /// the data file was last synchronised, and some of those may be missing.
    ///
    /// # Errors
    /// When it cannot be read.
    pub(super) fn read(&self) -> io::Result<Vec<(u64, Vec<Txn>)>> {
        let mut bytes = vec![0; usize::try_from(self.file.metadata()?.len()).map_err(io::Error::other)?];
        self.file.read_exact_at(&mut bytes, 0)?;
        let (mut rest, mut records) = (&bytes[..], Vec::new());
        let salt = rest.get(..SALT).unwrap_or_default();
        if salt.iter().all(|byte| *byte == 0) {
            // Not even laid out, unless there is something else.
            let empty = rest.iter().all(|byte| *byte == 0);
            return if empty { Ok(records) } else { Err(damaged()) };
        }
        while !rest.is_empty() {
            match record(&mut rest, salt) {
                Some((after, payload)) => records.push((after, decode(payload).ok_or_else(damaged)?)),
                // The rest of one that was partly written over, or of one whose writing was interrupted.
                None => rest = &rest[1..],
            }
        }
        records.sort_by_key(|(after, _)| *after);
        Ok(records)
    }
}

/// Rejects a journal in an unknown format, without writing to it. Recovery would mistake its records for torn writes
/// and discard them.
pub(super) fn check_format(path: &Path) -> io::Result<()> {
    let mut header = Vec::new();
    match File::open(path) {
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => return Ok(()),
        file => file?.take(START).read_to_end(&mut header)?,
    };
    let after_salt = header.get(SALT..).unwrap_or_default();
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

/// Takes a whole record with that salt.
fn record<'a>(rest: &mut &'a [u8], salt: &[u8]) -> Option<(u64, &'a [u8])> {
    let mut bytes = rest.strip_prefix(salt)?;
    let after = u64::from_be_bytes(*take(&mut bytes)?);
    let length = u32::from_be_bytes(*take(&mut bytes)?) as usize;
    let wanted = u32::from_be_bytes(*take(&mut bytes)?);
    let (payload, next) = bytes.split_at_checked(length)?;
    let whole = length > 0 && checksum(after, payload) == wanted;
    whole.then(|| {
        *rest = next;
        (after, payload)
    })
}

fn damaged() -> io::Error {
    io::Error::other(
        "the journal is damaged: bring it back, or empty it (`truncate --size=0`) to go on without what it has",
    )
}

fn checksum(after: u64, payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&after.to_be_bytes());
    hasher.update(payload);
    hasher.finalize()
}

/// The operations of transactions, encoded.
#[derive(Debug, Default)]
pub(super) struct Transactions(Vec<u8>);

impl Transactions {
    /// Bytes of a transaction with so many operations on so many bytes of keys and values, at most.
    pub(super) fn size(ops: usize, bytes: usize) -> usize {
        4 + 10 * ops + bytes
    }

    pub(super) fn push(&mut self, txn: &Txn) {
        self.number(txn.ops.len());
        for op in &txn.ops {
            match op {
                Op::Put { key, value } => {
                    self.0.push(PUT);
                    self.bytes(key);
                    self.bytes(value);
                }
                Op::Delete { key } => {
                    self.0.push(DELETE);
                    self.bytes(key);
                }
                Op::DeleteRange { range } => {
                    self.0.push(DELETE_RANGE);
                    self.bytes(&range.start);
                    self.0.push(u8::from(range.end.is_some()));
                    self.bytes(range.end.as_deref().unwrap_or_default());
                }
            }
        }
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len());
        self.0.extend_from_slice(bytes);
    }

    /// Transactions are limited to far less than 4 GiB.
    fn number(&mut self, number: usize) {
        self.0.extend(u32::try_from(number).unwrap_or(u32::MAX).to_be_bytes());
    }
}

fn decode(mut payload: &[u8]) -> Option<Vec<Txn>> {
    let mut transactions = Vec::new();
    while !payload.is_empty() {
        let count = u32::from_be_bytes(*take(&mut payload)?);
        let ops = (0..count).map(|_| operation(&mut payload)).collect::<Option<_>>()?;
        transactions.push(Txn { conditions: Vec::new(), ops });
    }
    Some(transactions)
}

fn operation(payload: &mut &[u8]) -> Option<Op> {
    let [kind] = *take(payload)?;
    let key = text(payload)?;
    Some(match kind {
        PUT => Op::Put { key, value: text(payload)? },
        DELETE => Op::Delete { key },
        DELETE_RANGE => {
            let [bounded] = *take(payload)?;
            let end = text(payload)?;
            Op::DeleteRange { range: KeyRange { start: key, end: (bounded == 1).then_some(end) } }
        }
        _ => return None,
    })
}

fn text(payload: &mut &[u8]) -> Option<Bytes> {
    let length = u32::from_be_bytes(*take(payload)?) as usize;
    let (text, rest) = payload.split_at_checked(length)?;
    *payload = rest;
    Some(Bytes::copy_from_slice(text))
}

fn take<'a, const N: usize>(bytes: &mut &'a [u8]) -> Option<&'a [u8; N]> {
    let (taken, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(taken)
}

#[cfg(test)]
mod tests {
    //! What comes back, and what does not.

    use super::*;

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

    /// Appends if there is room while the data file on the device has everything up to a revision.
    fn append(journal: &mut Journal, after: u64, values: &[&str], synchronised: u64) -> bool {
        let transactions = encoded(values);
        let room = journal.has_room(transactions.0.len(), synchronised).unwrap();
        if room {
            journal.append(after, &transactions).unwrap();
        }
        room
    }

    /// The revisions and values that the journal in a file has.
    fn held(path: &Path) -> Vec<(u64, Vec<Vec<Op>>)> {
        let records = Journal::open(path, 0).unwrap().read().unwrap();
        records.into_iter().map(|(after, txns)| (after, txns.into_iter().map(|txn| txn.ops).collect())).collect()
    }

    #[test]
    fn what_is_appended_is_read() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("journal");
        let mut journal = Journal::open(&path, 1 << 20).unwrap();
        assert!(!journal.is_ahead() && held(&path).is_empty());
        assert!(append(&mut journal, 4, &["x", "y"], 0));
        assert!(append(&mut journal, 6, &["z"], 0));
        assert_eq!(held(&path), [(4, vec![txn("x").ops, txn("y").ops]), (6, vec![txn("z").ops])]);
        // A longer record, behind which the rest of an old one is left.
        journal.restart();
        assert!(append(&mut journal, 7, &["x", "y", "z"], 0));
        assert_eq!(held(&path).last().unwrap(), &(7, vec![txn("x").ops, txn("y").ops, txn("z").ops]));
        journal.release().unwrap();
        assert!(!journal.is_ahead() && held(&path).is_empty());
        assert!(append(&mut journal, 8, &["x"], 0));
        assert_eq!(held(&path).len(), 1);
    }

    #[test]
    fn a_half_begins_again_when_the_data_file_has_the_other_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("journal");
        let mut journal = Journal::open(&path, 1000).unwrap();
        let (mut next, mut synchronised) = (0, 0);
        for turn in 0..7 {
            while append(&mut journal, next, &[&"x".repeat(next as usize % 90)], synchronised) {
                next += 1;
            }
            let refused = "x".repeat(next as usize % 90);
            assert!(journal.len() <= 1000 && next > journal.turned, "turn {turn}");
            let held: Vec<u64> = held(&path).into_iter().map(|(after, _)| after).collect();
            let needed: Vec<u64> = (synchronised..next).collect();
            assert!(held.ends_with(&needed), "turn {turn}: {held:?} instead of {needed:?}");
            synchronised = journal.turned;
            assert!(!append(&mut journal, next, &[&refused], synchronised - 1));
        }
        assert!(next > 20);
    }

    /// A power cut leaves of what is being written any sectors, while others have what was there before.
    #[test]
    fn a_power_cut_takes_nothing_that_was_acknowledged() {
        const SECTOR: usize = 512;
        let directory = tempfile::tempdir().unwrap();
        let (path, cut) = (directory.path().join("journal"), directory.path().join("cut"));
        let mut journal = Journal::open(&path, 40 * SECTOR as u64).unwrap();
        let mut synchronised = 0;
        for next in 0..200 {
            let before = std::fs::read(&path).unwrap();
            let values = ["x".repeat(rand::random_range(1..3 * SECTOR)), next.to_string()];
            let values = values.each_ref().map(String::as_str);
            if !append(&mut journal, next, &values, synchronised) {
                synchronised = journal.turned;
                assert!(append(&mut journal, next, &values, synchronised));
            }
            let after = std::fs::read(&path).unwrap();
            if before.is_empty() {
                continue;
            }
            let sectors = before.chunks(SECTOR).zip(after.chunks(SECTOR));
            let left = sectors.map(|(old, new)| if rand::random() { old } else { new });
            std::fs::write(&cut, left.collect::<Vec<_>>().concat()).unwrap();
            let left: Vec<_> = held(&cut).into_iter().filter(|(after, _)| *after >= synchronised).collect();
            assert!((synchronised..next).eq(left.iter().map(|(after, _)| *after).filter(|after| *after < next)));
            // The last one is whole, or not there.
            let expected = values.map(|value| txn(value).ops).to_vec();
            assert!(left.iter().filter(|(after, _)| *after >= next).all(|last| *last == (next, expected.clone())));
        }
        assert!(synchronised > 100);
    }

    /// Creates a store whose journal holds one unapplied transaction, and overwrites the header after the salt.
    fn store_with_header(header: &[u8]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        drop(open_store(&directory).unwrap());
        let mut journal = Journal::open(&directory.path().join("journal"), 1000).unwrap();
        assert!(append(&mut journal, 0, &["x"], 0));
        journal.file.write_all_at(header, SALT as u64).unwrap();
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
            let before = contents();
            let error = open_store(&directory).map(drop).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
            assert!(contents() == before);
        }
    }

    #[test]
    fn a_torn_record_is_none() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("journal");
        let mut journal = Journal::open(&path, 1 << 20).unwrap();
        assert!(append(&mut journal, 1, &["x"], 0));
        let first = journal.end;
        assert!(append(&mut journal, 2, &["y"], 0));
        for at in first..journal.end {
            let mut byte = [0];
            journal.file.read_exact_at(&mut byte, at).unwrap();
            journal.file.write_all_at(&[byte[0] ^ 1], at).unwrap();
            assert_eq!(held(&path).len(), 1, "byte {at} is damaged");
            journal.file.write_all_at(&byte, at).unwrap();
        }
        assert_eq!(held(&path).len(), 2);
    }

    #[test]
    fn what_does_not_fit_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let mut journal = Journal::open(&directory.path().join("journal"), 1000).unwrap();
        assert!(!append(&mut journal, 1, &[&"x".repeat(500)], 0));
        assert!(!journal.is_ahead());
        while append(&mut journal, 1, &["x"], 0) {}
        assert!(journal.is_ahead() && journal.end <= START + 1000);
    }
}
