//! Replicas with their own state directories, one shared `clusters` directory, and records in memory.

use super::*;
use async_trait::async_trait;
use parking_lot::Mutex;
use remote_disks::{Replicas, Stream};
use runtime::Shutdown;
use std::collections::BTreeMap;
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::path::Path;
use std::sync::Arc;

const CLUSTER: &str = "web";
const VOLUME: &str = "clusters/web/volumes/data.img";
const IMAGE: &str = "images/busybox.erofs";
const IMAGE_BUDGET_BYTES: usize = 4096;

#[derive(Default)]
struct Store {
    records: Mutex<Vec<(String, Vec<u8>)>>,
    owner: Mutex<Option<(&'static str, RemoteDisks)>>,
    /// Whether a deletion times out after it has taken effect.
    loses_replies: Mutex<bool>,
}

/// A replica whose clock never shows that it has lost its lease, like that of a suspended VM.
struct Member {
    name: &'static str,
    store: Arc<Store>,
}

#[async_trait]
impl Replicas for Member {
    async fn put(&self, id: &str, record: Vec<u8>) -> io::Result<()> {
        self.delete(id).await?;
        self.store.records.lock().insert(0, (id.to_owned(), record));
        Ok(())
    }

    async fn delete(&self, id: &str) -> io::Result<()> {
        self.confirm_lease().await?;
        self.store.records.lock().retain(|(other, _)| other != id);
        if *self.store.loses_replies.lock() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) }
    }

    async fn get(&self, id: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.store.records.lock().iter().find(|(other, _)| other == id).map(|(_, record)| record.clone()))
    }

    async fn list(&self) -> io::Result<Vec<(String, Vec<u8>)>> {
        Ok(self.store.records.lock().clone())
    }

    fn has_lease(&self) -> bool {
        true
    }

    async fn confirm_lease(&self) -> io::Result<()> {
        let is_owner = self.store.owner.lock().as_ref().is_none_or(|(owner, _)| *owner == self.name);
        if is_owner { Ok(()) } else { Err(io::Error::other("deposed")) }
    }

    async fn image_budget_bytes(&self, _: &str) -> io::Result<u64> {
        Ok(IMAGE_BUDGET_BYTES as u64)
    }

    async fn connect_to_owner(&self, _: &str) -> io::Result<Option<(Box<dyn Stream>, Shutdown)>> {
        let owner = self.store.owner.lock().clone();
        let Some((_, disks)) = owner.filter(|(owner, _)| *owner != self.name) else { return Ok(None) };
        let (near_end, far_end) = duplex(STREAM_BUFFER_BYTES);
        tokio::spawn(async move { disks.serve_forwarded(far_end).await });
        Ok(Some((Box::new(near_end), Shutdown::new())))
    }
}

struct Site {
    root: tempfile::TempDir,
    store: Arc<Store>,
}

struct Host {
    name: &'static str,
    state_dir: PathBuf,
    store: Arc<Store>,
    disks: RemoteDisks,
}

impl Site {
    fn new() -> Self {
        let root = tempfile::tempdir().expect("create a directory");
        let volume = root.path().join(VOLUME);
        fs::create_dir_all(volume.parent().expect("a parent")).expect("create the volumes' directory");
        File::create(volume).and_then(|file| file.set_len(DISK_BYTES)).expect("create the volume");
        Self { root, store: Arc::default() }
    }

    async fn unshared_host(&self, name: &'static str) -> Host {
        let state_dir = self.root.path().join(name);
        fs::create_dir_all(state_dir.join("images")).expect("create the state directory");
        symlink(self.root.path().join("clusters"), state_dir.join("clusters")).expect("link the shared directory");
        let disks = RemoteDisks::open(&state_dir, BandwidthLimits::default()).await.expect("open the server");
        Host { name, state_dir, store: self.store.clone(), disks }
    }

    async fn host(&self, name: &'static str) -> Host {
        let host = self.unshared_host(name).await;
        host.share().await;
        host
    }
}

impl Host {
    async fn share(&self) {
        self.try_share().await.expect("share the disks");
    }

    async fn try_share(&self) -> io::Result<()> {
        let member = Arc::new(Member { name: self.name, store: self.store.clone() });
        let clusters = BTreeMap::from([(machine("a"), CLUSTER.to_owned())]);
        self.disks.share(member, b"secret", clusters).await
    }

    /// Starts a process that has only the records in the state directory.
    async fn restart(&mut self) {
        *self.store.owner.lock() = None;
        self.disks.close().await.expect("close the server");
        self.disks = RemoteDisks::open(&self.state_dir, BandwidthLimits::default()).await.expect("open the server");
    }

    fn local_record_count(&self) -> usize {
        fs::read_dir(self.state_dir.join("remote-disks")).expect("list the records").count()
    }

    async fn take_cluster(&self) {
        *self.store.owner.lock() = Some((self.name, self.disks.clone()));
        self.disks.grow(Arc::new(|_| true)).await.expect("load the attachments");
    }

    async fn give_up_cluster(&self) {
        self.disks.shrink(Arc::new(|_| false)).await.expect("unload the attachments");
    }

