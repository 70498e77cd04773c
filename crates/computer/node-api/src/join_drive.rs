//! The drive by which a machine gets its [`JoinSecret`]: random bytes, the secret as JSON, and zeros up to [`SIZE`].
//!
//! A drive with zeros only is a template's: a machine that finds it waits to be copied.

use crate::JoinSecret;

/// Length of the drive in bytes, of every machine the same.
pub const SIZE: usize = 4096;

/// How many random bytes the host gives to a machine that cannot have its own yet.
pub const ENTROPY: usize = 32;

/// What is on the drive does not make a [`JoinSecret`]; this does not show it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the join drive holds no join secret")]
pub struct NoSecret;

/// The drive's content.
///
/// # Errors
/// When the secret is too long for the drive.
pub fn write(entropy: &[u8; ENTROPY], secret: &JoinSecret) -> Result<Vec<u8>, NoSecret> {
    let mut drive = entropy.to_vec();
    serde_json::to_writer(&mut drive, secret).map_err(|_| NoSecret)?;
    // The reader needs a zero behind it.
    if drive.len() >= SIZE {
        return Err(NoSecret);
    }
    drive.resize(SIZE, 0);
    Ok(drive)
}

/// What a machine finds on the drive; `None` on a template's.
///
/// # Errors
/// When it is neither a template's nor one that [`write()`] made.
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
    fn a_machine_reads_what_its_host_wrote_and_a_template_nothing() {
        let secret = JoinSecret { token: "abc".to_owned() };
        let drive = write(&[7; ENTROPY], &secret).expect("it fits");
        assert_eq!(drive.len(), SIZE);
        assert_eq!(read(&drive), Ok(Some(([7; ENTROPY], secret))));
        assert_eq!(read(&[0; SIZE]), Ok(None));
        assert_eq!(read(&drive[..40]), Err(NoSecret));
        assert_eq!(write(&[7; ENTROPY], &JoinSecret { token: "x".repeat(SIZE) }), Err(NoSecret));
    }
}
