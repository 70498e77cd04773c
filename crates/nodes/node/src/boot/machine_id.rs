//! The node's machine ID; see machine-id(5).

use ring::rand::{SecureRandom, SystemRandom};
use std::{fs, io};

/// The file that holds the ID.
pub(crate) const PATH: &str = "/etc/machine-id";

/// Writes a new random ID. A VM that was restored from a snapshot must have reseeded its random number generator.
pub(crate) fn generate() -> io::Result<()> {
    let mut id = [0; 16];
    SystemRandom::new().fill(&mut id).map_err(|_| io::Error::other("the random number generator failed"))?;
    fs::write(PATH, format!("{:032x}\n", u128::from_be_bytes(id)))
}