    async fn attach(&self, name: &str, file: &str, access: DiskAccess) -> Result<String, DiskError> {
        token_of(self.disks.attach_in_cluster(CLUSTER, &machine(name), &self.state_dir.join(file), access).await)
    }

    /// Reconnects until the disk is served, as a node does.
    async fn session(&self, token: &str) -> DuplexStream {
        for _ in 0..3000 {
            let mut stream = connect(self.disks.clone());
            if let Ok(info) = client::handshake(&mut stream, token).await {
                assert!(info.is_some(), "{} reported the disk as detached", self.name);
                return stream;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        panic!("{} does not serve the disk", self.name);
    }
}

fn machine(name: &str) -> MachineId {
    MachineId(name.to_owned())
}

fn token_of(address: Result<DiskAddress, DiskError>) -> Result<String, DiskError> {
    match address? {
        DiskAddress::Link { export } => Ok(export),
        other => panic!("unexpected address {other:?}"),
    }
}

fn inode(path: &Path) -> u64 {
    fs::metadata(path).expect("the file exists").ino()
}

#[tokio::test]
async fn a_handover_keeps_the_tokens_and_the_files_and_any_replica_forwards() {
    let site = Site::new();
    let (first, second) = (site.host("first").await, site.host("second").await);
    first.take_cluster().await;
    let refused = second.attach("a", VOLUME, ReadWrite).await.unwrap_err();
    assert!(refused.to_string().contains("moving to another replica"), "{refused}");
    let token = first.attach("a", VOLUME, ReadWrite).await.unwrap();
    assert!(!String::from_utf8_lossy(&site.store.records.lock()[0].1).contains(&token), "the token is stored in clear");
    write(&mut second.session(&token).await, 0, &[1; 512]).await.unwrap();

    let original = inode(&site.root.path().join(VOLUME));
    first.give_up_cluster().await;
    second.take_cluster().await;
    assert_eq!(read(&mut first.session(&token).await, 0, 512).await.unwrap(), [1; 512]);
    assert_eq!(inode(&site.root.path().join(VOLUME)), original, "the volume was copied without need");
    assert_eq!(second.attach("a", VOLUME, ReadWrite).await, Ok(token.clone()));
    assert_eq!(second.attach("b", VOLUME, ReadWrite).await, Err(DiskError::InUse));

    second.disks.revoke(&machine("a")).await.unwrap();
    assert_eq!(client::handshake(&mut connect(first.disks.clone()), &token).await.unwrap(), None);
}

#[tokio::test]
async fn a_deposed_owner_that_holds_the_lock_changes_neither_a_block_nor_a_record() {
    let site = Site::new();
    let (deposed, successor) = (site.host("deposed").await, site.host("successor").await);
    deposed.take_cluster().await;
    let token = deposed.attach("a", VOLUME, ReadWrite).await.unwrap();
    let mut old_stream = deposed.session(&token).await;
    write(&mut old_stream, 0, &[1; 1024]).await.unwrap();
    let volume = site.root.path().join(VOLUME);
    let abandoned_copy = volume.with_extension("takeover-0");
    fs::write(&abandoned_copy, "").unwrap();

    successor.take_cluster().await;
    assert!(!abandoned_copy.exists(), "an earlier takeover could still replace the volume");
    assert_eq!(successor.attach("b", VOLUME, ReadWrite).await, Err(DiskError::InUse));
    let mut new_stream = successor.session(&token).await;
    write(&mut new_stream, 0, &[2; 512]).await.unwrap();

    assert_closed(write(&mut old_stream, 0, &[3; 1024]).await.unwrap_err());
    assert!(deposed.disks.revoke(&machine("a")).await.is_err());
    let (file, mut content) = (File::open(&volume).unwrap(), [0; 1024]);
    file.read_exact_at(&mut content, 0).unwrap();
    assert_eq!(content[..], [[2; 512], [1; 512]].concat());
    assert_eq!(site.store.records.lock().len(), 1);
    assert!(file.try_lock_shared().is_err(), "the copy is not locked");
}

#[tokio::test]
async fn an_image_outlives_its_host_until_its_last_node_detaches_it() {
    let site = Site::new();
    let (first, second) = (site.unshared_host("first").await, site.host("second").await);
    let image = first.state_dir.join(IMAGE);
    fs::write(&image, [7; 512]).unwrap();
    let before_sharing = token_of(first.disks.attach(&machine("a"), &image, ReadOnly).await).unwrap();
    first.share().await;
    first.take_cluster().await;
    let after_sharing = first.attach("b", IMAGE, ReadOnly).await.unwrap();
    fs::remove_dir_all(&first.state_dir).unwrap();

    second.take_cluster().await;
    let copy = site.root.path().join("clusters/web/rented-images/busybox.erofs");
    for (name, token) in [("a", before_sharing), ("b", after_sharing)] {
        assert!(copy.exists());
        assert_eq!(read(&mut second.session(&token).await, 0, 512).await.unwrap(), [7; 512]);
        second.disks.detach(&machine(name), &second.state_dir.join(IMAGE)).await.unwrap();
    }
    assert!(!copy.exists() && site.store.records.lock().is_empty());
}

#[tokio::test]
async fn a_rollback_after_a_failed_upgrade_keeps_the_disks() {
    let site = Site::new();
    let mut host = site.unshared_host("first").await;
    let (volume, image) = (host.state_dir.join(VOLUME), host.state_dir.join(IMAGE));
    fs::write(&image, [7; 512]).unwrap();
    let volume_token = token_of(host.disks.attach(&machine("a"), &volume, ReadWrite).await).unwrap();
    let image_token = token_of(host.disks.attach(&machine("a"), &image, ReadOnly).await).unwrap();

    let obstacle = site.root.path().join("clusters/web/rented-images");
    fs::write(&obstacle, "").unwrap();
    assert_eq!(host.try_share().await.unwrap_err().kind(), io::ErrorKind::NotADirectory);
    fs::remove_file(obstacle).unwrap();
    host.restart().await;
    // This attempt fails later in its start.
    host.share().await;
    host.take_cluster().await;
    host.restart().await;
    write(&mut host.session(&volume_token).await, 0, &[1; 512]).await.unwrap();
    assert_eq!(read(&mut host.session(&image_token).await, 0, 512).await.unwrap(), [7; 512]);

    host.disks.detach(&machine("a"), &volume).await.unwrap();
    host.restart().await;
    host.share().await;
    host.take_cluster().await;
    assert_eq!(client::handshake(&mut connect(host.disks.clone()), &volume_token).await.unwrap(), None);
    host.disks.finish_sharing().await.unwrap();
    assert_eq!(host.local_record_count(), 0);

    host.restart().await;
    host.share().await;
    host.take_cluster().await;
    assert_eq!(read(&mut host.session(&image_token).await, 0, 512).await.unwrap(), [7; 512]);
}

#[tokio::test]
async fn a_restart_does_not_restore_a_disk_that_was_detached_just_after_an_upgrade() {
    let site = Site::new();
    let mut host = site.unshared_host("first").await;
    let volume = host.state_dir.join(VOLUME);
    host.disks.attach(&machine("a"), &volume, ReadWrite).await.unwrap();
    host.share().await;
    host.take_cluster().await;
    host.disks.detach(&machine("a"), &volume).await.unwrap();
    host.restart().await;
    host.share().await;
    assert!(site.store.records.lock().is_empty());
}

#[tokio::test]
async fn an_image_above_the_budget_of_its_account_is_not_copied() {
    let site = Site::new();
    let host = site.host("first").await;
    host.take_cluster().await;
    fs::write(host.state_dir.join(IMAGE), [7; IMAGE_BUDGET_BYTES + 1]).unwrap();
    let error = host.attach("a", IMAGE, ReadOnly).await.unwrap_err();
    assert!(error.to_string().contains("the account's limit"), "{error}");
    assert!(!site.root.path().join("clusters/web/rented-images").exists());
}

#[tokio::test]
async fn a_volume_that_is_attached_again_after_a_failed_detach_survives_a_handover() {
    let site = Site::new();
    let (first, second) = (site.host("first").await, site.host("second").await);
    first.take_cluster().await;
    first.attach("a", VOLUME, ReadWrite).await.unwrap();
    *site.store.loses_replies.lock() = true;
    first.disks.detach(&machine("a"), &first.state_dir.join(VOLUME)).await.unwrap_err();
    *site.store.loses_replies.lock() = false;
    let token = first.attach("a", VOLUME, ReadWrite).await.unwrap();

    first.give_up_cluster().await;
    second.take_cluster().await;
    write(&mut second.session(&token).await, 0, &[1; 512]).await.unwrap();
}

#[tokio::test]
async fn a_machine_is_released_when_its_volume_is_deleted_during_a_takeover() {
    let site = Site::new();
    let (deposed, successor) = (site.host("deposed").await, site.host("successor").await);
    deposed.take_cluster().await;
    deposed.attach("a", VOLUME, ReadWrite).await.unwrap();
    successor.take_cluster().await;
    fs::remove_dir_all(site.root.path().join("clusters/web")).unwrap();
    successor.disks.revoke(&machine("a")).await.unwrap();
    assert!(site.store.records.lock().is_empty());
}

#[tokio::test]
async fn attaching_an_image_deletes_the_copies_that_a_crash_has_left() {
    let site = Site::new();
    let host = site.host("first").await;
    host.take_cluster().await;
    let copies = site.root.path().join("clusters/web/rented-images");
    fs::create_dir_all(copies.join("not-a-file")).unwrap();
    for image in [IMAGE, "images/nginx.erofs"] {
        fs::write(copies.join("abandoned.erofs"), [7; 512]).unwrap();
        fs::write(host.state_dir.join(image), [7; 512]).unwrap();
        host.attach("a", image, ReadOnly).await.unwrap();
    }
    let exists = ["busybox.erofs", "nginx.erofs", "abandoned.erofs"].map(|name| copies.join(name).exists());
    assert_eq!(exists, [true, true, false]);
}
