//! Tests of layer unpacking, archive imports and image references.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{FileTypeExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};

use serde_json::json;

use super::layer::unpack;
use super::{Digest, Error, ImageOptions, Images, PullPolicy, Reference};

/// Builds tar archives, including malformed ones.
pub(super) struct TarBuilder(tar::Builder<Vec<u8>>);

impl TarBuilder {
    pub(super) fn new() -> Self {
        Self(tar::Builder::new(Vec::new()))
    }

    fn header(kind: tar::EntryType, path: &str, mode: u32, size: u64) -> tar::Header {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_size(size);
        header.set_mtime(1_700_000_000);
        let (uid, gid) = Self::owner();
        header.set_uid(uid);
        header.set_gid(gid);
        // Write the name directly, because `set_path` rejects unsafe paths.
        let name = &mut header.as_gnu_mut().expect("a GNU header").name;
        name[..path.len()].copy_from_slice(path.as_bytes());
        header
    }

    /// Returns the current uid and gid, because only root can chown to other IDs.
    fn owner() -> (u64, u64) {
        let metadata = fs::metadata("/proc/self").unwrap();
        (metadata.uid().into(), metadata.gid().into())
    }

    pub(super) fn file(mut self, path: &str, content: &[u8]) -> Self {
        let mut header = Self::header(tar::EntryType::Regular, path, 0o644, content.len() as u64);
        header.set_cksum();
        self.0.append(&header, content).unwrap();
        self
    }

    pub(super) fn directory(mut self, path: &str, mode: u32) -> Self {
        let mut header = Self::header(tar::EntryType::Directory, path, mode, 0);
        header.set_cksum();
        self.0.append(&header, &[][..]).unwrap();
        self
    }

    pub(super) fn link(mut self, kind: tar::EntryType, path: &str, target: &str) -> Self {
        let mut header = Self::header(kind, path, 0o777, 0);
        header.as_gnu_mut().expect("a GNU header").linkname[..target.len()].copy_from_slice(target.as_bytes());
        header.set_cksum();
        self.0.append(&header, &[][..]).unwrap();
        self
    }

    pub(super) fn build(self) -> Vec<u8> {
        self.0.into_inner().unwrap()
    }
}

pub(super) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

struct Layers {
    root: tempfile::TempDir,
    paths: Vec<PathBuf>,
}

impl Layers {
    fn new() -> Self {
        Self { root: tempfile::tempdir().unwrap(), paths: Vec::new() }
    }

    fn add(&mut self, archive: &[u8]) -> Result<PathBuf, Error> {
        let path = self.root.path().join(self.paths.len().to_string());
        fs::create_dir(&path).unwrap();
        unpack(archive, &path, &self.paths, &ImageOptions::default())?;
        self.paths.push(path.clone());
        Ok(path)
    }
}

fn is_root() -> bool {
    TarBuilder::owner().0 == 0
}

#[test]
fn unpack_preserves_files_links_and_modes() {
    let archive = TarBuilder::new()
        .directory("etc/", 0o711)
        .file("./etc/motd", b"hello")
        .link(tar::EntryType::Link, "etc/again", "etc/motd")
        .link(tar::EntryType::Symlink, "etc/link", "/etc/motd")
        .file("deep/down/file", b"x")
        .file("etc/motd2", b"first")
        .file("etc/motd2", b"second")
        .build();
    for layer_blob in [archive.clone(), gzip(&archive)] {
        let directory = tempfile::tempdir().unwrap();
        let unpacked = unpack(&layer_blob[..], directory.path(), &[], &ImageOptions::default()).unwrap();
        assert_eq!(unpacked.blob, Digest::of(&layer_blob));
        assert_eq!(unpacked.diff_id, Digest::of(&archive));
        assert_eq!(unpacked.size, 5 + 1 + 5 + 6);
        let path_of = |path: &str| directory.path().join(path);
        assert_eq!(fs::read(path_of("etc/motd")).unwrap(), b"hello");
        assert_eq!(fs::read(path_of("etc/motd2")).unwrap(), b"second");
        assert_eq!(fs::metadata(path_of("etc/motd")).unwrap().ino(), fs::metadata(path_of("etc/again")).unwrap().ino());
        assert_eq!(fs::metadata(path_of("etc/motd")).unwrap().mtime(), 1_700_000_000);
        assert_eq!(fs::metadata(path_of("etc")).unwrap().mode() & 0o7777, 0o711);
        assert_eq!(fs::read_link(path_of("etc/link")).unwrap(), Path::new("/etc/motd"));
        assert_eq!(fs::metadata(path_of("deep/down")).unwrap().mode() & 0o7777, 0o755);
    }
}

