use super::*;
use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};

const LIMITS: Limits = Limits { volumes: 2, cluster_bytes: 2 << 30, account_bytes: None };

/// Stands for a server process that has none of the nodes.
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

pub(crate) fn volumes(state_dir: &Path, min_free_bytes: u64) -> Volumes {
    let disk = Disk { state_dir: state_dir.to_owned(), min_free_bytes, shutdown: runtime::Shutdown::new() };
    Volumes::new(disk, Arc::new(NoNodes))
}

#[tokio::test]
async fn a_fork_is_sparse_and_never_copies_an_image_that_an_unknown_node_writes() {
    let state = tempfile::tempdir().unwrap();
    let volumes = volumes(state.path(), 0);
    let image = volumes.disk.create(&directory(&volumes.disk, "a").join("v.img")).unwrap();
    image.set_len(1 << 30).unwrap();
    image.write_all_at(b"row", 1 << 29).unwrap();
    volumes.fork("a", "b", LIMITS).await.unwrap();
    let (copy, mut row) = (File::open(directory(&volumes.disk, "b").join("v.img")).unwrap(), [0; 3]);
    copy.read_exact_at(&mut row, 1 << 29).unwrap();
    let metadata = copy.metadata().unwrap();
    assert_eq!((&row, metadata.len()), (b"row", 1 << 30));
    assert!(metadata.blocks() * 512 <= 1 << 20);

    let small_account = Limits { account_bytes: Some(1 << 29), ..LIMITS };
    assert!(matches!(volumes.fork("a", "c", small_account).await, Err(Error::Limit(_))));
    image.lock().unwrap();
    assert!(matches!(volumes.snapshot("a").await, Err(Error::VolumeBusy(name)) if name == "v"));
}

#[tokio::test]
async fn one_volume_is_copied_only_from_its_cluster_and_only_consistently() {
    let state = tempfile::tempdir().unwrap();
    let volumes = volumes(state.path(), 0);
    let image = volumes.disk.create(&directory(&volumes.disk, "a").join("v.img")).unwrap();
    image.write_all_at(b"row", 0).unwrap();
    let path = state.path().join("copy");
    let target = Arc::new(volumes.disk.create(&path).unwrap());
    target.write_all_at(b"earlier content", 0).unwrap();
    volumes.copy_volume("a", "v", target.clone()).await.unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"row");

    let escape = volumes.copy_volume("b", "../../a/volumes/v", target.clone()).await;
    assert!(matches!(escape, Err(Error::Io(error)) if error.kind() == ErrorKind::InvalidInput));
    image.lock().unwrap();
    assert!(matches!(volumes.copy_volume("a", "v", target).await, Err(Error::VolumeBusy(name)) if name == "v"));
}

