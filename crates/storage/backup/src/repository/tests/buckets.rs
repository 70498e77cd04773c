//! A storage that refuses some requests.

use super::*;
use crate::repository::lock::{Lock, Mode};
use crate::repository::pack::CHUNK_BYTES;
use async_trait::async_trait;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path as ObjectPath;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt,
    PutMultipartOptions, PutOptions, PutPayload, PutResult,
};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::SystemTime;

const SERVER: &str = "0000000a";

#[derive(Debug, Default)]
struct Faults {
    /// Whether no object can be replaced or deleted.
    is_locked: AtomicBool,
    /// Whether the client sends each upload twice, as after a lost response.
    repeats_uploads: AtomicBool,
    refused_reads: AtomicUsize,
    /// The limit of the size of all objects.
    quota: parking_lot::Mutex<Option<u64>>,
    /// The file that is deleted at the next upload of a catalog, as by a pruner without a lock.
    pruned_file: parking_lot::Mutex<Option<PathBuf>>,
}

#[derive(Clone, Debug)]
struct Bucket {
    files: Arc<LocalFileSystem>,
    faults: Arc<Faults>,
}

impl Bucket {
    /// Makes `server` use its repository in `directory` through a bucket.
    fn insert(server: &mut Server, directory: &Path) -> Arc<Faults> {
        let faults = Arc::new(Faults::default());
        let bucket =
            Self { files: Arc::new(LocalFileSystem::new_with_prefix(directory).unwrap()), faults: faults.clone() };
        server.repository.backend = Arc::new(Backend::new(Arc::new(bucket), "bucket".to_owned(), None, Vec::new()));
        faults
    }

    async fn check_lock(&self, path: &ObjectPath) -> object_store::Result<()> {
        if self.faults.is_locked.load(Ordering::Relaxed) && self.files.head(path).await.is_ok() {
            return Err(refusal(path, "ObjectLockedByBucketPolicy"));
        }
        Ok(())
    }
}

async fn stored_bytes(files: &LocalFileSystem) -> u64 {
    let objects: Vec<ObjectMeta> = files.list(None).try_collect().await.unwrap();
    objects.iter().map(|object| object.size).sum()
}

fn random_chunks(count: usize) -> Vec<u8> {
    (0..count * CHUNK_BYTES).map(|_| rand::random::<u8>()).collect()
}

fn refusal(path: &ObjectPath, code: &str) -> object_store::Error {
    object_store::Error::PermissionDenied { path: path.to_string(), source: code.into() }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bucket")
    }
}

#[async_trait]
impl ObjectStore for Bucket {
    async fn put_opts(&self, path: &ObjectPath, payload: PutPayload, _: PutOptions) -> object_store::Result<PutResult> {
        if self.faults.repeats_uploads.load(Ordering::Relaxed) {
            self.files.put(path, payload.clone()).await?;
        }
        self.check_lock(path).await?;
        if path.as_ref().starts_with("catalogs/")
            && let Some(file) = self.faults.pruned_file.lock().take()
        {
            fs::remove_file(file).unwrap();
        }
        let quota = *self.faults.quota.lock();
        if let Some(quota) = quota
            && stored_bytes(&self.files).await + payload.content_length() as u64 > quota
        {
            return Err(refusal(path, "QuotaExceeded"));
        }
        self.files.put(path, payload).await
    }

    async fn put_multipart_opts(
        &self,
        path: &ObjectPath,
        options: PutMultipartOptions,
    ) -> object_store::Result<Box<dyn MultipartUpload>> {
        self.files.put_multipart_opts(path, options).await
    }

    async fn get_opts(&self, path: &ObjectPath, options: GetOptions) -> object_store::Result<GetResult> {
        if self.faults.refused_reads.try_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1)).is_ok() {
            return Err(refusal(path, "download_cap_exceeded"));
        }
        self.files.get_opts(path, options).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, object_store::Result<ObjectPath>>,
    ) -> BoxStream<'static, object_store::Result<ObjectPath>> {
        let bucket = self.clone();
        let delete = move |path: object_store::Result<ObjectPath>| {
            let bucket = bucket.clone();
            async move {
                let path = path?;
                bucket.check_lock(&path).await?;
                bucket.files.delete(&path).await.map(|()| path)
            }
        };
        paths.then(delete).boxed()
    }

    fn list(&self, prefix: Option<&ObjectPath>) -> BoxStream<'static, object_store::Result<ObjectMeta>> {
        self.files.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&ObjectPath>) -> object_store::Result<ListResult> {
        self.files.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &ObjectPath, to: &ObjectPath, options: CopyOptions) -> object_store::Result<()> {
        self.files.copy_opts(from, to, options).await
    }
}

