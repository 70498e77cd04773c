//! Gets the destination of a new gateway's backups, and its recovery secret.

use super::bidder_guide::read_config;
use crate::arguments::service::InstallOptions;
use crate::commands::backup::secret;
use crate::commands::terminal::{self, ask};
use crate::paths::Paths;
use anyhow::{Context, Result, ensure};
use host::ServiceLayout;
use host::config::Setting;
use std::path::{PathBuf, absolute};

const REPOSITORY_KEY: &str = "backup-to";
const ENDPOINT_KEY: &str = "backup-s3-endpoint";
const CREDENTIALS_KEY: &str = "backup-s3-credentials-file";
const QUESTION: &str = "Where should backups go? Enter s3://BUCKET/PREFIX, a directory on another disk, or `none`";
const NO_CHOICE: &str = "say where the gateway's backups go: pass --backup-to with s3://BUCKET/PREFIX or a directory on \
                         another disk, or --no-backups to lose all clusters with this host's disk";

/// The backup settings with which a gateway is installed.
pub(super) struct BackupChoice {
    /// The value of `--backup-to`.
    repository: Option<String>,
    credentials_file: Option<PathBuf>,
    /// Whether the installed configuration had no repository.
    is_new: bool,
}

impl BackupChoice {
    /// Adds the operator's answers to `settings`. A gateway that was installed before needs none.
    pub(super) fn get(options: &InstallOptions, layout: &ServiceLayout, settings: &mut Vec<Setting>) -> Result<Self> {
        let installed_file = layout.config_file();
        let config = read_config(options.config_file.as_ref().unwrap_or(&installed_file));
        let value = |settings: &[Setting], key: &str| match settings.iter().find(|setting| setting.key() == key) {
            Some(setting) => setting.values().first().cloned(),
            None => config.get(key)?.as_str().map(str::to_owned),
        };
        let has_repository = value(settings, REPOSITORY_KEY).is_some();
        ensure!(
            !has_repository || !options.no_backups,
            "--no-backups contradicts {REPOSITORY_KEY}; remove that flag, or that key of the configuration file"
        );
        let is_installed = installed_file.exists();
        if !has_repository && !options.no_backups && !is_installed {
            ensure!(terminal::is_present(), NO_CHOICE);
            settings.extend(ask_for_settings()?);
        }
        Ok(Self {
            repository: value(settings, REPOSITORY_KEY),
            credentials_file: value(settings, CREDENTIALS_KEY).map(absolute).transpose()?,
            is_new: !read_config(&installed_file).contains_key(REPOSITORY_KEY),
        })
    }

    /// Gives the service's account, which may not exist yet, access to the repository.
    pub(super) fn grant_access(&self, options: &mut host::install::Options) {
        options.secret_file.clone_from(&self.credentials_file);
        let directory = self.repository.as_ref().map(PathBuf::from);
        options.data_directory = directory.filter(|directory| directory.is_absolute());
    }

    /// Creates the recovery secret of a new repository. Without a terminal, it only names the command, because the
    /// output may go into a log. `paths` has the state directory of the running gateway.
    pub(super) fn finish(&self, paths: &Paths, was_restored: bool) -> Result<()> {
        if self.repository.is_none() || !self.is_new || was_restored {
            return Ok(());
        }
        let command = format!("socialweb-computer admin backup secret create --state {}", paths.state()?.display());
        if !terminal::is_present() {
            eprintln!("A restore needs a recovery secret. Run `{command}`.");
            return Ok(());
        }
        let result = crate::block_on(secret::create_and_confirm(paths));
        result.with_context(|| format!("the gateway is running, but has no confirmed recovery secret; run `{command}`"))
    }
}

fn ask_for_settings() -> Result<Vec<Setting>> {
    let mut repository = String::new();
    while repository.is_empty() {
        repository = ask(QUESTION)?;
    }
    if repository == "none" {
        return Ok(Vec::new());
    }
    let is_bucket = repository.starts_with("s3://");
    // An answer such as `no` must not become a directory.
    ensure!(is_bucket || repository.starts_with('/'), NO_CHOICE);
    let mut answers = vec![(REPOSITORY_KEY, repository)];
    if is_bucket {
        answers.push((ENDPOINT_KEY, ask("URL of the storage service [Amazon S3]")?));
        answers.push((CREDENTIALS_KEY, ask("File with aws_access_key_id and aws_secret_access_key")?));
    }
    answers.retain(|(_, answer)| !answer.is_empty());
    Ok(answers.into_iter().map(|(key, answer)| Setting::new(key, vec![answer])).collect())
}
