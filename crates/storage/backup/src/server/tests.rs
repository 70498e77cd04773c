use super::scan::all_keys;
use super::*;
use crate::archive::Reader;
use crate::volumes::tests::volumes;
use async_trait::async_trait;
use futures_util::TryStreamExt;
use parking_lot::Mutex;
use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};
use store::{Commit, Entry, KeyRange, Memory, Op, RangeOptions, RangeResult, Revision, Txn, WatchStream};

/// Restores an archive of `records`, and returns the store's entries.
async fn restore_records(records: Vec<Record>) -> Result<Vec<Entry>> {
    let (state, store) = (tempfile::tempdir()?, Arc::new(Memory::default()));
    let disk = Disk { state_dir: state.path().join("state"), min_free_bytes: 0, shutdown: runtime::Shutdown::new() };
    std::fs::create_dir(&disk.state_dir)?;
    let mut writer = Writer::new(Vec::new(), Kind::Server, None)?;
    records.iter().try_for_each(|record| writer.write(record))?;
    let (archive, target) = (writer.finish()?, store.clone());
    blocking(move || restore(&mut Reader::open(archive.as_slice())?, &*target, &disk, &[])).await?;
    Ok(store.range(&all_keys(), RangeOptions::default()).await?.entries)
}

fn entry(key: &'static str, created: u64, modified: u64) -> Record {
    Record::Entry(Entry {
        key: key.into(),
        value: "1".into(),
        created: Revision(created),
        modified: Revision(modified),
    })
}

#[tokio::test]
async fn a_restore_drops_nodes_and_keeps_certificates_on_their_side_of_a_suspension() {
    let restored = restore_records(vec![
        entry("r/core/nodes/c/_/node", 1, 1),
        entry("r/socialweb.computer/nodeclaims/root/_/node", 1, 1),
        entry("tenancy/lc/a/denied", 2, 20),
        entry("tenancy/lc/c/certificates/new", 30, 30),
        entry("tenancy/lc/c/certificates/old", 10, 40),
    ]);
    let [denied, new, old] = &restored.await.unwrap()[..] else { panic!("expected only the tenancy entries") };
    assert!(old.created < denied.modified && denied.modified < new.created);
}

#[tokio::test]
async fn a_restore_writes_only_cluster_and_image_files() {
    for path in ["../outside", "clusters/../../outside", "encryption.key", "store/journal"] {
        let result = restore_records(vec![Record::File { path: path.into(), size: 1 }]).await;
        assert!(matches!(result, Err(Error::Damaged("a file is outside the state directory"))), "{path}");
    }
}

const KEYS: usize = 600;

fn numbered_key(index: usize) -> String {
    format!("r/core/configmaps/c/default/{:04}", index % KEYS)
}

fn put(key: String, value: Vec<u8>) -> Op {
    Op::Put { key: key.into(), value: value.into() }
}

async fn commit(store: &dyn Store, ops: Vec<Op>) {
    store.commit(Txn { conditions: Vec::new(), ops }).await.unwrap();
}

/// A store that is written between any two pages of a scan, and serves no past revision to reads.
struct BusyStore {
    inner: Arc<dyn Store>,
    reads: AtomicUsize,
}

#[async_trait]
impl Store for BusyStore {
    async fn range(&self, range: &KeyRange, options: RangeOptions) -> Result<RangeResult, store::Error> {
        let round = self.reads.fetch_add(1, Ordering::SeqCst);
        // The first read determines the backup's revision.
        if round > 0 {
            // These keys lie before, within and after the page that is being read.
            for index in (0..KEYS).step_by(37).map(|index| index + round) {
                let change = match (index + round) % 3 {
                    0 => Op::Delete { key: numbered_key(index).into() },
                    1 => put(numbered_key(index), b"changed".into()),
                    _ => put(format!("{}-new", numbered_key(index)), b"new".into()),
                };
                commit(&*self.inner, vec![change, put("r/large".into(), vec![round as u8; 64 << 10])]).await;
            }
        }
        let oldest = self.inner.revision();
        match options.at {
            Some(requested) if requested < oldest => Err(store::Error::Compacted { requested, oldest }),
            _ => self.inner.range(range, options).await,
        }
    }

    async fn get(&self, key: &[u8], at: Option<Revision>) -> Result<Option<Entry>, store::Error> {
        self.inner.get(key, at).await
    }

    async fn commit(&self, txn: Txn) -> Result<Commit, store::Error> {
        self.inner.commit(txn).await
    }

    async fn watch(&self, range: &KeyRange, after: Revision) -> Result<WatchStream, store::Error> {
        self.inner.watch(range, after).await
    }

    async fn compact(&self, revision: Revision) -> Result<(), store::Error> {
        self.inner.compact(revision).await
    }

    fn revision(&self) -> Revision {
        self.inner.revision()
    }

    fn compacted(&self) -> Revision {
        self.inner.compacted()
    }
}

async fn download(stream: Result<ByteStream>, key: &Key) -> Reader<io::Cursor<Vec<u8>>> {
    let chunks: Vec<bytes::Bytes> = stream.unwrap().try_collect().await.unwrap();
    let mut reader = Reader::open(io::Cursor::new(chunks.concat())).unwrap();
    reader.decrypt_with(std::slice::from_ref(key)).unwrap();
    reader
}

