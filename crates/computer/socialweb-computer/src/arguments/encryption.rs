//! Flags and subcommands for encryption at rest.

use super::store::StoreFlags;
use clap::{Args, Subcommand};
use std::path::PathBuf;

/// Flags that locate the key file.
#[derive(Args, Clone)]
pub(crate) struct EncryptionFlags {
    /// Existing file with the keys that encrypt secrets in the store [default: encryption.key in the state directory,
    /// generated at the first start]
    #[arg(long, value_name = "FILE", env = "SOCIALWEB_ENCRYPTION_KEY_FILE")]
    pub(crate) encryption_key_file: Option<PathBuf>,
}

/// Flags that locate the store and its key file.
#[derive(Args)]
pub(crate) struct KeyFlags {
    #[command(flatten)]
    pub(crate) encryption: EncryptionFlags,
    #[command(flatten)]
    pub(crate) store: StoreFlags,
}

#[derive(Subcommand)]
pub(crate) enum KeyCommand {
    /// Create a key file for --encryption-key-file
    Generate {
        /// The file to create. It must not exist
        file: PathBuf,
    },
    /// Check the key file, and show which key encrypts the store
    Status(KeyFlags),
    /// Add a new key and re-encrypt the store with it. The server must be stopped
    Rotate(KeyFlags),
    /// Delete an old key from the key file. Backups that were encrypted with it become unreadable
    Retire {
        /// The key's ID, as shown by `key status`
        id: String,
        #[command(flatten)]
        flags: KeyFlags,
    },
}