#[tokio::test]
async fn two_replicas_never_track_the_writes_of_one_cluster_at_once() {
    /// Records the calls that a node receives from all replicas.
    #[derive(Default)]
    struct Node(tokio::sync::Mutex<Vec<&'static str>>);

    #[async_trait]
    impl Attachments for Node {
        async fn track_writes(&self, _: &str, _: &[PathBuf]) -> io::Result<()> {
            self.0.lock().await.push("track");
            tokio::time::sleep(Duration::from_millis(100)).await;
            Ok(())
        }

        async fn copy_writes(&self, _: &str, copies: &[(PathBuf, Arc<File>)]) -> io::Result<Vec<PathBuf>> {
            self.0.lock().await.push("copy");
            Ok(copies.iter().map(|(path, _)| path.clone()).collect())
        }

        async fn clusters_with_nodes(&self) -> io::Result<Vec<String>> {
            Ok(Vec::new())
        }

        async fn take_changes(&self, _: &str, _: &[ChangeRequest], _: u64) -> io::Result<Vec<(PathBuf, Changes)>> {
            Ok(Vec::new())
        }
    }

    let (state, node) = (tempfile::tempdir().unwrap(), Arc::new(Node::default()));
    let disk = volumes(state.path(), 0).disk;
    let [owner, leader] = [(); 2].map(|()| Volumes::new(disk.clone(), node.clone()));
    let image = disk.create(&directory(&disk, "a").join("v.img")).unwrap();
    image.lock().unwrap();
    let target = Arc::new(disk.scratch_file().unwrap());
    tokio::try_join!(owner.copy_volume("a", "v", target), leader.snapshot("a")).unwrap();
    assert_eq!(*node.0.lock().await, ["track", "copy", "track", "copy"]);
}

#[tokio::test]
async fn a_volume_that_another_replica_has_attached_is_copied_by_that_replica() {
    /// A node that overwrites the start of its volume during each copy.
    struct Node;

    #[async_trait]
    impl Attachments for Node {
        async fn track_writes(&self, _: &str, _: &[PathBuf]) -> io::Result<()> {
            Ok(())
        }

        async fn copy_writes(&self, _: &str, copies: &[(PathBuf, Arc<File>)]) -> io::Result<Vec<PathBuf>> {
            copies.iter().map(|(path, copy)| copy.write_all_at(b"new", 0).map(|()| path.clone())).collect()
        }

        async fn clusters_with_nodes(&self) -> io::Result<Vec<String>> {
            Ok(Vec::new())
        }

        async fn take_changes(&self, _: &str, _: &[ChangeRequest], _: u64) -> io::Result<Vec<(PathBuf, Changes)>> {
            Ok(Vec::new())
        }
    }

    struct OtherHost(Volumes);

    #[async_trait]
    impl Holders for OtherHost {
        async fn find(&self, _: &str) -> Vec<Arc<str>> {
            vec!["other".into()]
        }

        async fn request_copies(
            &self,
            _: &str,
            cluster: &str,
            names: &[String],
        ) -> io::Result<crate::stream::ByteStream> {
            Ok(self.0.send_copies(cluster, names).await)
        }

        async fn request_changes(
            &self,
            _: &str,
            _: &str,
            _: &[Marks],
            _: u64,
        ) -> io::Result<crate::stream::ByteStream> {
            Err(io::ErrorKind::Unsupported.into())
        }
    }

    let state = tempfile::tempdir().unwrap();
    let with_holder = |holder_min_free_bytes| {
        let holder = Volumes::new(volumes(state.path(), holder_min_free_bytes).disk, Arc::new(Node));
        volumes(state.path(), 0).with_holders(Arc::new(OtherHost(holder)))
    };
    let volumes = with_holder(0);
    let path = |cluster: &str, name: &str| directory(&volumes.disk, cluster).join(name);
    let [attached, _] = ["attached.img", "idle.img"].map(|name| {
        let image = volumes.disk.create(&path("a", name)).unwrap();
        image.write_all_at(b"old row", 0).unwrap();
        image
    });
    attached.lock().unwrap();

    volumes.fork("a", "b", LIMITS).await.unwrap();
    volumes.copy_volume("a", "attached", Arc::new(volumes.disk.create(&path("c", "clone")).unwrap())).await.unwrap();
    let copies = [path("b", "attached.img"), path("b", "idle.img"), path("c", "clone")];
    assert_eq!(copies.map(|copy| fs::read_to_string(copy).unwrap()), ["new row", "old row", "new row"]);
    assert_eq!(volumes.snapshot("a").await.unwrap().len(), 2);
    let failure = with_holder(u64::MAX).snapshot("a").await.unwrap_err().to_string();
    assert!(failure.contains("too little free space"), "{failure}");
}

#[test]
fn an_import_stays_within_its_directory_its_limits_and_the_free_space() {
    let state = tempfile::tempdir().unwrap();
    let mut importer = volumes(state.path(), 0).importer("a", LIMITS);
    for name in ["../../b/volumes/v.img", "/v.img", "v", ".img", "v.img/x", "v.img.img"] {
        assert!(matches!(importer.start_file(name.into(), 4096), Err(Error::Damaged(_))), "{name}");
    }
    assert!(matches!(importer.write(0, b"x"), Err(Error::Damaged(_))));
    importer.start_file("v.img".into(), 8192).unwrap();
    importer.write(4096, b"x").unwrap();
    for offset in [0, 4096, 8192, u64::MAX] {
        assert!(matches!(importer.write(offset, b"x"), Err(Error::Damaged(_))), "{offset}");
    }
    assert!(matches!(importer.start_file("v.pending".into(), 4096), Err(Error::Damaged(_))));
    assert!(matches!(importer.start_file("w.img".into(), 2 << 30), Err(Error::Limit(_))));
    assert_eq!(fs::read_dir(state.path().join("clusters/a/volumes")).unwrap().count(), 1);

    let full = volumes(state.path(), u64::MAX).importer("b", LIMITS).start_file("v.img".into(), 4096);
    assert!(matches!(full, Err(Error::Io(error)) if error.kind() == ErrorKind::StorageFull));
}
