//! The drive that delivers a machine's [`JoinSecret`]: random bytes, the secret as JSON, and zero padding to [`SIZE`].
//!
//! The host writes the drive, and the node agent reads it at boot to join its cluster. An all-zero drive tells the
//! agent to wait instead, so that the host can snapshot the booted VM as a template for later nodes.

use crate::JoinSecret;

/// The fixed size of the drive, in bytes.
pub const SIZE: usize = 4096;

/// Number of random bytes with which the host seeds the guest's random number generator.
pub const ENTROPY: usize = 32;

/// The drive does not hold a valid [`JoinSecret`]. The error omits the content, which may be secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the join drive holds no join secret")]
pub struct NoSecret;

/// Encodes the drive's content.
///
/// # Errors
/// When the secret is too long for the drive.
pub fn write(entropy: &[u8; ENTROPY], secret: &JoinSecret) -> Result<Vec<u8>, NoSecret> {
    let mut drive = entropy.to_vec();
    serde_json::to_writer(&mut drive, secret).map_err(|_| NoSecret)?;
    // The reader needs a terminating zero byte.
    if drive.len() >= SIZE {
        return Err(NoSecret);
    }
    drive.resize(SIZE, 0);
    Ok(drive)
}

/// Decodes the drive. Returns `None` if it is all zeros.
pub fn read(drive: &[u8]) -> Result<Option<([u8; ENTROPY], JoinSecret)>, NoSecret> {
    let (entropy, rest) = drive.split_first_chunk().ok_or(NoSecret)?;
    if drive.iter().all(|byte| *byte == 0) {
        return Ok(None);
    }
    let end = rest.iter().position(|byte| *byte == 0).ok_or(NoSecret)?;
    let secret = serde_json::from_slice(&rest[..end]).map_err(|_| NoSecret)?;
    Ok(Some((*entropy, secret)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_round_trips_and_a_blank_drive_has_none() {
        let secret = JoinSecret { token: "abc".to_owned() };
        let drive = write(&[7; ENTROPY], &secret).expect("it fits");
        assert_eq!(drive.len(), SIZE);
        assert_eq!(read(&drive), Ok(Some(([7; ENTROPY], secret))));
        assert_eq!(read(&[0; SIZE]), Ok(None));
        assert_eq!(read(&drive[..40]), Err(NoSecret));
        assert_eq!(write(&[7; ENTROPY], &JoinSecret { token: "x".repeat(SIZE) }), Err(NoSecret));
    }
}
