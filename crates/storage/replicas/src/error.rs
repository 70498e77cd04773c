//! The errors of a replica.

/// Why a replica cannot join the others, or cannot continue.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] store::Error),
    /// The store did not respond in time.
    #[error("the store did not respond in time")]
    Timeout,
    /// A record cannot be decoded.
    #[error("the record {key} is corrupt or was written by a newer version ({reason}); upgrade this replica")]
    Format {
        /// The record's key.
        key: String,
        /// The cause.
        reason: String,
    },
    /// The options conflict with those of a running replica.
    #[error("cannot run beside the replica {replica}: {reason}")]
    Incompatible {
        /// The name of the other replica.
        replica: String,
        /// The conflict and its fix.
        reason: String,
    },
    /// The lease has expired, so other replicas may own the shards.
    #[error("this replica has lost its lease")]
    Deposed,
    /// Another process has joined under the same name.
    #[error("another process has joined as the replica {0}; give each replica its own state directory, not a copy")]
    Replaced(String),
}
