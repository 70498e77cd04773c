//! An installed server: its record, and the operations that the commands share.

use crate::error::{Error, Result};
use crate::files;
use crate::layout::{PROGRAM, ServiceLayout, programs_dir};
use crate::manager::{self, ManagerKind, ServiceManager, ServiceSpec};
use crate::releases::{self, BuildInfo, Release, Sha256};
use crate::supervisor::launcher;
use runtime::IoContext;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use supervision::helper;

pub(crate) const RECORD_FORMAT: u32 = 1;
const CHECK_TIMEOUT: Duration = Duration::from_secs(120);

/// The content of `installation.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Record {
    pub(crate) format: u32,
    #[serde(flatten)]
    pub(crate) settings: Settings,
    /// The last release that became ready. The `current` link differs from it during an upgrade.
    pub(crate) current: Release,
    pub(crate) previous: Option<Release>,
}

/// The choices that were made at installation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Settings {
    pub(crate) manager: ManagerKind,
    pub(crate) user: String,
    pub(crate) state_dir: PathBuf,
    pub(crate) cache_dir: PathBuf,
}

/// The output of `service run --check`.
#[derive(Deserialize)]
pub(crate) struct CheckReport {
    #[serde(flatten)]
    build: BuildInfo,
    /// It is absent if the release cannot probe this host.
    confinement: Option<String>,
    #[serde(default, rename = "privateClusters")]
    pub(crate) opens_private_clusters: bool,
    /// Whether it can open a cluster that blocks outbound connections.
    #[serde(default, rename = "isolatedClusters")]
    pub(crate) opens_isolated_clusters: bool,
}

impl Settings {
    /// Returns the command that runs `program` as the server.
    fn spec(&self, layout: &ServiceLayout, program: PathBuf, config_file: &Path) -> ServiceSpec {
        let mut arguments = vec!["service".to_owned(), "run".to_owned(), layout.id.to_string()];
        for (flag, path) in [("--config-file", config_file), ("--state", &self.state_dir), ("--cache", &self.cache_dir)]
        {
            arguments.extend([flag.to_owned(), path.display().to_string()]);
        }
        let vm_resources = (layout.is_system() && layout.id.kind().runs_vms()).then(|| layout.id.clone());
        ServiceSpec { program, arguments, user: self.user.clone(), home: self.state_dir.clone(), vm_resources }
    }

    /// Asks a release, under the server's account, whether it accepts a configuration file and can open the state
    /// directory. This changes no file, and works while the server is running. The inner error is the release's output.
    pub(crate) fn check(
        &self,
        layout: &ServiceLayout,
        digest: Sha256,
        config_file: &Path,
    ) -> Result<std::result::Result<Release, String>> {
        let report = self.run_check(layout, digest, config_file)?;
        Ok(report.map(|report| Release { sha256: digest, build: report.build }))
    }

    fn run_check(
        &self,
        layout: &ServiceLayout,
        digest: Sha256,
        config_file: &Path,
    ) -> Result<std::result::Result<CheckReport, String>> {
        let mut spec = self.spec(layout, releases::executable(layout, digest), config_file);
        spec.arguments.push("--check".to_owned());
        let run = || -> io::Result<_> {
            let (reader, writer) = io::pipe()?;
            let mut child = launcher::spawn(&spec, None, &BTreeMap::new(), &writer)?;
            drop(writer);
            let output = helper::read_message(reader, CHECK_TIMEOUT).inspect_err(|_| drop(child.kill()));
            Ok((child.wait()?, output?))
        };
        let (status, output) = run().path_context("check", &spec.program)?;
        let output = String::from_utf8_lossy(&output);
        let report = output.lines().last().and_then(|line| serde_json::from_str::<CheckReport>(line).ok());
        Ok(match report {
            Some(report) if status.success() => Ok(report),
            _ if status.success() => Err(format!("it is not a build of {PROGRAM}")),
            // The argument parser exits with this code.
            _ if status.code() == Some(2) => {
                Err(format!("it is not {PROGRAM}, or it is a release that is too old to run the {}", layout.id))
            }
            _ if output.trim().is_empty() => Err(format!("it failed with {status}")),
            _ => Err(output.trim().trim_start_matches("error: ").to_owned()),
        })
    }
}

impl ServiceLayout {
    /// Reads an installation. Returns `None` if the service is not installed.
    ///
    /// # Errors
    /// If the record is unreadable, or has an unknown format.
    pub fn open(&self) -> Result<Option<Installation>> {
        let path = self.record_file();
        let Some(bytes) = files::read(&path)? else { return Ok(None) };
        let record = serde_json::from_slice::<Record>(&bytes).ok().filter(|record| record.format == RECORD_FORMAT);
        let record = record.ok_or_else(|| {
            let program = self.current_link().join(PROGRAM);
            Error::Refused(format!(
                "{} is damaged or from a newer release; run this command with {}, or remove the file and install again",
                path.display(),
                program.display()
            ))
        })?;
        Ok(Some(Installation::new(self.clone(), record)))
    }

    /// Stops an installed server and closes its ports. Its VMs keep running.
    ///
    /// # Errors
    /// If the service is not installed, or the server does not stop.
    pub fn stop(&self) -> Result<()> {
        let (installation, _lock) = Installation::open_locked(self)?;
        installation.manager.stop()
    }
}