#[test]
fn nothing_is_written_outside_of_the_layer() {
    let outside = tempfile::tempdir().unwrap();
    let outside_path = outside.path().to_str().unwrap();
    let escaping_file = TarBuilder::new().file("../escaped", b"x").build();
    let escaping_link = TarBuilder::new().link(tar::EntryType::Link, "passwd", "../../etc/passwd").build();
    for archive in [escaping_file, escaping_link] {
        let error = Layers::new().add(&archive).unwrap_err();
        assert!(matches!(error, Error::Malformed(_)), "{error:?}");
    }
    // Absolute paths and symlinks resolve within the layer.
    let mut layers = Layers::new();
    let archive = TarBuilder::new()
        .file("/absolute", b"x")
        .link(tar::EntryType::Symlink, "out", outside_path)
        .file("out/file", b"x")
        .link(tar::EntryType::Symlink, "dots", "../../../../..")
        .file("dots/under", b"x")
        .build();
    let path = layers.add(&archive).unwrap();
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    assert!(path.join("absolute").exists());
    assert!(path.join("under").exists());
    assert!(path.join(outside_path.trim_start_matches('/')).join("file").exists());
    // A hard link to a symlink does not follow the symlink.
    fs::write(outside.path().join("secret"), b"s").unwrap();
    let archive = TarBuilder::new()
        .link(tar::EntryType::Symlink, "way", &format!("{outside_path}/secret"))
        .link(tar::EntryType::Link, "stolen", "way")
        .build();
    let path = layers.add(&archive).unwrap();
    assert!(fs::symlink_metadata(path.join("stolen")).unwrap().is_symlink());
    // A symlink loop is an error.
    let symlink_loop = TarBuilder::new()
        .link(tar::EntryType::Symlink, "a", "b")
        .link(tar::EntryType::Symlink, "b", "a")
        .file("a/file", b"x")
        .build();
    assert!(
        matches!(layers.add(&symlink_loop), Err(Error::Io { source, .. }) if source.raw_os_error() == Some(rustix::io::Errno::LOOP.raw_os_error()))
    );
}

#[test]
fn implied_directories_inherit_from_lower_layers() {
    let mut layers = Layers::new();
    let lower_layer = TarBuilder::new()
        .directory("tmp/", 0o1777)
        .directory("usr/", 0o755)
        .directory("usr/lib/", 0o750)
        .link(tar::EntryType::Symlink, "lib", "usr/lib")
        .build();
    layers.add(&lower_layer).unwrap();
    let path = layers.add(&TarBuilder::new().file("tmp/file", b"x").file("lib/file", b"x").build()).unwrap();
    assert_eq!(fs::metadata(path.join("tmp")).unwrap().mode() & 0o7777, 0o1777);
    assert_eq!(fs::read_link(path.join("lib")).unwrap(), Path::new("usr/lib"));
    assert!(path.join("usr/lib/file").exists());
    assert_eq!(fs::metadata(path.join("usr/lib")).unwrap().mode() & 0o7777, 0o750);
}

#[test]
fn oci_whiteouts_become_overlayfs_whiteouts() {
    if !is_root() {
        test_support::skip!("creating whiteouts needs root");
    }
    let mut layers = Layers::new();
    layers.add(&TarBuilder::new().file("a", b"1").file("dir/old", b"1").file("gone/file", b"1").build()).unwrap();
    let archive = TarBuilder::new()
        .file(".wh.a", b"")
        .file("dir/.wh..wh..opq", b"")
        .file("dir/new", b"2")
        .file(".wh.gone", b"")
        .directory("gone/", 0o755)
        .file("gone/other", b"2")
        .file(".wh..wh.plnk", b"")
        .build();
    let path = layers.add(&archive).unwrap();
    let whiteout = fs::symlink_metadata(path.join("a")).unwrap();
    assert!(whiteout.file_type().is_char_device() && whiteout.rdev() == 0);
    for opaque in ["dir", "gone"] {
        let mut value = [0; 8];
        let count = rustix::fs::getxattr(path.join(opaque), "trusted.overlay.opaque", &mut value).unwrap();
        assert_eq!(&value[..count], b"y", "{opaque}");
    }
    assert!(!path.join(".wh..wh.plnk").exists());
    // Check the merged overlay, with another layer that restores a deleted file.
    layers.add(&TarBuilder::new().file("a", b"3").build()).unwrap();
    let merged = Overlay::mount(&layers);
    assert_eq!(fs::read(merged.path().join("a")).unwrap(), b"3");
    let names = |directory: &str| {
        let entries = fs::read_dir(merged.path().join(directory)).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect::<Vec<_>>()
    };
    assert_eq!(names("dir"), ["new"]);
    assert_eq!(names("gone"), ["other"]);
}

