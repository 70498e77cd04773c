//! Copies sparse files.

use rustix::fs::{SeekFrom, ftruncate, seek, sendfile};
use rustix::io::Errno;
use std::io;
use std::os::fd::AsFd;

/// Copies `from` to the empty file `to` and preserves its holes. Allocates no memory.
pub fn copy(from: impl AsFd, to: impl AsFd) -> io::Result<()> {
    ftruncate(&to, seek(&from, SeekFrom::End(0))?)?;
    let mut offset = 0;
    loop {
        offset = match seek(&from, SeekFrom::Data(offset)) {
            Err(Errno::NXIO) => return Ok(()),
            start => start?,
        };
        let end = seek(&from, SeekFrom::Hole(offset))?;
        seek(&to, SeekFrom::Start(offset))?;
        while offset < end {
            let count = usize::try_from(end - offset).unwrap_or(usize::MAX);
            if sendfile(&to, &from, Some(&mut offset), count)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}