/// An installed server.
pub struct Installation {
    pub(crate) layout: ServiceLayout,
    pub(crate) record: Record,
    pub(crate) manager: Box<dyn ServiceManager>,
}

/// Lists the other services, because the user may have omitted or misspelled a bidder's name.
fn not_installed(layout: &ServiceLayout) -> Error {
    let id = &layout.id;
    let services = ServiceLayout::list(&layout.root).unwrap_or_default();
    let others: Vec<_> = services.iter().filter(|other| other.id != *id).map(|other| other.id.to_string()).collect();
    let advice = format!("no {id} is installed; run `{PROGRAM} service install {id}`");
    if others.is_empty() {
        return Error::Refused(advice);
    }
    Error::Refused(format!("{advice}, or name an installed service: {}", others.join(", ")))
}

impl Installation {
    pub(crate) fn new(layout: ServiceLayout, record: Record) -> Self {
        Self { manager: manager::open(record.settings.manager, &layout), layout, record }
    }

    /// Opens an installation for a command that changes it. The file holds the lock.
    pub(crate) fn open_locked(layout: &ServiceLayout) -> Result<(Self, File)> {
        let missing = || not_installed(layout);
        layout.open()?.ok_or_else(missing)?;
        let lock = lock(layout)?;
        Ok((layout.open()?.ok_or_else(missing)?, lock))
    }

    /// The installation's paths.
    pub fn service(&self) -> &ServiceLayout {
        &self.layout
    }

    /// The server's state directory.
    pub fn state_dir(&self) -> &Path {
        &self.record.settings.state_dir
    }

    /// The server's cache directory.
    pub fn cache_dir(&self) -> &Path {
        &self.record.settings.cache_dir
    }

    /// The release that the server runs.
    pub fn current(&self) -> &Release {
        &self.record.current
    }

    /// The release to which a rollback returns.
    pub fn previous(&self) -> Option<&Release> {
        self.record.previous.as_ref()
    }

    /// Whether the previous release came with the client's archives, and the current one did not.
    pub fn has_lost_client_downloads(&self) -> bool {
        let has_downloads =
            |release: &Release| crate::downloads::exist(&releases::executable(&self.layout, release.sha256));
        self.previous().is_some_and(has_downloads) && !has_downloads(self.current())
    }

    /// The service manager.
    pub fn manager_kind(&self) -> ManagerKind {
        self.record.settings.manager
    }

    /// The server's account.
    pub fn user(&self) -> &str {
        &self.record.settings.user
    }

    /// Asks the current release, under the server's account, how it confines VMs. Returns `None` if its check or its probe fails.
    pub fn confinement(&self) -> Result<Option<String>> {
        let report = self.record.settings.run_check(&self.layout, self.current().sha256, &self.layout.config_file())?;
        Ok(report.ok().and_then(|report| report.confinement))
    }

    /// Asks a release which clusters it can open. Returns `None` if its check fails.
    pub(crate) fn report(&self, digest: Sha256) -> Result<Option<CheckReport>> {
        Ok(self.record.settings.run_check(&self.layout, digest, &self.layout.config_file())?.ok())
    }

    pub(crate) fn spec(&self) -> ServiceSpec {
        let layout = &self.layout;
        self.record.settings.spec(layout, layout.current_link().join(PROGRAM), &layout.config_file())
    }

    /// Checks a release against the installed configuration file. See [`Settings::check`].
    pub(crate) fn check(&self, digest: Sha256) -> Result<std::result::Result<Release, String>> {
        self.record.settings.check(&self.layout, digest, &self.layout.config_file())
    }

    pub(crate) fn restart(&self, timeout: Duration) -> Result<()> {
        manager::restart_and_wait(&*self.manager, &self.spec(), timeout)
    }

    pub(crate) fn save(&self) -> Result<()> {
        let json = serde_json::to_vec_pretty(&self.record).context("encode the installation's record")?;
        files::replace(&self.layout.record_file(), &json, 0o644)
    }

    /// Removes the releases other than the current and the previous one.
    pub(crate) fn prune(&self) -> Result<()> {
        let recorded = self.previous().into_iter().chain([self.current()]).map(|release| release.sha256);
        releases::prune(&self.layout, &recorded.chain(releases::selected(&self.layout)).collect::<Vec<_>>())
    }
}

/// Checks the caller's privileges, and excludes other commands that change the service's installation.
pub(crate) fn lock(layout: &ServiceLayout) -> Result<File> {
    if layout.is_system() && !rustix::process::geteuid().is_root() {
        return Err(Error::Refused(
            "this command needs root; use sudo, or pass --root with a directory of yours".into(),
        ));
    }
    let directory = layout.program_dir();
    files::create_directory(&directory, 0o755)?;
    let lock = File::open(&directory).path_context("open", &directory)?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => {
            Err(Error::Refused(format!("another command is changing the {}; wait for it to finish", layout.id)))
        }
        Err(TryLockError::Error(error)) => Err(error).path_context("lock", &directory).map_err(Error::from),
    }
}

/// Waits until no other command is choosing the directories and the uids of a service. The caller holds [`lock`].
pub(crate) fn lock_host(layout: &ServiceLayout) -> Result<File> {
    let directory = programs_dir(&layout.root);
    let lock = File::open(&directory).path_context("open", &directory)?;
    lock.lock().path_context("lock", &directory)?;
    Ok(lock)
}
