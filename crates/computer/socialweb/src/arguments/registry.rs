//! The arguments of the `registry` commands, which manage the account's container registry.

use super::remote::TargetFlags;
use super::{existing_file, units};
use clap::{Args, Subcommand, ValueEnum};
use std::path::PathBuf;

#[derive(Args, Debug)]
pub struct RegistryOptions {
    #[command(flatten)]
    pub(crate) target: TargetFlags,
    #[command(subcommand)]
    pub(crate) command: RegistryCommand,
}

#[derive(Subcommand, Debug)]
pub(crate) enum RegistryCommand {
    /// Let Docker, Podman and skopeo use your login for the registry
    InstallHelper {
        /// A directory in PATH for the program docker-credential-socialweb [default: ~/.local/bin]
        #[arg(long, value_name = "DIR", help_heading = "Helper")]
        directory: Option<PathBuf>,
    },
    /// Push an image archive, without Docker or Podman
    Push {
        /// A tar file in the OCI layout or `docker save` format: plain, gzip or zstd
        #[arg(value_parser = existing_file)]
        file: PathBuf,
        /// The name in the registry, as `REPOSITORY` or `REPOSITORY:TAG`
        name: String,
    },
    /// List your images
    List,
    /// Delete an image or a whole repository. Running containers continue
    Remove {
        /// `REPOSITORY:TAG`, `REPOSITORY@DIGEST`, or `REPOSITORY` for all of its images
        name: String,
        /// Delete only the repository's images that have no tag
        #[arg(long, help_heading = "Selection")]
        untagged: bool,
        /// Delete it even if a workload or one of its earlier releases names it
        #[arg(long, help_heading = "Selection")]
        force: bool,
    },
    /// Set the rule that deletes old images, or show it. Images in use are kept
    Retention(RetentionOptions),
    /// Manage the tokens with which CI jobs and other machines use the registry
    #[command(subcommand)]
    Token(TokenCommand),
    /// Answer a request of Docker's credential helper protocol
    #[command(hide = true)]
    CredentialHelper {
        /// The request
        operation: HelperOperation,
    },
}

impl RegistryCommand {
    pub(crate) fn changes_account(&self) -> bool {
        match self {
            Self::Push { .. } | Self::Remove { .. } => true,
            Self::Retention(options) => options.off || (options.keep.is_some() && !options.dry_run),
            Self::Token(command) => !matches!(command, TokenCommand::List),
            Self::InstallHelper { .. } | Self::List | Self::CredentialHelper { .. } => false,
        }
    }
}

#[derive(Args, Debug)]
#[command(next_help_heading = "Rule")]
pub(crate) struct RetentionOptions {
    /// Keep this many of the newest images in each repository
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) keep: Option<u32>,
    /// Also keep the images that are younger than this [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = units::seconds, requires = "keep")]
    pub(crate) min_age: Option<u32>,
    /// List the images that the rule would delete now, and change nothing
    #[arg(long, requires = "keep")]
    pub(crate) dry_run: bool,
    /// Remove the rule
    #[arg(long, conflicts_with_all = ["keep", "min_age", "dry_run"])]
    pub(crate) off: bool,
}

#[derive(Subcommand, Debug)]
pub(crate) enum TokenCommand {
    /// Create a token and print it. It is the password for `docker login`, with any user name
    Create {
        /// A label, such as the name of the CI system
        name: String,
        /// Permit no pushes or deletions
        #[arg(long, help_heading = "Token")]
        pull_only: bool,
        /// How long the token is valid, from 1m to 366d
        #[arg(long, value_name = "DURATION", default_value = "90d", value_parser = units::seconds)]
        #[arg(help_heading = "Token")]
        lifetime: u32,
    },
    /// List your tokens
    List,
    /// Revoke a token, and end its transfers
    Revoke {
        /// The token's ID or name, as `registry token list` shows them
        token: String,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum HelperOperation {
    Get,
    List,
    Store,
    Erase,
}
