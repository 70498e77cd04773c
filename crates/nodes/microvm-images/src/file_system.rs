//! Packs a directory tree into an ext4 image.

use crate::{Error, files, program};
use os_linux::ext4;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

/// The options for a file system without a journal that can grow while it is mounted. The features are listed in full,
/// so that the host's `mke2fs.conf` cannot enable one that a guest kernel lacks.
pub(crate) const MKE2FS_OPTIONS: &str = "-q -F -m 0 -b 4096 -i 16384 -I 256 -E root_owner=0:0 \
    -O none,ext_attr,dir_index,filetype,extent,64bit,flex_bg,meta_bg,uninit_bg,sparse_super,large_file,huge_file,\
    dir_nlink,extra_isize";

const TIMEOUT: Duration = Duration::from_secs(600);

/// Creates the file `image` with the content of `tree` and at least `free_mib` of free space.
pub(crate) fn pack(tree: &Path, image: &Path, free_mib: u64) -> Result<(), Error> {
    // A tenth is added for the metadata.
    let mib = (used_bytes(tree).map_err(Error::file("read", tree))? >> 20) * 11 / 10 + free_mib;
    files::create(image, 0o600)?.set_len(mib << 20).map_err(Error::file("create", image))?;
    let mut command = Command::new(ext4::mke2fs().map_err(Error::file("format", image))?);
    command.args(MKE2FS_OPTIONS.split(' ')).arg("-d").arg(tree).arg("--").arg(image);
    program::run(&mut command, image.parent().unwrap_or(Path::new(".")), TIMEOUT).map(drop)
}

fn used_bytes(path: &Path) -> io::Result<u64> {
    let metadata = fs::symlink_metadata(path)?;
    let own_bytes = metadata.len().next_multiple_of(ext4::BLOCK_BYTES);
    if !metadata.is_dir() {
        return Ok(own_bytes);
    }
    fs::read_dir(path)?.try_fold(own_bytes, |sum, entry| Ok(sum + used_bytes(&entry?.path())?))
}
