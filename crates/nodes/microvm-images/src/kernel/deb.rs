//! Unpacks a `.deb` without dpkg. It is an `ar` archive whose member `data.tar*` holds the files.

use crate::{CacheOptions, Error, files, program};
use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::path::Path;
use std::process::Command;

/// Unpacks the files of `package` below `target_dir`.
pub(super) fn unpack(package: &Path, target_dir: &Path, work_dir: &Path, options: &CacheOptions) -> Result<(), Error> {
    let mut file = File::open(package).map_err(Error::file("read", package))?;
    let size = seek_to_data(&mut file).ok_or_else(|| {
        let path = package.display();
        Error::Kernel(format!("{path} is neither a .deb nor a directory with boot/vmlinuz-* and lib/modules"))
    })?;
    let data_tar = work_dir.join("data");
    io::copy(&mut file.take(size), &mut files::create(&data_tar, 0o600)?).map_err(Error::file("write", &data_tar))?;
    files::create_dir(target_dir)?;
    // tar detects the compression.
    let mut tar = Command::new("tar");
    tar.args(["--no-same-owner", "-xf"]).arg(&data_tar).arg("-C").arg(target_dir);
    program::run(&mut tar, work_dir, options.fetch_timeout)?;
    files::remove(&data_tar)
}

/// Seeks to the content of the data member, and returns its size.
fn seek_to_data(file: &mut File) -> Option<u64> {
    let (mut magic, mut header) = ([0; 8], [0; 60]);
    file.read_exact(&mut magic).ok()?;
    if &magic != b"!<arch>\n" {
        return None;
    }
    loop {
        file.read_exact(&mut header).ok()?;
        // A member's header starts with its name and has its decimal size at offset 48. Members are 2-byte aligned.
        let size: u64 = std::str::from_utf8(&header[48..58]).ok()?.trim().parse().ok()?;
        if header.starts_with(b"data.tar") {
            return Some(size);
        }
        file.seek_relative(size.next_multiple_of(2).try_into().ok()?).ok()?;
    }
}
