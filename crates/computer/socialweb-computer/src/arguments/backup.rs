//! Arguments of `admin backup`, `admin restore` and `admin missing-files`, and the `--backup-*` flags of `serve`.

use super::units;
use anyhow::{Context, Result, ensure};
use backup::repository::{Location, Retention, S3Options};
use clap::{Args, Subcommand};
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;
use transfers::backups::BackupConfig;

const MIN_WINDOW_SECONDS: u32 = 10;
const MAX_WINDOW_SECONDS: u32 = 35 * 86_400;

/// The flags of `serve` for backups to a repository.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Backups")]
pub(crate) struct BackupFlags {
    /// Repository for encrypted, incremental backups: s3://BUCKET/PREFIX, or a directory on another disk
    #[arg(long, value_name = "URL|DIR")]
    backup_to: Option<String>,
    /// Time between backups; 0 leaves them to `admin backup create`
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_interval, requires = "backup_to")]
    backup_interval: u32,
    /// Time between verifications, which download the whole repository; 0 leaves them to `admin backup verify`
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = parse_interval, requires = "backup_to")]
    backup_verify_interval: u32,
    /// Also upload the changes of the store and the volumes every 5 seconds, so that any recent moment can be restored
    #[arg(long, requires = "backup_to")]
    backup_continuous: bool,
    /// Time for which each moment of the continuous backup can be restored
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_window, requires = "backup_continuous")]
    backup_window: u32,
    /// Size that an account's volumes, images and logs may add to the continuous backup in a day; further changes are delayed
    #[arg(long, value_name = "SIZE", default_value = "200Gi", value_parser = units::mebibytes, requires = "backup_continuous")]
    backup_account_daily_upload: u32,
    /// Keep the N newest backups
    #[arg(long, value_name = "N", default_value_t = Retention::default().last, requires = "backup_to")]
    backup_keep_last: u32,
    /// Also keep the newest backup of each of N days
    #[arg(long, value_name = "N", default_value_t = Retention::default().daily, requires = "backup_to")]
    backup_keep_daily: u32,
    /// Also keep the newest backup of each of N weeks
    #[arg(long, value_name = "N", default_value_t = Retention::default().weekly, requires = "backup_to")]
    backup_keep_weekly: u32,
    /// Also keep the newest backup of each of N months
    #[arg(long, value_name = "N", default_value_t = Retention::default().monthly, requires = "backup_to")]
    backup_keep_monthly: u32,
    #[command(flatten)]
    s3: S3Flags,
}

impl BackupFlags {
    /// Returns `None` without `--backup-to`.
    pub(crate) fn config(&self) -> Result<Option<BackupConfig>> {
        let Some(location) = self.s3.location(self.backup_to.as_deref(), "--backup-to")? else { return Ok(None) };
        let mut retention = Retention::default();
        (retention.last, retention.daily) = (self.backup_keep_last, self.backup_keep_daily);
        (retention.weekly, retention.monthly) = (self.backup_keep_weekly, self.backup_keep_monthly);
        retention.window = self.backup_continuous.then(|| Duration::from_secs(self.backup_window.into()));
        ensure!(self.backup_account_daily_upload > 0, "--backup-account-daily-upload must be at least 1Mi");
        retention.account_daily_bytes = NonZeroU64::new(u64::from(self.backup_account_daily_upload) << 20);
        Ok(Some(BackupConfig {
            location,
            interval: Duration::from_secs(self.backup_interval.into()),
            verify_interval: Duration::from_secs(self.backup_verify_interval.into()),
            retention,
        }))
    }
}

/// The flags for a repository in S3-compatible storage.
#[derive(Args, Clone, Debug)]
pub(crate) struct S3Flags {
    /// URL of the S3-compatible service [default: AWS_ENDPOINT_URL, else Amazon S3]
    #[arg(long, value_name = "URL", help_heading = "Backups")]
    backup_s3_endpoint: Option<String>,
    /// Region of the bucket [default: AWS_REGION, else us-east-1]
    #[arg(long, value_name = "REGION", help_heading = "Backups")]
    backup_s3_region: Option<String>,
    /// File with aws_access_key_id and aws_secret_access_key, as in ~/.aws/credentials [default: AWS_ACCESS_KEY_ID and
    /// AWS_SECRET_ACCESS_KEY]
    #[arg(long, value_name = "FILE", help_heading = "Backups")]
    backup_s3_credentials_file: Option<PathBuf>,
}

impl S3Flags {
    /// Parses the repository that `flag` names. The parser of the arguments would print an invalid URL with its password.
    fn location(&self, repository: Option<&str>, flag: &str) -> Result<Option<Location>> {
        let mut options = S3Options::default();
        options.endpoint.clone_from(&self.backup_s3_endpoint);
        options.region.clone_from(&self.backup_s3_region);
        options.credentials_file.clone_from(&self.backup_s3_credentials_file);
        let is_set = options.endpoint.is_some() || options.region.is_some() || options.credentials_file.is_some();
        anyhow::ensure!(repository.is_some() || !is_set, "the --backup-s3-* flags need {flag} s3://BUCKET/PREFIX");
        repository.map(|text| Location::parse(text, &options)).transpose().with_context(|| format!("invalid {flag}"))
    }
}

