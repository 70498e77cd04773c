//! Layers, archives and mounts for tests.

use std::path::{Path, PathBuf};
use std::process::Command;

use oci::Digest;
use serde_json::json;
use tar::{EntryType, Header};

pub(crate) struct TarBuilder(tar::Builder<Vec<u8>>);

impl TarBuilder {
    pub(crate) fn new() -> Self {
        Self(tar::Builder::new(Vec::new()))
    }

    pub(crate) fn entry(mut self, kind: EntryType, path: &str, data: &[u8], edit: impl FnOnce(&mut Header)) -> Self {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(0o755);
        header.set_size(data.len() as u64);
        edit(&mut header);
        self.0.append_data(&mut header, path, data).unwrap();
        self
    }

    pub(crate) fn file(self, path: &str, data: impl AsRef<[u8]>) -> Self {
        self.entry(EntryType::Regular, path, data.as_ref(), |_| {})
    }

    pub(crate) fn link(self, kind: EntryType, path: &str, target: &str) -> Self {
        self.pax(&[("linkpath", target.as_bytes())]).entry(kind, path, b"", |_| {})
    }

    /// Adds PAX records for the next entry.
    pub(crate) fn pax(mut self, records: &[(&str, &[u8])]) -> Self {
        self.0.append_pax_extensions(records.iter().copied()).unwrap();
        self
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.0.into_inner().unwrap()
    }
}

/// A layer with one file.
pub(crate) fn layer(name: &str, file_bytes: usize) -> Vec<u8> {
    TarBuilder::new().file(name, vec![b'x'; file_bytes]).finish()
}

pub(crate) fn image_config(layers: &[&[u8]]) -> Vec<u8> {
    json!({"rootfs": {"diff_ids": layers.iter().map(|layer| Digest::of(layer)).collect::<Vec<_>>()}}).to_string().into()
}

/// An archive in the format of `docker save`.
pub(crate) fn docker_archive(names: &[&str], layers: &[&[u8]]) -> Vec<u8> {
    let paths: Vec<_> = (0..layers.len()).map(|index| format!("{index}.tar")).collect();
    let manifest = json!([{"Config": "config.json", "RepoTags": names, "Layers": paths}]);
    let tar = TarBuilder::new().file("manifest.json", manifest.to_string()).file("config.json", image_config(layers));
    paths.iter().zip(layers).fold(tar, |tar, (path, layer)| tar.file(path, layer)).finish()
}

pub(crate) fn run(command: &mut Command) -> Vec<u8> {
    let output = command.output().unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{command:?}: {output:?}");
    output.stdout
}

/// A file system that is unmounted on drop.
pub(crate) struct Mount(PathBuf);

impl Mount {
    /// Whether the test runs as root on a kernel that has the file system.
    pub(crate) fn is_possible(kind: &str) -> bool {
        rustix::process::geteuid().is_root() && std::fs::read_to_string("/proc/filesystems").unwrap().contains(kind)
    }

    /// Skips the test if the mount is not possible.
    pub(crate) fn new(kind: &str, options: &str, source: &Path, target: &Path) -> Option<Self> {
        if !Self::is_possible(kind) {
            test_support::skip!("needs root and a kernel with {kind}");
        }
        std::fs::create_dir_all(target).unwrap();
        run(Command::new("mount").args(["-t", kind, "-o", options]).args([source, target]));
        Some(Self(target.to_owned()))
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = rustix::mount::unmount(&self.0, rustix::mount::UnmountFlags::DETACH);
    }
}
