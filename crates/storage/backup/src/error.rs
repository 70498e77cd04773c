//! The crate's error type.

use archive_format::Error as FormatError;
use std::io;

/// The result of an operation of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why an archive or a snapshot could not be written or read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The input does not start like an archive.
    #[error("{}", FormatError::NotAnArchive)]
    NotAnArchive,
    /// The archive has a newer format.
    #[error("{}", FormatError::NewerFormat(*.0))]
    NewerFormat(u32),
    /// The archive is for another command.
    #[error("{0}")]
    WrongKind(&'static str),
    /// The input ends before the archive does.
    #[error("{}", FormatError::Truncated)]
    Truncated,
    /// A checksum does not match, or the content violates the format.
    #[error("{}", FormatError::Damaged(.0))]
    Damaged(&'static str),
    /// The writer failed after it had started the archive, for this reason.
    #[error("{}", FormatError::Aborted(.0.clone()))]
    Aborted(String),
    /// None of the given keys has this ID.
    #[error(
        "the backup is encrypted with the key {0}; the server needs a key file that contains it (CLI: \
             --encryption-key-file)"
    )]
    MissingKey(String),
    /// The volumes exceed a limit.
    #[error("{0}")]
    Limit(String),
    /// No consistent copy of this volume could be made.
    #[error(
        "volume {0} is moving between nodes, or a VM of a replica that is down has it. Try again, start that replica, \
         or stop the cluster first"
    )]
    VolumeBusy(String),
    /// The image of this volume or snapshot must exist, but does not.
    #[error(
        "the image of {0} is missing on the host; ask the operator to bring it back, or delete its claim or snapshot"
    )]
    MissingImage(String),
    /// The image of this volume or snapshot is shorter than it once was.
    #[error(
        "the image of {0} is truncated on the host; ask the operator to bring it back, or delete its claim or snapshot"
    )]
    TruncatedImage(String),
    /// The store discarded the revision that was being read.
    #[error("the store changed too much while it was being read; try again when there are fewer writes")]
    Compacted,
    /// A backup repository is misconfigured, busy or unreachable. The message may name its location.
    #[error("{0}")]
    Repository(String),
    /// The repository has no backup with this ID, or it has expired.
    #[error("the repository has no backup `{0}` (CLI: `admin backup list` shows its backups)")]
    NoSuchBackup(String),
    /// The continuous backup has no state of this time, for this reason.
    #[error("{0}; choose another time, or pass the ID of a moment or a backup")]
    NoSuchMoment(String),
    /// An object that a backup in a repository needs is missing or fails authentication.
    #[error("the backup is damaged: {0}")]
    DamagedBackup(String),
    /// The store failed.
    #[error(transparent)]
    Store(store::Error),
    /// A file or a connection failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<FormatError> for Error {
    fn from(error: FormatError) -> Self {
        match error {
            FormatError::NotAnArchive => Self::NotAnArchive,
            FormatError::NewerFormat(version) => Self::NewerFormat(version),
            FormatError::WrongKind(message) => Self::WrongKind(message),
            FormatError::Truncated => Self::Truncated,
            FormatError::Damaged(reason) => Self::Damaged(reason),
            FormatError::Aborted(reason) => Self::Aborted(reason),
            FormatError::Io(error) => Self::Io(error),
        }
    }
}

impl From<store::Error> for Error {
    fn from(error: store::Error) -> Self {
        if matches!(error, store::Error::Compacted { .. }) { Self::Compacted } else { Self::Store(error) }
    }
}

/// Runs blocking work on a thread of its own.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    runtime::spawn_blocking(work).await.map_err(io::Error::other)?
}
