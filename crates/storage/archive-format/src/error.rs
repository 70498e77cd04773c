//! The crate's error type.

use std::io;

/// The result of an operation of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why an archive could not be read. The enum is exhaustive, so that `backup` must convert every variant.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The input does not start like an archive.
    #[error("this is not an archive of a cluster or a server (CLI: `cluster export` and `admin backup` write them)")]
    NotAnArchive,
    /// The archive has a newer format.
    #[error("the archive has format version {0}, which needs a newer release")]
    NewerFormat(u32),
    /// The archive is for another command.
    #[error("{0}")]
    WrongKind(&'static str),
    /// The input ends before the archive does.
    #[error("the archive is truncated; copy or create it again")]
    Truncated,
    /// A checksum does not match, or the content violates the format.
    #[error("the archive is damaged ({0}); copy or create it again")]
    Damaged(&'static str),
    /// The writer failed after it had started the archive, for this reason.
    #[error("the server could not finish the archive: {0}")]
    Aborted(String),
    /// A file or a connection failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}
