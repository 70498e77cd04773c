//! A state directory with the clusters `a` and `b`, its repository, and direct access to the repository's objects.

use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use backup::Disk;
use backup::archive::{Record, RecordSource};
use backup::repository::{
    BackupInfo, BackupReader, Listing, Location, Pruned, Repository, Retention, S3Options, Source, Verification,
};
use backup::volumes::{Attachments, ChangeRequest, Changes, Volumes};
use e2e::{S3Server, WAIT_TIMEOUT};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use store::{Memory, Op, Store, Txn};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use vault::Key;

pub(super) const SERVER: &str = "0000000a";

/// The content of files, by their path in a state directory.
pub(super) type Files = BTreeMap<String, Vec<u8>>;

pub(super) enum Storage {
    Directory(TempDir),
    S3(S3Server),
}

/// Stands for a node that makes a backup wait at its volume.
#[derive(Default)]
struct SlowNode {
    reached: Notify,
    resume: Notify,
}

#[async_trait]
impl Attachments for SlowNode {
    async fn track_writes(&self, _: &str, _: &[PathBuf]) -> io::Result<()> {
        self.reached.notify_one();
        self.resume.notified().await;
        Ok(())
    }

    async fn copy_writes(&self, _: &str, copies: &[(PathBuf, Arc<File>)]) -> io::Result<Vec<PathBuf>> {
        Ok(copies.iter().map(|(path, _)| path.clone()).collect())
    }

    async fn clusters_with_nodes(&self) -> io::Result<Vec<String>> {
        Ok(Vec::new())
    }

    async fn take_changes(&self, _: &str, _: &[ChangeRequest], _: u64) -> io::Result<Vec<(PathBuf, Changes)>> {
        Ok(Vec::new())
    }
}

/// A backup that waits for a [`SlowNode`].
pub(super) struct PausedBackup {
    task: JoinHandle<backup::Result<BackupInfo>>,
    node: Arc<SlowNode>,
    runtime: tokio::runtime::Handle,
    _attached: File,
}

impl PausedBackup {
    pub(super) fn finish(mut self) -> Result<BackupInfo> {
        self.node.resume.notify_one();
        Ok(self.runtime.block_on(&mut self.task)??)
    }

    pub(super) fn interrupt(mut self) {
        self.task.abort();
        assert!(self.runtime.block_on(&mut self.task).is_err_and(|error| error.is_cancelled()));
    }
}

impl Drop for PausedBackup {
    fn drop(&mut self) {
        self.node.resume.notify_one();
    }
}

/// A reader of which the first records have already been read.
pub(super) struct StartedReader(VecDeque<Record>, BackupReader);

impl RecordSource for StartedReader {
    fn next_record(&mut self) -> backup::Result<Option<Record>> {
        self.0.pop_front().map_or_else(|| self.1.next_record(), |record| Ok(Some(record)))
    }
}

pub(super) struct Fixture<'a> {
    pub(super) repository: Repository,
    pub(super) source: Source,
    pub(super) store: Arc<Memory>,
    storage: &'a Storage,
    prefix: &'static str,
    location: Location,
    node: Arc<SlowNode>,
    runtime: Runtime,
    state: TempDir,
}

impl<'a> Fixture<'a> {
    pub(super) fn new(storage: &'a Storage, prefix: &'static str) -> Result<Self> {
        let (runtime, state, mut options) = (Runtime::new()?, tempfile::tempdir()?, S3Options::default());
        let url = match storage {
            Storage::Directory(directory) => directory.path().join(prefix).display().to_string(),
            Storage::S3(server) => {
                options.credentials_file = Some(crate::copies::write_s3_credentials(state.path())?);
                (options.endpoint, options.region) = (Some(server.endpoint()), Some(S3Server::REGION.to_owned()));
                format!("s3://{}/{prefix}", S3Server::BUCKET)
            }
        };
        let location = Location::parse(&url, &options)?;
        let store = runtime.block_on(async {
            let ops = ["lc/a", "lc/b", "secret"].map(|key| Op::Put { key: key.into(), value: "hunter2".into() });
            let store = Memory::default();
            store.commit(Txn { conditions: Vec::new(), ops: ops.into() }).await.map(|_| Arc::new(store))
        })?;
        let node = Arc::new(SlowNode::default());
        let source = Source::new(store.clone(), None, Arc::new(Volumes::new(disk(state.path()), node.clone())));
        let repository = Repository::open(&location, vec![Key::new(&[7; 32])], disk(state.path()))?;
        Ok(Self { repository, source, store, storage, prefix, location, node, runtime, state })
    }

    /// Returns the source of the same server with other nodes.
    pub(super) fn source_with(&self, nodes: Arc<dyn Attachments>) -> Source {
        Source::new(self.store.clone(), None, Arc::new(Volumes::new(disk(self.state.path()), nodes)))
    }

    pub(super) fn path(&self, relative: &str) -> PathBuf {
        self.state.path().join(relative)
    }

    pub(super) fn use_keys(&mut self, keys: Vec<Key>) -> Result<()> {
        self.repository = Repository::open(&self.location, keys, disk(self.state.path()))?;
        Ok(())
    }

    pub(super) fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    /// Writes to a file of the state directory.
    pub(super) fn write(&self, path: &str, offset: usize, bytes: &[u8]) -> Result<()> {
        let path = self.state.path().join(path);
        fs::create_dir_all(path.parent().context("no directory")?)?;
        Ok(File::options().write(true).create(true).truncate(false).open(path)?.write_all_at(bytes, offset as u64)?)
    }