/// Checks that a backup of `inner` under writes has exactly the entries from before the first write.
async fn assert_backup_is_of_one_revision(inner: Arc<dyn Store>) -> Revision {
    let ops = (0..KEYS).map(|index| put(numbered_key(index), index.to_string().into()));
    commit(&*inner, ops.chain([put("r/large".into(), vec![0; 64 << 10])]).collect()).await;
    let expected = inner.range(&all_keys(), RangeOptions::default()).await.unwrap();

    let (state, key) = (tempfile::tempdir().unwrap(), Key::new(&[7; 32]));
    let store = Arc::new(BusyStore { inner, reads: AtomicUsize::new(0) });
    let mut reader =
        download(backup(store, None, Arc::new(volumes(state.path(), 0)), key.clone(), None).await, &key).await;
    assert_eq!(reader.header().revision, Some(expected.revision.0));
    let mut entries = Vec::new();
    while let Some(Record::Entry(entry)) = reader.next_record().unwrap() {
        entries.push(entry);
    }
    entries.sort_by(|a, b| a.key.cmp(&b.key));
    assert!(entries == expected.entries, "{} entries instead of {}", entries.len(), expected.entries.len());
    expected.revision
}

#[tokio::test]
async fn a_backup_is_of_one_revision_although_writes_discard_that_revision() {
    let directory = tempfile::tempdir().unwrap();
    let options = store::embedded::Options { history_bytes: 2 << 20, ..Default::default() };
    let store = Arc::new(store::Embedded::open(directory.path(), options).unwrap());
    let revision = assert_backup_is_of_one_revision(store.clone()).await;
    // Compaction runs in the background.
    let compacted = async {
        while store.compacted() <= revision {
            commit(&*store, vec![put("r/other".into(), store.revision().to_string().into())]).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), compacted).await.unwrap();
}

#[tokio::test]
async fn a_backup_resumes_a_watch_that_has_lagged() {
    let watch = store::WatchOptions { buffer_transactions: 1, ..Default::default() };
    let options = store::memory::Options { watch, ..Default::default() };
    assert_backup_is_of_one_revision(Arc::new(Memory::new(options))).await;
}

#[tokio::test]
async fn a_backup_continues_past_busy_and_unreadable_volumes_and_lists_them() {
    let (state, store, key) = (tempfile::tempdir().unwrap(), Arc::new(Memory::default()), Key::new(&[7; 32]));
    let mut ops: Vec<_> = ["a", "b", "c"].map(|cluster| put(format!("lc/{cluster}"), b"{}".into())).into();
    ops.push(put("r/core/configmaps/a/default/corrupt".into(), b"not JSON".into()));
    commit(&*store, ops).await;
    let clusters = state.path().join("clusters");
    // `b/volumes` is not a directory.
    for path in ["a/volumes/busy.img", "a/volumes/idle.img", "b/volumes", "b/logs/pod", "c/volumes/idle.img"] {
        fs::create_dir_all(clusters.join(path).parent().unwrap()).unwrap();
        fs::write(clusters.join(path), path).unwrap();
    }
    std::os::unix::fs::symlink("loop.img", clusters.join("a/volumes/loop.img")).unwrap();
    let attached = File::open(clusters.join("a/volumes/busy.img")).unwrap();
    attached.lock().unwrap();

    let (volumes, reported) = (Arc::new(volumes(state.path(), 0)), Arc::new(Mutex::new(Vec::new())));
    let on_omission = {
        let reported = reported.clone();
        move |omission| reported.lock().push(omission)
    };
    let stream = backup(store.clone(), None, volumes.clone(), key.clone(), Some(Box::new(on_omission))).await;
    let (mut reader, target) = (download(stream, &key).await, tempfile::tempdir().unwrap());
    let disk = Disk { state_dir: target.path().to_owned(), min_free_bytes: 0, shutdown: runtime::Shutdown::new() };
    let report = blocking(move || restore(&mut reader, &Memory::default(), &disk, &[])).await.unwrap();

    let paths: Vec<_> = report.omissions.iter().map(|omission| omission.path.as_str()).collect();
    assert_eq!(paths, ["clusters/a/volumes/loop.img", "clusters/a/volumes/busy.img", "clusters/b/volumes"]);
    assert!(report.omissions[1].reason.starts_with("volume busy is moving between nodes"));
    assert_eq!(report.omissions, *reported.lock());
    assert_eq!((report.summary.entries, report.summary.volumes), (4, 2));
    for path in ["a/volumes/idle.img", "b/logs/pod", "c/volumes/idle.img"] {
        assert_eq!(fs::read_to_string(target.path().join("clusters").join(path)).unwrap(), path);
    }

    // A caller that cannot report omissions gets an error instead of an incomplete backup.
    drop(attached);
    let mut reader = download(backup(store, None, volumes, key.clone(), None).await, &key).await;
    assert!(matches!(inspect(&mut reader), Err(Error::Aborted(_))));
}