#[tokio::test]
async fn backups_continue_under_a_retention_lock_and_are_pruned_after_it() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = Server::new(SERVER, directory.path()).await;
    let faults = Bucket::insert(&mut server, directory.path());
    let files_in = |name: &str| Vec::from_iter(fs::read_dir(directory.path().join(name)).unwrap().map(Result::unwrap));
    let prune = || server.repository.prune(SERVER, keep_only_last(), BTreeSet::new());
    faults.is_locked.store(true, Ordering::Relaxed);
    server.write(0, b"0").await;
    let first = server.back_up().await;
    for (content, lock_age) in [(b"1", 0), (b"2", 660)] {
        for lock in files_in("locks") {
            File::open(lock.path()).unwrap().set_modified(SystemTime::now() - Duration::from_secs(lock_age)).unwrap();
        }
        server.write(0, content).await;
        let info = server.back_up().await;
        assert_error(prune().await, "the bucket's retention lock protects the object");
        assert_error(prune().await, &format!("expired backup(s), starting with {}", first.id));
        assert_eq!(server.repository.list().await.unwrap().backups, [info]);
        assert_eq!(server.restore(LATEST).await, content);
    }

    faults.is_locked.store(false, Ordering::Relaxed);
    assert_eq!(prune().await.unwrap().deleted.len(), 2);
    assert_eq!(files_in("packs").len(), 1);
}

#[tokio::test]
async fn an_upload_is_not_repeated_for_a_refused_read_and_survives_a_lost_response() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = Server::new(SERVER, directory.path()).await;
    let faults = Bucket::insert(&mut server, directory.path());
    let mut objects = Objects::new(server.repository.backend.clone(), Shutdown::new());
    faults.is_locked.store(true, Ordering::Relaxed);
    faults.repeats_uploads.store(true, Ordering::Relaxed);
    objects.put("packs/lost-response", "content".into()).await.unwrap();

    faults.repeats_uploads.store(false, Ordering::Relaxed);
    faults.is_locked.store(false, Ordering::Relaxed);
    faults.refused_reads.store(1, Ordering::Relaxed);
    objects.repeat_failed_requests(UploadError::default());
    objects.put("packs/refused-read", "content".into()).await.unwrap();
    assert_eq!(server.repository.uploaded_bytes(), "content".len() as u64);
}

#[tokio::test]
async fn a_full_repository_is_freed_of_only_what_the_operator_has_named() {
    // In the second case, the lock can be written after the first deletions.
    for excess_bytes in [u64::MAX, CHUNK_BYTES as u64 / 2] {
        let directory = tempfile::tempdir().unwrap();
        let files = LocalFileSystem::new_with_prefix(directory.path()).unwrap();
        let mut server = Server::new(SERVER, directory.path()).await;
        let faults = Bucket::insert(&mut server, directory.path());
        let repository = &server.repository;
        let count = |name: &str| fs::read_dir(directory.path().join(name)).unwrap().count();
        let retention = Retention { window: Some(Retention::default().temporary_lifetime), ..Retention::default() };
        let prune = || repository.prune_now(SERVER, retention, BTreeSet::new());
        let contents = [random_chunks(1), random_chunks(1), random_chunks(1)];
        server.write(0, &contents[0]).await;
        let older = server.back_up().await;
        server.write(0, &contents[1]).await;
        let newest = server.back_up().await;
        let mut follower = server.follow().await;
        advance(&mut follower).await;
        server.write(0, &contents[2]).await;
        let moment = advance(&mut follower).await.moment;
        drop(follower);
        let quota = stored_bytes(&files).await.saturating_sub(excess_bytes);
        *faults.quota.lock() = Some(quota);
        assert_error(repository.create(server.source.clone(), SERVER).await, "admin backup prune");

        assert_eq!(prune().await.unwrap(), Pruned::default());
        assert_eq!(server.restore(&older.id).await, contents[0]);
        assert_eq!(server.restore(&moment).await, contents[2]);

        repository.expire(&older.id).await.unwrap();
        repository.expire(server_of(&moment)).await.unwrap();
        assert_error(repository.expire(&newest.id).await, "newest complete backup");
        let other_lock = directory.path().join(format!("locks/shared.{:032}", 0));
        fs::write(&other_lock, "").unwrap();
        assert!(prune().await.unwrap().is_postponed);
        assert_eq!(count("packs"), 2);
        File::open(&other_lock).unwrap().set_modified(SystemTime::now() - Duration::from_secs(660)).unwrap();
        assert!(!prune().await.unwrap().is_postponed);
        assert_eq!(["packs", "catalogs", "moments", "changes"].map(count), [1, 2, 0, 0]);
        assert_eq!(server.restore(LATEST).await, contents[1]);

        repository.force_expire(&newest.id).await.unwrap();
        prune().await.unwrap();
        assert_eq!(["packs", "catalogs", "backups"].map(count), [0; 3]);
    }
}