/// The flags of a command that reads a repository without a server.
#[derive(Args, Debug)]
pub(crate) struct RepositoryFlags {
    /// Read this repository, without a server: s3://BUCKET/PREFIX or a directory. Nothing is written to it
    #[arg(long, value_name = "URL|DIR", help_heading = "Backups")]
    pub(crate) from: Option<String>,
    #[command(flatten)]
    s3: S3Flags,
    /// The original server's key file [default: with --from, read the recovery secret from standard input]
    #[arg(long, value_name = "FILE", env = "SOCIALWEB_ENCRYPTION_KEY_FILE", help_heading = "Backups")]
    pub(crate) encryption_key_file: Option<PathBuf>,
}

impl RepositoryFlags {
    /// Returns `None` without `--from`.
    pub(crate) fn location(&self) -> Result<Option<Location>> {
        self.s3.location(self.from.as_deref(), "--from")
    }
}

#[derive(Args, Debug)]
#[command(subcommand_negates_reqs = true, disable_help_subcommand = true)]
#[command(override_usage = "socialweb-computer admin backup [OPTIONS] <FILE>\n       \
                            socialweb-computer admin backup [OPTIONS] <COMMAND>")]
pub(crate) struct BackupOptions {
    /// The file to create. It must not exist
    #[arg(required = true)]
    pub(crate) file: Option<PathBuf>,
    #[command(subcommand)]
    pub(crate) command: Option<BackupCommand>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum BackupCommand {
    /// Take a backup into the server's repository now
    Create {
        /// Start a new repository if the one that the server has used is no longer there
        #[arg(long, help_heading = "Backups")]
        new_repository: bool,
    },
    /// List the backups in the repository, and the time that its continuous backups cover
    List {
        /// Also list each moment of the continuous backups
        #[arg(long, help_heading = "Backups")]
        moments: bool,
        #[command(flatten)]
        repository: RepositoryFlags,
    },
    /// Download and authenticate the whole repository, and name the damaged backups and files
    Verify(RepositoryFlags),
    /// Create or confirm the recovery secret, with which the repository restores this server on another host
    #[command(subcommand)]
    Secret(SecretCommand),
    /// Show how much of the repository each account uses
    Usage,
    /// Use this server again after a restored one has replaced it. The other one then stops its backups and its renting
    Promote,
    /// Confirm that a server that has had backups is meant to run without --backup-to, so that `doctor` passes again
    Disable,
    /// Free the space of deleted, expired and failed backups now, even in a full repository. A running restore may fail
    Prune,
    /// Delete a backup from the repository. Its space is freed by `prune`, or by the first backup after a day
    Delete {
        /// The ID of a backup or a timeline, as `admin backup list` shows it
        id: String,
        /// Also delete the newest complete backup or the current timeline, even if nothing else can be restored
        #[arg(long, help_heading = "Backups")]
        force: bool,
    },
}

#[derive(Subcommand, Clone, Copy, Debug)]
pub(crate) enum SecretCommand {
    /// Print a new recovery secret, once. The earlier one works until the new one is confirmed
    Create,
    /// Read the recovery secret from standard input, to show that you have it off this host
    Confirm,
}

#[derive(Args, Debug)]
pub(crate) struct RestoreOptions {
    /// The file that `admin backup` wrote
    #[arg(required_unless_present = "from", conflicts_with = "from")]
    pub(crate) file: Option<PathBuf>,
    /// The backup or the moment in the repository to restore, or `latest` [default: the current server's newest, if it is complete]
    #[arg(long, value_name = "ID", conflicts_with = "file", help_heading = "Restore")]
    pub(crate) backup: Option<String>,
    /// Restore the last moment of the continuous backup before this time: 2026-03-01T14:30:00Z, or '10m ago'
    #[arg(long, value_name = "TIME", value_parser = units::past_time, conflicts_with_all = ["file", "backup"])]
    #[arg(help_heading = "Restore")]
    pub(crate) at: Option<jiff::Timestamp>,
    /// Verify the backup first, and restore without the files that are damaged
    #[arg(long, conflicts_with_all = ["file", "verify_only"], help_heading = "Restore")]
    pub(crate) skip_damaged: bool,
    /// Check that the whole backup can be decrypted and read, and write nothing
    #[arg(long, help_heading = "Restore")]
    pub(crate) verify_only: bool,
    /// Restore a copy that can run beside the original: without its link key, OAuth tokens, market contracts and
    /// certificates. The copy takes no scheduled backups
    #[arg(long, conflicts_with = "verify_only", help_heading = "Restore")]
    pub(crate) drill: bool,
    /// Restore a server that takes the place of the original, which is lost or stopped for good
    #[arg(long, conflicts_with_all = ["verify_only", "drill"], help_heading = "Restore")]
    pub(crate) replace: bool,
    #[command(flatten)]
    pub(crate) repository: RepositoryFlags,
}

#[derive(Args, Debug)]
pub(crate) struct MissingFilesOptions {
    /// Accept the loss of these files. Later backups count as complete without them, so those that have them expire
    #[arg(long, help_heading = "Files")]
    pub(crate) forget: bool,
}

fn parse_window(text: &str) -> Result<u32, String> {
    match parse_interval(text)? {
        seconds @ MIN_WINDOW_SECONDS..=MAX_WINDOW_SECONDS => Ok(seconds),
        _ => Err("the window must be between 10s and 35d".to_owned()),
    }
}

/// Requires a unit, because `24` would mean seconds.
fn parse_interval(text: &str) -> Result<u32, String> {
    match text.trim().parse::<u32>() {
        Ok(number @ 1..) => Err(format!("add a unit, as in {number}h or {number}d")),
        _ => units::seconds(text),
    }
}
