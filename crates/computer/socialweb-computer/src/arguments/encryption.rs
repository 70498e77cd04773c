//! Flags and subcommands for encryption at rest.

use super::store::StoreFlags;
use super::vault::OpenBaoFlags;
use clap::{Args, Subcommand};
use std::path::PathBuf;
use vault_openbao::EnginePath;

/// Flags that locate the key file.
#[derive(Args, Clone, Debug)]
pub(crate) struct EncryptionFlags {
    /// Existing file with the keys that encrypt secrets in the store [default: encryption.key in the state directory,
    /// generated at the first start]
    #[arg(long, value_name = "FILE", env = "SOCIALWEB_ENCRYPTION_KEY_FILE", help_heading = "Store")]
    pub(crate) encryption_key_file: Option<PathBuf>,
}

/// Flags that locate the store and its key file.
#[derive(Args, Debug)]
pub(crate) struct KeyFlags {
    #[command(flatten)]
    pub(crate) encryption: EncryptionFlags,
    #[command(flatten)]
    pub(crate) store: StoreFlags,
}

#[derive(Args, Debug)]
pub(crate) struct WrapOptions {
    /// The OpenBao server: `openbao` for the one in the state directory, or a URL
    #[arg(long, value_name = "VAULT", help_heading = "Vault")]
    pub(crate) vault: String,
    /// The transit engine and the name of an existing key in it. Required for a URL
    #[arg(long, value_name = "MOUNT/NAME", help_heading = "Vault")]
    pub(crate) transit_key: Option<EnginePath>,
    #[command(flatten)]
    pub(crate) openbao: OpenBaoFlags,
    #[command(flatten)]
    pub(crate) encryption: EncryptionFlags,
}

#[derive(Subcommand, Debug)]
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
        /// The key's ID, as shown by `admin key status`
        id: String,
        #[command(flatten)]
        flags: KeyFlags,
    },
    /// Encrypt the key file with a key in OpenBao. The server then needs OpenBao to start
    Wrap(Box<WrapOptions>),
    /// Decrypt a wrapped key file
    Unwrap {
        /// Write the plain keys to this new file, and leave the key file wrapped
        #[arg(long, value_name = "FILE", help_heading = "Store")]
        to: Option<PathBuf>,
        #[command(flatten)]
        encryption: EncryptionFlags,
    },
}