    pub(super) fn files(&self) -> Result<Files> {
        read_files(self.state.path())
    }

    pub(super) fn back_up(&self) -> Result<BackupInfo> {
        Ok(self.block_on(self.repository.create(self.source.clone(), SERVER))?)
    }

    /// Starts a backup, and returns when it has reached `volume`.
    pub(super) fn start_and_pause_at(&self, volume: &str) -> Result<PausedBackup> {
        let attached = File::open(self.state.path().join(volume))?;
        attached.lock()?;
        let (repository, source) = (self.repository.clone(), self.source.clone());
        let task = self.runtime.spawn(async move { repository.create(source, SERVER).await });
        self.block_on(async { tokio::time::timeout(WAIT_TIMEOUT, self.node.reached.notified()).await })?;
        Ok(PausedBackup { task, node: self.node.clone(), runtime: self.runtime.handle().clone(), _attached: attached })
    }

    pub(super) fn list(&self) -> Result<Listing> {
        Ok(self.block_on(self.repository.list())?)
    }

    pub(super) fn verify(&self) -> Result<Verification> {
        Ok(self.block_on(self.repository.verify())?)
    }

    pub(super) fn prune(&self, retention: Retention) -> Result<Pruned> {
        Ok(self.block_on(self.repository.prune(SERVER, retention, BTreeSet::new()))?)
    }

    pub(super) fn restore(&self, id: &str) -> Result<Files> {
        self.restore_reader(self.block_on(self.repository.read(id, |_| true))?)
    }

    /// Restores into a new directory and store, and returns the files.
    pub(super) fn restore_reader(&self, mut reader: impl RecordSource) -> Result<Files> {
        let (target, _context) = (tempfile::tempdir()?, self.runtime.enter());
        let store = Memory::default();
        backup::server::restore(&mut reader, &store, &disk(target.path()), &[])?;
        ensure!(self.block_on(store.get(b"secret", None))?.is_some_and(|entry| entry.value == "hunter2"));
        read_files(target.path())
    }

    pub(super) fn read_first_data_and_then(
        &self,
        mut reader: BackupReader,
        action: impl FnOnce() -> Result<()>,
    ) -> Result<StartedReader> {
        let mut records = VecDeque::new();
        while !matches!(records.back(), Some(Record::Data { .. })) {
            records.push_back(reader.next_record()?.context("the backup has no data")?);
        }
        action().map(|()| StartedReader(records, reader))
    }

    /// Lists the paths of the repository's objects that start with `start`.
    pub(super) fn objects(&self, start: &str) -> Result<Vec<String>> {
        let paths = match self.storage {
            Storage::Directory(directory) => list_files(directory.path(), self.prefix)?,
            Storage::S3(server) => server.objects()?.into_iter().map(|(key, _)| key).collect(),
        };
        let prefix = self.key("");
        let paths = paths.iter().filter_map(|path| path.strip_prefix(&prefix));
        // A file with `#` is still being written, and a key that ends with `/` stands for a directory.
        let paths = paths.filter(|path| path.starts_with(start) && !path.contains('#') && !path.ends_with('/'));
        Ok(BTreeSet::from_iter(paths).into_iter().map(str::to_owned).collect())
    }

    pub(super) fn get(&self, path: &str) -> Result<Vec<u8>> {
        match self.storage {
            Storage::Directory(directory) => Ok(fs::read(directory.path().join(self.key(path)))?),
            Storage::S3(server) => server.get(&self.key(path)),
        }
    }

    pub(super) fn put(&self, path: &str, content: &[u8]) -> Result<()> {
        match self.storage {
            Storage::Directory(directory) => Ok(fs::write(directory.path().join(self.key(path)), content)?),
            Storage::S3(server) => server.put(&self.key(path), content),
        }
    }

    pub(super) fn delete(&self, path: &str) -> Result<()> {
        match self.storage {
            Storage::Directory(directory) => Ok(fs::remove_file(directory.path().join(self.key(path)))?),
            Storage::S3(server) => server.delete(&self.key(path)),
        }
    }

    /// Changes the byte at the offset that `offset` computes from the object's length. A second call undoes it.
    pub(super) fn flip_byte(&self, path: &str, offset: impl Fn(usize) -> usize) -> Result<()> {
        let mut content = self.get(path)?;
        let offset = offset(content.len());
        content[offset] ^= 1;
        self.put(path, &content)
    }

    fn key(&self, path: &str) -> String {
        format!("{}/{path}", self.prefix)
    }
}

pub(super) fn random_bytes(length: usize) -> Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn disk(state_dir: &Path) -> Disk {
    Disk { state_dir: state_dir.to_owned(), min_free_bytes: 0, shutdown: runtime::Shutdown::new() }
}

/// Lists the files at or below `relative`.
fn list_files(root: &Path, relative: &str) -> Result<Vec<String>> {
    let path = root.join(relative);
    if !path.is_dir() {
        return Ok(path.is_file().then(|| relative.to_owned()).into_iter().collect());
    }
    let mut files = Vec::new();
    for entry in fs::read_dir(path)? {
        files.extend(list_files(root, &format!("{relative}/{}", entry?.file_name().display()))?);
    }
    Ok(files)
}

fn read_files(state_dir: &Path) -> Result<Files> {
    let paths = [list_files(state_dir, "clusters")?, list_files(state_dir, "images")?].concat();
    paths.into_iter().map(|path| Ok((path.clone(), fs::read(state_dir.join(path))?))).collect()
}
