//! Tests of flattening an image's layers into one EROFS file system. Each test imports layers, lowest first, and the
//! result is read back with `fsck.erofs` or, where the test may mount it, through the kernel.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use tar::EntryType::{Char, Directory, Fifo, Link, Regular, Symlink};

use crate::fixtures::{Mount, TarBuilder, docker_archive, run};
use crate::host::{TestHost, assert_fails};

fn build_erofs<const N: usize>(layers: [TarBuilder; N]) -> (TestHost, PathBuf) {
    let (host, layers) = (TestHost::new(&[]), layers.map(TarBuilder::finish));
    host.import(&docker_archive(&["app"], &layers.each_ref().map(Vec::as_slice))).unwrap();
    let image = host.files("imported", ".erofs").remove(0);
    run(Command::new("fsck.erofs").arg(&image));
    (host, image)
}

/// Calls `check` with the tree that erofs-utils extracts, and with the mounted one.
fn check_tree<const N: usize>(layers: [TarBuilder; N], check: impl Fn(&Path)) {
    let (host, image) = build_erofs(layers);
    run(Command::new("fsck.erofs").arg(format!("--extract={}", host.path("extracted").display())).arg(&image));
    check(&host.path("extracted"));
    if !Mount::is_possible("erofs") {
        return test_support::skip_check("mounting the image needs root and a kernel with erofs");
    }
    let _mount = Mount::new("erofs", "ro,loop", &image, &host.path("mounted"));
    check(&host.path("mounted"));
}

fn regular_files(root: &Path) -> String {
    let output =
        String::from_utf8(run(Command::new("find").arg(root).args(["-type", "f", "-printf", "%P\n"]))).unwrap();
    let mut paths: Vec<_> = output.lines().collect();
    paths.sort_unstable();
    paths.join(" ")
}

/// Builds a layer from space-separated paths. Each file contains its own path.
fn layer_with_files(paths: &str) -> TarBuilder {
    paths.split(' ').fold(TarBuilder::new(), |tar, path| tar.file(path, path))
}

#[test]
fn whiteouts_affect_only_lower_layers_in_any_order() {
    let lower = layer_with_files("gone dir/a opaque/a opaque/sub/a back/a kept/a was-file was-dir/a");
    let upper = layer_with_files(
        ".wh.gone .wh.dir opaque/sub/b opaque/.wh..wh..opq opaque/c back/b .wh.back new .wh.new was-file/b was-dir",
    );
    check_tree([lower, upper.entry(Directory, "kept", b"", |_| {})], |root| {
        assert_eq!(regular_files(root), "back/b kept/a new opaque/c opaque/sub/b was-dir was-file/b");
    });
}

#[test]
fn links_resolve_inside_the_image() {
    let lower = layer_with_files("usr/lib/a")
        .link(Symlink, "lib", "usr/lib")
        .link(Symlink, "usr/up", "../../..")
        .link(Symlink, "usr/abs", "/made");
    let upper = layer_with_files("lib/b usr/up/c usr/abs/d").link(Link, "hard", "lib/a").file("lib/a", "replaced");
    check_tree([lower, upper], |root| {
        assert_eq!(regular_files(root), "c hard made/d usr/lib/a usr/lib/b");
        assert_eq!(
            ["hard", "lib/a"].map(|path| fs::read_to_string(root.join(path)).unwrap()),
            ["usr/lib/a", "replaced"]
        );
    });
}

#[test]
fn files_directories_and_links_may_cross_block_boundaries() {
    let sizes = [0, 1, 4095, 4096, 4097, 1 << 20, (2 << 20) + 1];
    let content = |size: usize| (0..size).map(|index| (index % 251) as u8).collect::<Vec<_>>();
    // Some names sort before "." and some have the high bit set.
    let name = |index: usize| format!("many/{}{index}{}", ["-", "a", "é"][index % 3], "n".repeat(index % 250));
    let target = |index: usize| "t".repeat(1 + index * 5);
    let tar = sizes.iter().fold(TarBuilder::new(), |tar, size| tar.file(&size.to_string(), content(*size)));
    check_tree([(0..800).fold(tar, |tar, index| tar.link(Symlink, &name(index), &target(index)))], |root| {
        assert!(sizes.iter().all(|size| fs::read(root.join(size.to_string())).unwrap() == content(*size)));
        assert_eq!(root.join("many").read_dir().unwrap().count(), 800);
        assert!((0..800).all(|index| root.join(name(index)).read_link().unwrap() == Path::new(&target(index))));
    });
}

#[test]
fn the_kernel_sees_owners_modes_devices_and_xattrs() {
    let tar = TarBuilder::new()
        .pax(&[
            ("uid", b"100000"),
            ("gid", b"7"),
            ("SCHILY.xattr.user.big", &[7; 5001]),
            ("SCHILY.xattr.user.z", b"a\nb"),
        ])
        .entry(Regular, "dir/file", b"x", |header| {
            header.set_mode(0o4750);
            header.set_mtime(1234);
        })
        .link(Link, "hard", "dir/file")
        .entry(Fifo, "fifo", b"", |_| {})
        .entry(Char, "device", b"", |header| {
            header.set_device_major(300).and(header.set_device_minor(70_000)).unwrap()
        });
    let (host, image) = build_erofs([tar]);
    let root = host.path("mounted");
    let Some(_mount) = Mount::new("erofs", "ro,loop,nodev,nosuid", &image, &root) else { return };
    let [root_dir, dir, file, hard_link, fifo, device] =
        ["", "dir", "dir/file", "hard", "fifo", "device"].map(|path| root.join(path).metadata().unwrap());
    assert_eq!(
        (file.uid(), file.gid(), file.mode(), file.mtime(), file.ino()),
        (100_000, 7, 0o104_750, 1234, hard_link.ino())
    );
    assert_eq!([root_dir.nlink(), dir.nlink(), file.nlink()], [3, 2, 2]);
    assert_eq!((fifo.mode(), device.mode(), device.rdev()), (0o010_755, 0o020_755, rustix::fs::makedev(300, 70_000)));
    for (name, expected) in [("user.big", &[7; 5001][..]), ("user.z", b"a\nb")] {
        let mut value = [0; 8192];
        let length = rustix::fs::getxattr(root.join("hard"), name, &mut value).unwrap();
        assert_eq!(&value[..length], expected);
    }
}

#[test]
fn invalid_directory_trees_are_rejected() {
    for (tar, message) in [
        (TarBuilder::new().link(Symlink, "loop", "loop").file("loop/a", ""), "too many levels"),
        (layer_with_files("dir/a").link(Link, "dir/cycle", "dir"), "hard link to a directory"),
        (TarBuilder::new().link(Link, "a", "/etc/hostname"), "not in a directory"),
        (layer_with_files("a a/b"), "not in a directory"),
        (layer_with_files(&"n".repeat(256)), "file name"),
        (TarBuilder::new().pax(&[("SCHILY.xattr.user.a", &vec![1; 70_000])]).file("a", ""), "extended attribute"),
    ] {
        assert_fails(TestHost::new(&[]).import(&docker_archive(&["app"], &[&tar.finish()])), message);
    }
}
