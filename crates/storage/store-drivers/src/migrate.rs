//! Copies the current values of one store into another, and verifies the copy.
//!
//! History is not copied, and every entry gets a new revision. The target starts above the source's last revision, so a
//! revision that a client got from the source matches no entry, and a watch from it fails as compacted.
//!
//! Keys that start with a zero byte describe a store rather than its content, and are not copied.

use crate::remote::{Remote, successor};
use crate::{Options, connect};
use bytes::Bytes;
use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::sync::Arc;
use store::{Commit, Condition, Entry, Error, KeyRange, Op, RangeOptions, Revision, Store, Txn};

/// Exists from [`open_target`] until [`finish`].
const INCOMPLETE_KEY: &[u8] = b"\0migration";
/// Set by [`mark_source`]. The value describes the target.
const MOVED_KEY: &[u8] = b"\0moved";
/// Written and deleted to advance the revision.
const SCRATCH_KEY: &[u8] = b"\0scratch";
/// Number of entries per read, and the maximum per transaction.
const BATCH_ENTRIES: usize = 128;
/// Maximum size of a transaction with several entries. It is well below etcd's request limit.
const BATCH_BYTES: usize = 1 << 20;

/// The amount of data that [`copy`] copied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The number of keys.
    pub entries: u64,
    /// The size of the keys and values.
    pub bytes: u64,
}

/// Opens the existing store at `url` as a source. Unlike [`open`](crate::open), accepts one that was migrated before,
/// so that its data can be recovered.
pub async fn open_source(url: &str, options: Options) -> Result<Arc<dyn Store>, Error> {
    let options = Options { create: false, ..options };
    let store = Remote::start(connect(url, &options).await?, options).await?;
    check_complete(&store).await?;
    Ok(Arc::new(store))
}

/// Opens the store at `url` as the target for a source whose newest revision is `source_revision`. Discards the data of
/// an unfinished migration. [`open`](crate::open) rejects the store until [`finish`] is called.
pub async fn open_target(url: &str, options: Options, source_revision: Revision) -> Result<Arc<dyn Store>, Error> {
    let backend = connect(url, &options).await?;
    let first = backend.page(&KeyRange::prefix(""), None, 1).await?;
    let is_incomplete = backend.count(&KeyRange::key(INCOMPLETE_KEY), Some(first.revision)).await? > 0;
    if !first.entries.is_empty() && !is_incomplete {
        return Err(not_empty());
    }
    backend.reset(Revision(source_revision.max(first.revision).0 + 1)).await?;
    let store = Remote::start(connect(url, &options).await?, options).await?;
    let key = Bytes::from_static(INCOMPLETE_KEY);
    let txn =
        Txn { conditions: vec![(key.clone(), Condition::Absent)], ops: vec![Op::Put { key, value: Bytes::new() }] };
    match store.commit(txn).await? {
        Commit::Done { .. } => Ok(Arc::new(store)),
        Commit::Conflict { .. } => Err(not_empty()),
    }
}

/// Marks the target of a migration as complete.
pub async fn finish(target: &dyn Store) -> Result<(), Error> {
    let ops = vec![Op::Delete { key: Bytes::from_static(INCOMPLETE_KEY) }];
    target.commit(Txn { conditions: Vec::new(), ops }).await.map(drop)
}

/// Makes [`open`](crate::open) reject `source`, so that no server continues on its outdated data. The error will
/// contain `target`.
pub async fn mark_source(source: &dyn Store, target: &str) -> Result<(), Error> {
    let ops = vec![Op::Put { key: Bytes::from_static(MOVED_KEY), value: target.to_owned().into() }];
    source.commit(Txn { conditions: Vec::new(), ops }).await.map(drop)
}

pub(crate) async fn check_complete(store: &dyn Store) -> Result<(), Error> {
    match store.get(INCOMPLETE_KEY, None).await? {
        Some(_) => Err(Error::Failed("a migration into this store has not finished; run it again".to_owned())),
        None => Ok(()),
    }
}

pub(crate) async fn check_not_moved(store: &dyn Store) -> Result<(), Error> {
    let Some(entry) = store.get(MOVED_KEY, None).await? else { return Ok(()) };
    Err(Error::Failed(format!("this store was migrated to {}; use that one", String::from_utf8_lossy(&entry.value))))
}