#[tokio::test]
async fn the_pruner_of_a_full_disk_excludes_backups() {
    let directory = tempfile::tempdir().unwrap();
    let files = LocalFileSystem::new_with_prefix(directory.path()).unwrap();
    let mut server = Server::new(SERVER, directory.path()).await;
    let faults = Bucket::insert(&mut server, directory.path());
    server.back_up().await;
    let quota = stored_bytes(&files).await;
    *faults.quota.lock() = Some(quota);
    let start_backup_while_pruning = move |session: &Session| {
        let _lock = Lock::try_take(&session.objects, Mode::Exclusive)?;
        *faults.quota.lock() = None;
        Lock::shared(&session.objects).map(drop)
    };
    assert_error(server.repository.run(start_backup_while_pruning).await, "another process is pruning");
}

#[tokio::test]
async fn a_backup_or_a_checkpoint_fails_if_a_pack_that_it_reuses_is_pruned_meanwhile() {
    for is_checkpoint in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let mut server = Server::new(SERVER, directory.path()).await;
        let faults = Bucket::insert(&mut server, directory.path());
        let repository = &server.repository;
        let mut follower = server.follow().await;
        server.write(0, b"row").await;
        let moment = advance(&mut follower).await.moment;
        repository.force_expire(&server.back_up().await.id).await.unwrap();
        let pack = fs::read_dir(directory.path().join("packs")).unwrap().next().unwrap().unwrap();
        *faults.pruned_file.lock() = Some(pack.path());

        let result = if is_checkpoint {
            repository.create_checkpoint(&moment).await
        } else {
            repository.create(server.source.clone(), SERVER).await
        };
        assert_error(result, "was deleted during the backup");
        assert_eq!(server.restore(&moment).await, b"row");
    }
}

#[tokio::test]
async fn packs_are_rewritten_in_the_space_that_is_free() {
    const PACK_BYTES: usize = 8 * CHUNK_BYTES;
    let directory = tempfile::tempdir().unwrap();
    let files = LocalFileSystem::new_with_prefix(directory.path()).unwrap();
    let mut server = Server::new(SERVER, directory.path()).await;
    let faults = Bucket::insert(&mut server, directory.path());
    let offsets = [0, PACK_BYTES as u64, 2 * PACK_BYTES as u64];
    for offset in offsets {
        server.write(offset, &random_chunks(8)).await;
        server.back_up().await;
    }
    // The last backup needs three chunks of each pack.
    let zeros = vec![0; 5 * CHUNK_BYTES];
    for offset in offsets {
        server.write(offset, &zeros).await;
    }
    server.back_up().await;
    let prune = || server.repository.prune_now(SERVER, keep_only_last(), BTreeSet::new());
    *faults.quota.lock() = Some(0);
    assert_error(prune().await, "remain until a later pruning");
    assert_eq!(server.repository.list().await.unwrap().backups.len(), 1);

    let before = stored_bytes(&files).await;
    *faults.quota.lock() = Some(before + 4 * CHUNK_BYTES as u64);
    prune().await.unwrap();
    assert!(stored_bytes(&files).await < before / 2);
    assert_eq!(server.restore(LATEST).await, fs::read(server.volume()).unwrap());
}