struct Overlay(tempfile::TempDir);

impl Overlay {
    fn mount(layers: &Layers) -> Self {
        let merged = tempfile::tempdir().unwrap();
        let lower: Vec<_> = layers.paths.iter().rev().map(|path| path.to_str().unwrap()).collect();
        let options = std::ffi::CString::new(format!("lowerdir={}", lower.join(":"))).unwrap();
        let flags = rustix::mount::MountFlags::RDONLY;
        rustix::mount::mount("overlay", merged.path(), "overlay", flags, options.as_c_str()).unwrap();
        Self(merged)
    }

    fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Overlay {
    fn drop(&mut self) {
        let _ = rustix::mount::unmount(self.0.path(), rustix::mount::UnmountFlags::DETACH);
    }
}

#[test]
fn sizes_and_counts_are_bounded() {
    let archive = TarBuilder::new().file("a", &[0; 5000]).file("b", b"x").build();
    let unpack_error = |options: &ImageOptions, layer_blob: &[u8]| {
        let directory = tempfile::tempdir().unwrap();
        unpack(layer_blob, directory.path(), &[], options).err()
    };
    let options_with = |change: fn(&mut ImageOptions)| {
        let mut options = ImageOptions::default();
        change(&mut options);
        options
    };
    assert!(matches!(
        unpack_error(&options_with(|options| options.max_unpacked_bytes = 4000), &archive),
        Some(Error::TooLarge(_))
    ));
    assert!(matches!(
        unpack_error(&options_with(|options| options.max_layer_entries = 1), &archive),
        Some(Error::TooLarge(_))
    ));
    assert!(matches!(
        unpack_error(&options_with(|options| options.max_layer_bytes = 4000), &archive),
        Some(Error::Io { .. })
    ));
    // A decompression bomb that consists of a long file name.
    let mut long = tar::Header::new_gnu();
    long.set_entry_type(tar::EntryType::GNULongName);
    long.set_size(64 << 20);
    long.set_mode(0);
    long.set_cksum();
    let mut bomb = long.as_bytes().to_vec();
    bomb.resize(bomb.len() + (64 << 20), b'a');
    assert!(unpack_error(&options_with(|options| options.max_unpacked_bytes = 1 << 20), &gzip(&bomb)).is_some());
    // A zstd magic number without a frame.
    assert!(matches!(unpack_error(&ImageOptions::default(), &[0x28, 0xb5, 0x2f, 0xfd]), Some(Error::Malformed(_))));
    let layer_blob = gzip(&archive);
    assert!(unpack_error(&ImageOptions::default(), &layer_blob[..layer_blob.len() / 2]).is_some());
}

#[test]
fn references_are_normalized_and_validated() {
    let normalize = |text: &str| Reference::parse(text, "docker.io").map(|name| name.to_string()).ok();
    let digest = format!("sha256:{}", "a".repeat(64));
    assert_eq!(normalize("busybox").as_deref(), Some("docker.io/library/busybox:latest"));
    assert_eq!(normalize("team/app:1.2").as_deref(), Some("docker.io/team/app:1.2"));
    assert_eq!(normalize("localhost:5000/app").as_deref(), Some("localhost:5000/app:latest"));
    assert_eq!(normalize("registry.k8s.io/pause:3.9").as_deref(), Some("registry.k8s.io/pause:3.9"));
    let with_digest = format!("app:1@{digest}");
    assert_eq!(normalize(&with_digest), Some(format!("docker.io/library/app@{digest}")));
    let long = "a".repeat(300);
    let bad = ["", "UPPER", "a//b", "../etc", "a:", "a:b c", "a@sha256:12", "h:99999/a", "a/../b", ".a", &long];
    for text in bad {
        assert_eq!(normalize(text), None, "{text:?}");
    }
}

#[test]
fn only_lowercase_sha256_digests_are_accepted() {
    let good = Digest::of(b"");
    assert_eq!(good.as_str(), "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855");
    for bad in ["", "sha256:", "md5:00", "sha256:../../../x", &good.as_str().to_uppercase()] {
        assert!(Digest::try_from(bad.to_owned()).unwrap_err().to_string().contains("not a SHA-256 digest"), "{bad}");
    }
}

/// Returns the configuration and manifest of an image with these uncompressed layers.
pub(super) fn config_and_manifest(layers: &[Vec<u8>], blobs: &[Vec<u8>]) -> (Vec<u8>, Vec<u8>) {
    let diff_ids: Vec<_> = layers.iter().map(|layer| Digest::of(layer)).collect();
    let config = json!({
        "architecture": oci::ARCHITECTURE, "os": "linux",
        "config": { "Entrypoint": ["/bin/app"], "Cmd": null, "Env": ["A=b"], "User": "web" },
        "rootfs": { "type": "layers", "diff_ids": diff_ids },
    });
    let config = config.to_string().into_bytes();
    let descriptor = |bytes: &[u8]| json!({ "digest": Digest::of(bytes), "size": bytes.len() });
    let layers: Vec<_> = blobs.iter().map(|blob| descriptor(blob)).collect();
    let manifest = json!({ "schemaVersion": 2, "config": descriptor(&config), "layers": layers });
    (config, manifest.to_string().into_bytes())
}

fn archive_file(archive: &[u8]) -> File {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(archive).unwrap();
    // Simulate the trailing padding of a block device.
    file.write_all(&[0; 8192]).unwrap();
    file
}

fn blob_path(digest: &Digest) -> String {
    format!("blobs/sha256/{}", digest.hex())
}

#[tokio::test]
async fn an_oci_layout_is_imported_with_its_names() {
    let layers = vec![TarBuilder::new().file("a", b"1").build(), TarBuilder::new().file("b", b"2").build()];
    let blobs = vec![gzip(&layers[0]), layers[1].clone()];
    let (config, manifest) = config_and_manifest(&layers, &blobs);
    let entry = |name: &str| {
        json!({ "digest": Digest::of(&manifest), "size": manifest.len(),
            "annotations": { "org.opencontainers.image.ref.name": name } })
    };
    let index = json!({ "schemaVersion": 2, "manifests": [entry("example.org/app:1"), entry("example.org/app:2")] });
    // The index comes after the blobs that it references.
    let mut archive = TarBuilder::new().file("oci-layout", b"{}");
    for content in blobs.iter().chain([&config, &manifest]) {
        archive = archive.file(&blob_path(&Digest::of(content)), content);
    }
    let archive = archive.file("index.json", index.to_string().as_bytes()).build();
    let directory = tempfile::tempdir().unwrap();
    let images = Images::open(directory.path(), ImageOptions::default()).unwrap();
    let imported = images.import_archive(archive_file(&archive)).await.unwrap();
    assert_eq!(imported.len(), 1);
    assert_eq!(imported, images.images());
    let manifest_name = format!("example.org/app@{}", Digest::of(&manifest));
    assert_eq!(imported[0].names, ["example.org/app:1", "example.org/app:2", &manifest_name]);
    let image = images.ensure("example.org/app:2", PullPolicy::Never, None).await.unwrap();
    assert_eq!(image.id, Digest::of(&config).to_string());
    assert_eq!(image.repo_digest.as_deref(), Some(manifest_name.as_str()));
    assert_eq!((image.config.entrypoint.len(), image.config.cmd.len(), image.config.user.as_str()), (1, 0, "web"));
    assert_eq!(fs::read(image.layers[0].join("a")).unwrap(), b"1");
    assert_eq!(fs::read(image.layers[1].join("b")).unwrap(), b"2");
    assert!(images.find(&image.id).is_some() && images.find(&manifest_name).is_some());
    let missing = images.ensure("example.org/app:3", PullPolicy::Never, None).await;
    assert!(matches!(missing, Err(Error::NotPresent(_))));
    // Importing is idempotent, and removing the image deletes its layers.
    images.import_archive(archive_file(&archive)).await.unwrap();
    assert_eq!(fs::read_dir(directory.path().join("layers")).unwrap().count(), 2);
    images.remove(&image.id).await.unwrap();
    assert!(images.images().is_empty());
    assert_eq!(fs::read_dir(directory.path().join("layers")).unwrap().count(), 0);
}

#[tokio::test]
async fn docker_save_archive_is_imported_and_shares_layers() {
    let layer = TarBuilder::new().file("a", b"1").build();
    let (config, _) = config_and_manifest(std::slice::from_ref(&layer), &[]);
    let config_name = format!("{}.json", Digest::of(&config).hex());
    let docker_manifest = json!([
        { "Config": config_name, "RepoTags": ["app:1"], "Layers": ["one/layer.tar"] },
        { "Config": config_name, "RepoTags": null, "Layers": ["two/layer.tar"] },
    ]);
    let archive = TarBuilder::new()
        .file("one/layer.tar", &layer)
        .link(tar::EntryType::Symlink, "two/layer.tar", "../one/layer.tar")
        .file(&config_name, &config)
        .file("manifest.json", docker_manifest.to_string().as_bytes())
        .build();
    let directory = tempfile::tempdir().unwrap();
    let images = Images::open(directory.path(), ImageOptions::default()).unwrap();
    images.import_archive(archive_file(&archive)).await.unwrap();
    let image = images.ensure("app:1", PullPolicy::IfNotPresent, None).await.unwrap();
    assert_eq!(fs::read(image.layers[0].join("a")).unwrap(), b"1");
    assert_eq!(fs::read_dir(directory.path().join("layers")).unwrap().count(), 1);
}

#[tokio::test]
async fn corrupt_archive_is_rejected_and_cleaned_up() {
    let layer = TarBuilder::new().file("a", b"1").build();
    let other = TarBuilder::new().file("a", b"2").build();
    let (config, _) = config_and_manifest(std::slice::from_ref(&layer), &[]);
    let docker_manifest =
        |config: &str| json!([{ "Config": config, "RepoTags": ["app:1"], "Layers": ["layer.tar"] }]).to_string();
    let correct_name = format!("{}.json", Digest::of(&config).hex());
    let mismatched_name = format!("{}.json", Digest::of(b"other").hex());
    let changed_layer = TarBuilder::new()
        .file("layer.tar", &other)
        .file(&correct_name, &config)
        .file("manifest.json", docker_manifest(&correct_name).as_bytes());
    let changed_config = TarBuilder::new()
        .file("layer.tar", &layer)
        .file(&mismatched_name, &config)
        .file("manifest.json", docker_manifest(&mismatched_name).as_bytes());
    for archive in [changed_layer.build(), changed_config.build()] {
        let directory = tempfile::tempdir().unwrap();
        let images = Images::open(directory.path(), ImageOptions::default()).unwrap();
        let error = images.import_archive(archive_file(&archive)).await.unwrap_err();
        assert!(matches!(error, Error::Digest { .. }), "{error:?}");
        assert!(images.images().is_empty());
        assert_eq!(fs::read_dir(directory.path().join("layers")).unwrap().count(), 0);
    }
    let directory = tempfile::tempdir().unwrap();
    let images = Images::open(directory.path(), ImageOptions::default()).unwrap();
    let missing = TarBuilder::new()
        .file(&correct_name, &config)
        .file("manifest.json", docker_manifest(&correct_name).as_bytes())
        .build();
    for archive in [missing, TarBuilder::new().file("x", b"").build(), b"no archive at all".repeat(100)] {
        assert!(matches!(images.import_archive(archive_file(&archive)).await, Err(Error::Malformed(_))));
    }
}

#[test]
fn paths_cannot_escape_the_root_directory() {
    let directory = tempfile::tempdir().unwrap();
    symlink("/etc", directory.path().join("out")).unwrap();
    fs::create_dir(directory.path().join("etc")).unwrap();
    fs::write(directory.path().join("etc/passwd"), b"inside").unwrap();
    let root = crate::rootdir::RootDir::open(directory.path()).unwrap();
    for path in ["/etc/passwd", "out/passwd", "../../etc/passwd", "/out/../etc/passwd"] {
        assert_eq!(root.read(Path::new(path), 3).unwrap().as_deref(), Some(&b"ins"[..]), "{path}");
    }
    assert_eq!(root.read(Path::new("/etc"), 3).unwrap(), None);
    assert_eq!(root.read(Path::new("/none"), 3).unwrap(), None);
}
