//! The image that plain VMs boot: a directory with a kernel, an initramfs, a root file system, and a manifest
//! that pins those files by SHA-256.

mod build;
mod debian;
#[cfg(test)]
mod tests;

pub use debian::DebianImageOptions;

use crate::{Error, files};
use compute_api::vm_image::{MANIFEST_FILE, MAX_MANIFEST_BYTES, Manifest, PinnedFile};
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// A guest image whose files matched its manifest when it was loaded.
#[derive(Clone, Debug)]
pub struct GuestImage {
    dir: PathBuf,
    sha256: String,
    marker: String,
    /// The kernel.
    pub kernel: VerifiedFile,
    /// The initramfs, which mounts the drives and configures the network.
    pub initramfs: VerifiedFile,
    /// A raw ext4 file system.
    pub rootfs: VerifiedFile,
}

/// A file that matched its digest in the manifest.
#[derive(Clone, Debug)]
pub struct VerifiedFile {
    /// The path of the file.
    pub path: PathBuf,
    version: FileVersion,
}

/// Metadata that changes when a file is written or replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileVersion {
    inode: u64,
    /// The length of the file.
    pub bytes: u64,
    modified: SystemTime,
}

impl FileVersion {
    /// Reads the metadata of the file at `path`.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let metadata = fs::metadata(path).map_err(Error::file("read", path))?;
        let modified = metadata.modified().map_err(Error::file("read", path))?;
        Ok(Self { inode: metadata.ino(), bytes: metadata.len(), modified })
    }

    /// Returns the file's size in MiB, rounded up.
    pub fn mib(&self) -> u32 {
        u32::try_from(self.bytes.div_ceil(1 << 20)).unwrap_or(u32::MAX)
    }
}

impl GuestImage {
    /// Loads the image in `path`, which is its directory or its `image.json`, and verifies all its files. If `sha256` is
    /// given, the manifest must have that digest. Blocks.
    ///
    /// # Errors
    /// When a file is missing or differs from its digest, or the manifest has an unknown format.
    pub fn load(path: &Path, sha256: Option<&str>) -> Result<Self, Error> {
        let path = if path.ends_with(MANIFEST_FILE) { path.to_owned() } else { path.join(MANIFEST_FILE) };
        let path = std::path::absolute(&path).map_err(Error::file("resolve", &path))?;
        let dir = path.parent().unwrap_or(&path);
        if !path.is_file() {
            return Err(invalid(dir, "it has no image.json; create one with `socialweb-computer bidder image build`"));
        }
        let mut json = Vec::new();
        File::open(&path)
            .and_then(|file| file.take(MAX_MANIFEST_BYTES as u64 + 1).read_to_end(&mut json))
            .map_err(Error::file("read", &path))?;
        let digest = files::sha256(&json);
        if let Some(pinned) = sha256.filter(|pinned| !pinned.eq_ignore_ascii_case(&digest)) {
            return Err(invalid(dir, &format!("image.json has SHA-256 {digest}, but {pinned} is required")));
        }
        let manifest = Manifest::parse(&json).map_err(|error| invalid(dir, &error.to_string()))?;
        Ok(Self {
            kernel: verify(dir, &manifest.kernel)?,
            initramfs: verify(dir, &manifest.initramfs)?,
            rootfs: verify(dir, &manifest.rootfs)?,
            dir: dir.to_owned(),
            sha256: digest,
            marker: manifest.marker,
        })
    }

    /// The image's directory, as an absolute path.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The SHA-256 of the manifest in hexadecimal, which pins the whole image.
    pub fn sha256(&self) -> &str {
        &self.sha256
    }

    /// The first line of `/etc/swc-image` in a guest.
    pub fn marker(&self) -> &str {
        &self.marker
    }

    /// The size of the smallest disk that holds the image, in MiB.
    pub fn min_disk_mib(&self) -> u32 {
        self.rootfs.version.mib()
    }

    /// Checks, without reading them, that the files have not been changed or replaced since they were verified.
    ///
    /// # Errors
    /// When one has.
    pub fn check_unchanged(&self) -> Result<(), Error> {
        for file in [&self.kernel, &self.initramfs, &self.rootfs] {
            if FileVersion::read(&file.path)? != file.version {
                let why = format!("{} has changed since it was verified; restart to load it", file.path.display());
                return Err(invalid(&self.dir, &why));
            }
        }
        Ok(())
    }
}

fn verify(dir: &Path, pinned: &PinnedFile) -> Result<VerifiedFile, Error> {
    let path = dir.join(&pinned.file);
    if !path.is_file() {
        return Err(invalid(dir, &format!("{} is missing; build or copy the image again", pinned.file)));
    }
    // Read the version first, so that a concurrent change fails a later check.
    let (version, sha256) = (FileVersion::read(&path)?, files::sha256_file(&path)?);
    if sha256 != pinned.sha256 {
        let PinnedFile { file, sha256: expected, .. } = pinned;
        let why =
            format!("{file} has SHA-256 {sha256}, but image.json lists {expected}; build or copy the image again");
        return Err(invalid(dir, &why));
    }
    Ok(VerifiedFile { path, version })
}

fn invalid(dir: &Path, why: &str) -> Error {
    Error::file("use the guest image", dir)(std::io::Error::other(why.to_owned()))
}
