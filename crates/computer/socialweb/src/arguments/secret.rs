//! Arguments of the `secret` commands, which manage the versioned secrets in a cluster's vault.

use super::remote::TargetFlags;
use clap::{Args, Subcommand};
use std::path::PathBuf;

#[derive(Args, Debug)]
pub struct SecretOptions {
    #[command(flatten)]
    pub(crate) target: TargetFlags,
    #[command(subcommand)]
    pub(crate) command: SecretCommand,
}

#[derive(Subcommand, Debug)]
pub(crate) enum SecretCommand {
    /// Create a secret, or add a version to it
    Put {
        #[command(flatten)]
        secret: SecretName,
        #[command(flatten)]
        sources: ValueSources,
        /// Keep the other keys of the newest version
        #[arg(long, help_heading = "Values")]
        merge: bool,
        /// Fail unless this is the newest version. With 0, fail if the secret exists
        #[arg(long, value_name = "VERSION", help_heading = "Versions")]
        cas: Option<u64>,
    },
    /// Print the keys and values of a secret
    Get {
        #[command(flatten)]
        secret: SecretName,
        /// The version to read [default: the newest]
        #[arg(long, help_heading = "Versions")]
        version: Option<u64>,
        /// Print only this key's value, exactly and without a final newline
        #[arg(long, help_heading = "Values")]
        key: Option<String>,
    },
    /// List the secrets of a cluster, without their values
    #[command(visible_alias = "ls")]
    List {
        /// The cluster's name
        cluster: String,
        /// List only the paths that start with this text
        prefix: Option<String>,
    },
    /// List the versions of a secret, without their values
    History(SecretName),
    /// Add a version with the values of an earlier one
    Rollback {
        #[command(flatten)]
        secret: SecretName,
        /// The version whose values to use
        #[arg(long, help_heading = "Versions")]
        version: u64,
    },
    /// Hide versions of a secret until `secret undelete` restores them
    Delete(VersionSelection),
    /// Restore deleted versions of a secret
    Undelete(VersionSelection),
    /// Permanently erase the values of versions
    Destroy {
        #[command(flatten)]
        secret: SecretName,
        /// The versions to erase
        #[arg(
            long = "version",
            value_name = "VERSION",
            value_delimiter = ',',
            required = true,
            help_heading = "Versions"
        )]
        versions: Vec<u64>,
    },
    /// Permanently erase a secret with all its versions
    Purge(SecretName),
}

#[derive(Args, Debug)]
pub(crate) struct SecretName {
    /// The cluster's name
    pub(crate) cluster: String,
    /// The secret's path, such as `apps/web/database`
    pub(crate) path: String,
}

#[derive(Args, Debug)]
pub(crate) struct VersionSelection {
    #[command(flatten)]
    pub(crate) secret: SecretName,
    /// The versions to change [default: the newest]
    #[arg(long = "version", value_name = "VERSION", value_delimiter = ',', help_heading = "Versions")]
    pub(crate) versions: Vec<u64>,
}

#[derive(Args, Debug)]
#[command(next_help_heading = "Values")]
#[group(required = true, multiple = true)]
pub(crate) struct ValueSources {
    /// Use a file's content as a value. The key defaults to the file's name. `KEY=-` reads standard input
    #[arg(long, value_name = "[KEY=]FILE")]
    pub(crate) from_file: Vec<String>,
    /// Read `KEY=VALUE` lines from a file, or from standard input with `-`
    #[arg(long, value_name = "FILE")]
    pub(crate) from_env_file: Vec<PathBuf>,
    /// Read a JSON object of strings from a file, or from standard input with `-`
    #[arg(long, value_name = "FILE")]
    pub(crate) from_json: Vec<PathBuf>,
    /// Set a value that is not confidential. Other users of this host can see a command's arguments
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) from_literal: Vec<String>,
}
