//! Arguments of `admin backup` and `admin restore`.

use clap::Args;
use std::path::PathBuf;

#[derive(Args, Debug)]
pub(crate) struct BackupOptions {
    /// The file to create. It must not exist
    pub(crate) file: PathBuf,
}

#[derive(Args, Debug)]
pub(crate) struct RestoreOptions {
    /// The file that `admin backup` wrote
    pub(crate) file: PathBuf,
    /// A copy of the original server's key file. The backup does not contain it
    #[arg(long, value_name = "FILE", env = "SOCIALWEB_ENCRYPTION_KEY_FILE", help_heading = "Restore")]
    pub(crate) encryption_key_file: Option<PathBuf>,
    /// Check that the whole backup can be decrypted and read, and write nothing
    #[arg(long, help_heading = "Restore")]
    pub(crate) verify_only: bool,
    /// Restore a copy that can run beside the original: without its link key, OAuth tokens and market contracts
    #[arg(long, conflicts_with = "verify_only", help_heading = "Restore")]
    pub(crate) drill: bool,
}
