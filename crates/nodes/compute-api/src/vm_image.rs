//! The format of a guest image: a kernel, an initramfs, a root file system, and a manifest that pins them by SHA-256.

use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The name of the manifest in an image's directory.
pub const MANIFEST_FILE: &str = "image.json";
/// The name of the kernel in an image that this program builds.
pub const KERNEL_FILE: &str = "vmlinux";
/// The name of the initramfs in an image that this program builds.
pub const INITRAMFS_FILE: &str = "initramfs.cpio";
/// The name of the root file system in an image that this program builds.
pub const ROOTFS_FILE: &str = "rootfs.ext4";
/// The maximum size of a manifest.
pub const MAX_MANIFEST_BYTES: usize = 64 << 10;

const FORMAT_VERSION: u32 = 1;
/// A plain VM runs the host's own program as its guest agent, so it has the host's architecture.
const ARCHITECTURE: &str = node_api::Architecture::NATIVE.machine_name();
const MAX_MARKER_BYTES: usize = 256;

/// The content of `image.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Manifest {
    version: u32,
    architecture: String,
    /// The first line of `/etc/swc-image` in the root file system.
    pub marker: String,
    /// The kernel.
    pub kernel: PinnedFile,
    /// The initramfs, which mounts the drives and configures the network.
    pub initramfs: PinnedFile,
    /// A raw ext4 file system without a partition table.
    pub rootfs: PinnedFile,
}

/// A file of an image.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PinnedFile {
    /// The name of a file in the manifest's directory.
    pub file: String,
    /// The file's SHA-256 in hexadecimal.
    pub sha256: String,
}

/// The reason that a manifest is unusable.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidManifest(String);

impl Manifest {
    /// Creates a manifest of the current version.
    pub fn new(marker: String, kernel: PinnedFile, initramfs: PinnedFile, rootfs: PinnedFile) -> Self {
        Self { version: FORMAT_VERSION, architecture: ARCHITECTURE.into(), marker, kernel, initramfs, rootfs }
    }

    /// Parses and validates a manifest, which may be untrusted.
    ///
    /// # Errors
    /// If it has another format, is for another architecture, or names a file outside its directory.
    pub fn parse(json: &[u8]) -> Result<Self, InvalidManifest> {
        #[derive(Deserialize)]
        struct Header {
            version: Option<u32>,
            /// Only the manifests of other implementations have this field.
            hypervisor: Option<String>,
        }
        let invalid = |cause: String| Err(InvalidManifest(cause));
        if json.len() > MAX_MANIFEST_BYTES {
            return invalid(format!("image.json is larger than {MAX_MANIFEST_BYTES} bytes"));
        }
        let malformed = |error| InvalidManifest(format!("image.json is malformed: {error}"));
        match serde_json::from_slice(json).map_err(malformed)? {
            Header { version: Some(version), .. } if version != FORMAT_VERSION => {
                return invalid(format!(
                    "it has format version {version}, and this program reads version {FORMAT_VERSION}"
                ));
            }
            Header { version: None, hypervisor: Some(hypervisor) } => {
                return invalid(format!(
                    "it is for the hypervisor {hypervisor:?} of another implementation; this host boots only images \
                     of its own builder (CLI: `socialweb-computer bidder image build`)"
                ));
            }
            _ => {}
        }
        let manifest: Self = serde_json::from_slice(json).map_err(malformed)?;
        if manifest.architecture != ARCHITECTURE {
            return invalid(format!("it is for {:?}, and this host runs {ARCHITECTURE} guests", manifest.architecture));
        }
        if !(1..=MAX_MARKER_BYTES).contains(&manifest.marker.len()) || manifest.marker.contains(char::is_control) {
            return invalid(format!("its marker must be one line of 1 to {MAX_MARKER_BYTES} bytes"));
        }
        for PinnedFile { file, .. } in [&manifest.kernel, &manifest.initramfs, &manifest.rootfs] {
            if Path::new(file).file_name() != Some(file.as_ref()) {
                return invalid(format!("{file:?} is not the name of a file beside image.json"));
            }
        }
        Ok(manifest)
    }
}

/// The verified files of an image on this host. Their content is untrusted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageFiles {
    /// The absolute path of the kernel.
    pub kernel: PathBuf,
    /// The absolute path of the initramfs.
    pub initramfs: PathBuf,
    /// The absolute path of the root file system.
    pub rootfs: PathBuf,
}

impl ImageFiles {
    /// Returns the files with the standard names in `dir`, which is an absolute path.
    pub fn in_dir(dir: &Path) -> Self {
        Self { kernel: dir.join(KERNEL_FILE), initramfs: dir.join(INITRAMFS_FILE), rootfs: dir.join(ROOTFS_FILE) }
    }
}
