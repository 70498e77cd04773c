//! Finds and identifies the kernel's image among the files of its packages.

use crate::{Architecture, Error};
use std::fs;
use std::path::{Path, PathBuf};

/// The offset and the value of the magic number in each architecture's boot header.
const BOOT_MAGICS: [(Architecture, usize, &[u8]); 2] =
    [(Architecture::Amd64, 0x202, b"HdrS"), (Architecture::Arm64, 0x38, b"ARM\x64")];

pub(super) struct ImageFile {
    pub path: PathBuf,
    /// The kernel's release, as `uname -r` prints it.
    pub release: String,
}

/// Finds the only kernel below `root`: `boot/vmlinuz-RELEASE`, or else `vmlinuz` in the directory of its modules.
pub(super) fn find_kernel_image(root: &Path) -> Result<ImageFile, Error> {
    let list = |dir: &str| {
        let entries = fs::read_dir(root.join(dir)).into_iter().flatten().flatten();
        entries.map(|entry| (entry.path(), entry.file_name().to_string_lossy().into_owned()))
    };
    let in_boot =
        |(path, name): (_, String)| Some(ImageFile { path, release: name.strip_prefix("vmlinuz-")?.to_owned() });
    let mut images: Vec<_> = list("boot").filter_map(in_boot).collect();
    for modules_dir in ["usr/lib/modules", "lib/modules"] {
        if images.is_empty() {
            let candidates = list(modules_dir).map(|(dir, release)| ImageFile { path: dir.join("vmlinuz"), release });
            images.extend(candidates.filter(|image| image.path.is_file()));
        }
    }
    let count = images.len();
    images.pop().filter(|_| count == 1).ok_or_else(|| {
        Error::Kernel(format!(
            "expected one boot/vmlinuz-* or lib/modules/*/vmlinuz in {}, found {count}; if the kernel consists of \
             several packages, unpack them into one directory",
            root.display()
        ))
    })
}

/// Returns the architecture of a kernel image, if its format is known.
pub(super) fn image_architecture(image: &[u8]) -> Option<Architecture> {
    let has_magic = |offset: usize, magic: &[u8]| image.get(offset..).is_some_and(|rest| rest.starts_with(magic));
    let header = BOOT_MAGICS.iter().find(|(_, offset, magic)| has_magic(*offset, magic));
    header.map(|(architecture, ..)| *architecture).or_else(|| Architecture::from_elf(image))
}
