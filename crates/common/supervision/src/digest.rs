//! The digest that identifies an executable.

use ring::digest::{Context, SHA256};
use std::io::{self, Read};

/// Reads to EOF and returns the SHA-256 of the content.
pub fn sha256(mut reader: impl Read) -> io::Result<[u8; 32]> {
    let mut context = Context::new(&SHA256);
    let mut buffer = vec![0; 1 << 16];
    loop {
        match reader.read(&mut buffer)? {
            0 => return Ok(context.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")),
            bytes_read => context.update(&buffer[..bytes_read]),
        }
    }
}
