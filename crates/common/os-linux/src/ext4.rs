//! Creates and grows ext4 file systems.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Block size of the file systems that [`format()`] creates.
pub const BLOCK_BYTES: u64 = 4096;

/// Features are listed in full, so that the host's `mke2fs.conf` cannot enable one that a guest kernel lacks.
const FEATURES: &str = "none,ext_attr,dir_index,filetype,extent,64bit,flex_bg,sparse_super,large_file,huge_file,\
                        dir_nlink,extra_isize";

/// Whether a file system must survive a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// It has a journal and metadata checksums, and can grow while it is mounted.
    Journaled,
    /// It has no journal and no backup superblocks.
    Scratch,
}

/// Finds `mke2fs`, which is often outside the `PATH` of an ordinary user.
///
/// # Errors
/// When it is not installed.
pub fn mke2fs() -> io::Result<PathBuf> {
    let mut path = std::env::var_os("PATH").unwrap_or_default();
    path.push(":/usr/sbin:/sbin");
    which::which_in("mke2fs", Some(path), "/")
        .map_err(|_| io::Error::other("mke2fs is not installed on the host; install the package e2fsprogs"))
}

/// Creates a file system that fills `image`. The image must contain only zeros, and it stays sparse.
///
/// # Errors
/// When `mke2fs` is missing or fails.
pub fn format(image: &Path, durability: Durability) -> io::Result<()> {
    let (features, extended_options) = match durability {
        Durability::Journaled => ("has_journal,metadata_csum,meta_bg", "lazy_journal_init=1"),
        Durability::Scratch => ("uninit_bg,sparse_super2", "num_backup_sb=0"),
    };
    let output = Command::new(mke2fs()?)
        // No reserved blocks, and one 256-byte inode per 16 KiB.
        .args(["-q", "-F", "-m", "0", "-i", "16384", "-I", "256", "-b", &BLOCK_BYTES.to_string()])
        .args(["-O", &format!("{FEATURES},{features}")])
        .args(["-E", &format!("lazy_itable_init=1,root_owner=0:0,{extended_options}"), "--"])
        .arg(image)
        .env("LC_ALL", "C")
        .stdin(Stdio::null())
        .output()?;
    if output.status.success() {
        return Ok(());
    }
    let message = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("mke2fs failed ({}): {}", output.status, message.trim().replace('\n', "; "))))
}

/// Grows the mounted file system that [`format()`] created to `bytes`. Does nothing if it has that size.
///
/// # Errors
/// When the device is smaller, or the kernel rejects the request.
pub fn grow(mount_point: &Path, bytes: u64) -> io::Result<()> {
    const EXT4_IOC_RESIZE_FS: libc::Ioctl = 0x4008_6610;
    let (directory, blocks) = (File::open(mount_point)?, bytes / BLOCK_BYTES);
    // SAFETY: the kernel reads one u64 from the pointer, which is valid during the call.
    #[allow(unsafe_code)]
    let result = unsafe { libc::ioctl(directory.as_raw_fd(), EXT4_IOC_RESIZE_FS, &raw const blocks) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
