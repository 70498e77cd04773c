//! Reads the whole store as it was at one revision, without needing that revision to stay readable.
//!
//! Any tenant can make the store discard its history by writing. The scan therefore reads each page at the newest
//! revision, and keeps the entries that have not changed since the scan's revision. A watch supplies the others: the
//! first change of a key carries its *original* entry. Later changes of that key cost no memory.

use crate::{Error, Result};
use bytes::Bytes;
use futures_util::StreamExt;
use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::sync::Arc;
use store::{Entry, KeyRange, RangeOptions, Revision, Store, WatchItem, WatchStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};

const PAGE_ENTRIES: usize = 64;
/// The limit on the original entries that wait in memory. The watch pauses when it is reached.
const MAX_QUEUED_BYTES: u32 = 256 << 20;
/// The memory of a queued entry, apart from its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 256;

/// Keys that start with a zero byte belong to the store's driver.
pub(crate) fn all_keys() -> KeyRange {
    KeyRange { start: vec![1].into(), end: None }
}

/// An entry of the scan's revision that has since been replaced or deleted.
struct Original {
    entry: Entry,
    changed_at: Revision,
    _memory: OwnedSemaphorePermit,
}

/// A page that has been read.
struct Page {
    /// The first key of the next page, or `None` for the last page.
    end: Option<Bytes>,
    revision: Revision,
}

/// Yields each entry of one revision exactly once, in no particular order. Dropping it ends its watch.
pub(super) struct Scan {
    store: Arc<dyn Store>,
    revision: Revision,
    pages: Vec<Page>,
    /// The rest of the current page.
    entries: VecDeque<Entry>,
    originals: mpsc::UnboundedReceiver<Result<Original>>,
    /// The revision of the newest change that has been received.
    newest_change: Revision,
    /// The revision at which the watch ends, once the last page has been read.
    watch_until: watch::Sender<Option<Revision>>,
    watch_task: Option<tokio::task::JoinHandle<()>>,
}

impl Scan {
    /// Starts a scan of the current revision.
    pub(super) async fn start(store: Arc<dyn Store>) -> Result<Self> {
        let first_entry = RangeOptions { at: None, limit: Some(NonZeroUsize::MIN) };
        let revision = store.range(&all_keys(), first_entry).await?.revision;
        let changes = store.watch(&all_keys(), revision).await?;
        let ((sender, originals), (watch_until, until)) = (mpsc::unbounded_channel(), watch::channel(None));
        let watcher = Watcher { store: store.clone(), revision, originals: sender.clone(), until };
        let watch_task = runtime::spawn(async move {
            if let Err(error) = watcher.run(changes).await {
                // The scan may have been dropped.
                let _ = sender.send(Err(error));
            }
        });
        Ok(Self {
            store,
            revision,
            pages: Vec::new(),
            entries: VecDeque::new(),
            originals,
            newest_change: revision,
            watch_until,
            watch_task: Some(watch_task),
        })
    }

    pub(super) fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the next entry. Fails with [`Error::Compacted`] if the watch has fallen behind the store's history.
    pub(super) async fn next(&mut self) -> Result<Option<Entry>> {
        loop {
            // Originals come first, so that the watch does not have to pause.
            let original = if let Ok(original) = self.originals.try_recv() {
                original
            } else if let Some(entry) = self.entries.pop_front() {
                return Ok(Some(entry));
            } else if let Some(start) = self.pages.last().map_or(Some(all_keys().start), |page| page.end.clone()) {
                self.read_page(start).await?;
                continue;
            } else if let Some(original) = self.originals.recv().await {
                original
            } else {
                // A watch that has panicked must not look like a complete one.
                if let Some(task) = self.watch_task.take() {
                    task.await.map_err(std::io::Error::other)?;
                }
                return Ok(None);
            };
            let Original { entry, changed_at, .. } = original?;
            self.newest_change = changed_at;
            if !is_in_page(&self.pages, &entry.key, changed_at) {
                return Ok(Some(entry));
            }
        }
    }

    async fn read_page(&mut self, start: Bytes) -> Result<()> {
        let options = RangeOptions { at: None, limit: NonZeroUsize::new(PAGE_ENTRIES) };
        let page = self.store.range(&KeyRange { start, end: None }, options).await?;
        // A watch can deliver a change before reads see it. Such a page could repeat an original, so it is read again.
        if page.revision < self.newest_change {
            return Ok(());
        }
        let end: Option<Bytes> =
            page.entries.last().filter(|_| page.more).map(|last| [&last.key[..], &[0]].concat().into());
        let is_last = end.is_none();
        self.pages.push(Page { end, revision: page.revision });
        if is_last {
            self.watch_until.send_replace(self.pages.iter().map(|page| page.revision).max());
        }
        self.entries = page.entries.into_iter().filter(|entry| entry.modified <= self.revision).collect();
        Ok(())
    }
}

impl Drop for Scan {
    fn drop(&mut self) {
        if let Some(task) = &self.watch_task {
            task.abort();
        }
    }
}

/// Whether the page with `key` was read before the key's first change, and therefore had its original entry.
fn is_in_page(pages: &[Page], key: &[u8], changed_at: Revision) -> bool {
    let index = pages.partition_point(|page| page.end.as_ref().is_some_and(|end| &end[..] <= key));
    pages.get(index).is_some_and(|page| page.revision < changed_at)
}

/// Queues the original entries.
struct Watcher {
    store: Arc<dyn Store>,
    revision: Revision,
    originals: mpsc::UnboundedSender<Result<Original>>,
    until: watch::Receiver<Option<Revision>>,
}

impl Watcher {
    async fn run(mut self, mut changes: WatchStream) -> Result<()> {
        let (memory, mut position) = (Arc::new(Semaphore::new(MAX_QUEUED_BYTES as usize)), self.revision);
        while self.until.borrow_and_update().is_none_or(|until| position < until) {
            let item = tokio::select! {
                item = changes.next() => item.unwrap_or(Err(store::Error::Closed)),
                Ok(()) = self.until.changed() => continue,
            };
            match item {
                Ok(WatchItem::Progress(revision)) => position = position.max(revision),
                Ok(WatchItem::Changes { revision, changes }) => {
                    for change in &changes {
                        let original = change.previous().filter(|entry| entry.modified <= self.revision);
                        let Some(entry) = original else { continue };
                        let bytes = entry.key.len() + entry.value.len() + ENTRY_OVERHEAD_BYTES;
                        let permits = u32::try_from(bytes).unwrap_or(u32::MAX).min(MAX_QUEUED_BYTES);
                        let permit = memory.clone().acquire_many_owned(permits).await;
                        let _memory = permit.expect("the semaphore is never closed");
                        // The scan may have been dropped.
                        let _ =
                            self.originals.send(Ok(Original { entry: entry.clone(), changed_at: revision, _memory }));
                    }
                    position = revision;
                }
                Err(store::Error::WatchLagged) => changes = self.store.watch(&all_keys(), position).await?,
                Err(error) => return Err(Error::from(error)),
            }
        }
        Ok(())
    }
}
