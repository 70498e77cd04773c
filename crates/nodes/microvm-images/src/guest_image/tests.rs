//! Tests of loading and verifying an image.

#![allow(clippy::unwrap_used)]

use super::build::{Parts, build};
use super::*;

fn build_image(dir: &Path, replace: bool) -> Result<GuestImage, Error> {
    build(dir, replace, |work_dir| {
        let [rootfs, busybox] = ["rootfs", "busybox"].map(|name| work_dir.join(name));
        fs::write(&rootfs, vec![1; (1 << 20) + 1]).unwrap();
        fs::write(&busybox, "busybox").unwrap();
        Ok(Parts { marker: "a marker".into(), kernel: b"kernel".into(), modules: Vec::new(), busybox, rootfs })
    })
}

#[track_caller]
fn assert_error<T: std::fmt::Debug>(result: Result<T, Error>, expected: &str) {
    let message = runtime::error_chain(&result.unwrap_err());
    assert!(message.contains(expected), "{message}");
}

#[test]
fn an_image_loads_only_while_it_matches_its_digests() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("image");
    assert_error(GuestImage::load(&dir, None), "bidder image build");
    let image = build_image(&dir, false).unwrap();
    assert_eq!((image.marker(), image.min_disk_mib()), ("a marker", 2));
    assert_eq!(image.sha256(), files::sha256_file(&dir.join(MANIFEST_FILE)).unwrap());

    GuestImage::load(&dir.join(MANIFEST_FILE), Some(image.sha256())).unwrap().check_unchanged().unwrap();
    assert_error(GuestImage::load(&dir, Some(&"0".repeat(64))), "is required");
    for file in [&image.kernel, &image.initramfs, &image.rootfs] {
        let original = fs::read(&file.path).unwrap();
        fs::write(&file.path, "other").unwrap();
        assert_error(GuestImage::load(&dir, Some(image.sha256())), "but image.json lists");
        assert_error(image.check_unchanged(), "has changed");
        fs::write(&file.path, original).unwrap();
    }
}

#[test]
fn a_build_replaces_only_an_image_and_only_on_request() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("image");
    fs::create_dir(&dir).unwrap();
    let old = build_image(&dir, false).unwrap();
    assert_error(build_image(&dir, false), "--replace");
    assert_error(build(&dir, true, |_| Err(Error::Kernel("no mirror".into()))), "no mirror");
    old.check_unchanged().unwrap();
    build_image(&dir, true).unwrap();
    assert_error(old.check_unchanged(), "has changed");
    fs::write(dir.join("notes"), "").unwrap();
    assert_error(build_image(&dir, true), "other files");
    assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 1, "no temporary files remain");
}

#[test]
fn invalid_manifests_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = build_image(&dir.path().join("image"), false).unwrap().dir().join(MANIFEST_FILE);
    let manifest = fs::read_to_string(&path).unwrap();
    for (text, expected) in [
        (r#"{"version": 2}"#.to_owned(), "format version 2"),
        ("{".to_owned(), "malformed"),
        (r#"{"hypervisor": "firecracker"}"#.to_owned(), "of another implementation"),
        (manifest.clone() + &" ".repeat(64 << 10), "larger than"),
        (manifest.replace(std::env::consts::ARCH, "riscv64"), "riscv64"),
        (manifest.replace("a marker", "a\\nmarker"), "one line"),
        (manifest.replace("vmlinux", "../image/vmlinux"), "beside image.json"),
        (manifest.replace("vmlinux", "absent"), "absent is missing"),
    ] {
        fs::write(&path, text).unwrap();
        assert_error(GuestImage::load(&path, None), expected);
    }
}

#[test]
fn package_names_cannot_be_options_or_lists() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["", "--help", "a,b", "./local.deb", "?essential"] {
        let options = DebianImageOptions { packages: vec![name.into()], ..Default::default() };
        assert_error(GuestImage::build_debian(dir.path(), &options), "not the name of a Debian package");
    }
}

#[test]
fn only_a_debian_image_of_an_earlier_revision_is_outdated() {
    for (marker, expected) in [
        ("socialweb-computer debian-bookworm 3f0c1a9be2d4", true),
        ("socialweb-computer debian-bookworm 3f0c1a9be2d4 r2", false),
        ("socialweb-computer debian-trixie 3f0c1a9be2d4 r10", false),
        ("socialweb-computer minimal test image", false),
    ] {
        assert_eq!(debian::is_outdated(marker), expected, "{marker}");
    }
}