/// Copies all entries, then reads both stores again and compares them. Never writes to `source`.
///
/// `target` must be compacted to a revision above that of `source`, as [`open_target`] arranges.
///
/// Entries for which `significant_revision` returns a revision are written last, one per transaction and in the order
/// of those revisions. This preserves the result for readers that compare the revisions of two entries.
///
/// # Errors
/// If `target` has data, an entry is too large for it, `source` changes during the copy, or a store fails.
pub async fn copy(
    source: &dyn Store,
    target: &dyn Store,
    significant_revision: fn(&Entry) -> Option<Revision>,
) -> Result<Summary, Error> {
    if Scan::new(target).next().await?.is_some() {
        return Err(not_empty());
    }
    let target_revision = target.compacted();
    let mut summary = Summary::default();
    let (mut batch, mut batch_bytes) = (Vec::new(), 0);
    let (mut scan, mut ordered) = (Scan::new(source), Vec::new());
    while let Some(entry) = scan.next().await? {
        if entry.modified >= target_revision {
            return Err(source_changed(&entry.key));
        }
        let bytes = entry.key.len() + entry.value.len();
        summary.entries += 1;
        summary.bytes += bytes as u64;
        if let Some(revision) = significant_revision(&entry) {
            ordered.push((revision, entry));
            continue;
        }
        if batch.len() == BATCH_ENTRIES || batch_bytes + bytes > BATCH_BYTES {
            write(target, std::mem::take(&mut batch)).await?;
            batch_bytes = 0;
        }
        batch.push(entry);
        batch_bytes += bytes;
    }
    write(target, batch).await?;
    ordered.sort_by_key(|(revision, _)| *revision);
    for (_, entry) in ordered {
        write(target, vec![entry]).await?;
    }
    verify(source, target, target_revision).await?;
    discard_history(target).await?;
    Ok(summary)
}

/// Compacts past the revisions of all copied entries. The copy is in key order, so those revisions are states that
/// never existed, and the API server would replay them to a watch that appears to be older than its cluster.
async fn discard_history(target: &dyn Store) -> Result<(), Error> {
    let key = Bytes::from_static(SCRATCH_KEY);
    for op in [Op::Put { key: key.clone(), value: Bytes::new() }, Op::Delete { key }] {
        target.commit(Txn { conditions: Vec::new(), ops: vec![op] }).await?;
    }
    target.compact(target.revision()).await
}

async fn write(target: &dyn Store, entries: Vec<Entry>) -> Result<(), Error> {
    let Some(first_key) = entries.first().map(|entry| entry.key.clone()) else { return Ok(()) };
    let ops = entries.into_iter().map(|Entry { key, value, .. }| Op::Put { key, value }).collect();
    match target.commit(Txn { conditions: Vec::new(), ops }).await {
        // An entry that exceeds `BATCH_BYTES` is alone in its transaction.
        Err(error @ Error::TooLarge { .. }) => Err(Error::Failed(format!(
            "cannot copy {}: {error}; delete the object, or raise etcd's --max-request-bytes",
            first_key.escape_ascii()
        ))),
        result => result.map(drop),
    }
}

/// Compares the stores. No entry of `source` may have reached `target_revision`, the first revision of `target`.
async fn verify(source: &dyn Store, target: &dyn Store, target_revision: Revision) -> Result<(), Error> {
    let (mut originals, mut copies) = (Scan::new(source), Scan::new(target));
    loop {
        match (originals.next().await?, copies.next().await?) {
            (None, None) => return Ok(()),
            (Some(original), _) if original.modified >= target_revision => return Err(source_changed(&original.key)),
            (Some(original), Some(copy)) if (&original.key, &original.value) == (&copy.key, &copy.value) => {}
            (_, Some(entry)) | (Some(entry), None) => {
                return Err(Error::Failed(format!(
                    "the copy differs from the source at {}; stop all servers that use either store, and try again",
                    entry.key.escape_ascii()
                )));
            }
        }
    }
}

fn not_empty() -> Error {
    Error::Failed("the target store is not empty; choose another prefix, schema or database".to_owned())
}

fn source_changed(key: &Bytes) -> Error {
    let key = key.escape_ascii();
    Error::Failed(format!("{key} changed during the migration; stop all servers that use the source, and try again"))
}

/// Iterates over a store's content in key order. Each page is read at the newest revision, so that writes are noticed.
struct Scan<'a> {
    store: &'a dyn Store,
    page: VecDeque<Entry>,
    /// The first key of the next page.
    next_key: Option<Bytes>,
}

impl<'a> Scan<'a> {
    fn new(store: &'a dyn Store) -> Self {
        Self { store, page: VecDeque::new(), next_key: Some(Bytes::from_static(&[1])) }
    }

    async fn next(&mut self) -> Result<Option<Entry>, Error> {
        if self.page.is_empty()
            && let Some(start) = self.next_key.take()
        {
            let options = RangeOptions { at: None, limit: NonZeroUsize::new(BATCH_ENTRIES) };
            let page = self.store.range(&KeyRange { start, end: None }, options).await?;
            self.next_key = page.entries.last().filter(|_| page.more).map(|last| successor(&last.key));
            self.page = page.entries.into();
        }
        Ok(self.page.pop_front())
    }
}
