//! The arguments of `ssh-key`.

use super::remote::RemoteFlags;
use clap::{Args, Subcommand};
use std::path::PathBuf;

/// The arguments of `ssh-key`.
#[derive(Args, Debug)]
pub struct SshKeyOptions {
    #[command(flatten)]
    pub(crate) remote: RemoteFlags,
    #[command(subcommand)]
    pub(crate) command: SshKeyCommand,
}

#[derive(Subcommand, Debug)]
pub(crate) enum SshKeyCommand {
    /// Let an SSH key rent VMs in your name. The key and its name become public
    Add {
        /// The public key, such as `~/.ssh/id_ed25519.pub`, or - for standard input
        file: PathBuf,
        /// A label for the key [default: the key's comment]
        #[arg(long, help_heading = "Key")]
        name: Option<String>,
    },
    /// List your SSH keys
    List,
    /// Delete an SSH key. Its running sessions continue
    Remove {
        /// The key's ID, name or fingerprint, as `ssh-key list` shows them
        key: String,
    },
}
