//! Upgrades, rollbacks and restarts, which replace the server process while its sockets and VMs stay up.
//!
//! A switch has three steps: point the `current` link at the new release, restart the server, and record the release
//! once it is ready. If it does not become ready, the link is pointed back. If the command is interrupted, the link and
//! the record differ, and the next command repeats the switch.

use crate::account::Account;
use crate::error::{Error, Result};
use crate::installation::Installation;
use crate::layout::{PROGRAM, ServiceLayout};
use crate::releases::{self, Release, Sha256};
use crate::{ServerKind, apparmor, config, conflicts};
use serde::Serialize;
use std::cmp::Ordering;
use std::path::Path;
use std::time::Duration;

/// The minimum time that the old release gets to become ready again, however short the timeout of the new one was.
const MIN_UNDO_TIMEOUT: Duration = Duration::from_secs(120);

/// The choices of `service upgrade` and `service rollback`.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// How long the server may take to become ready.
    pub timeout: Duration,
    /// Accept a release whose state format differs from that of the current one.
    pub allow_format_change: bool,
}

/// The result of an upgrade or a rollback.
#[derive(Debug, Serialize)]
pub struct Outcome {
    /// Whether the server runs another release than before.
    pub changed: bool,
    /// The release that it runs.
    pub current: Release,
    /// The release to which a rollback returns.
    pub previous: Option<Release>,
}

impl ServiceLayout {
    /// Switches to the executable `binary`, which must have the digest `sha256`.
    ///
    /// # Errors
    /// If the executable is refused, in which case the server is not restarted, or if it does not become ready.
    pub fn upgrade(&self, binary: &Path, sha256: Sha256, options: Options) -> Result<Outcome> {
        let (mut installation, _lock) = Installation::open_locked(self)?;
        finish_interrupted(&mut installation, options.timeout)?;
        releases::add(self, binary, Some(sha256))?;
        let changed = sha256 != installation.current().sha256;
        let result = if changed { check_and_switch(&mut installation, sha256, options) } else { Ok(()) };
        result.and(installation.prune()).map(|()| outcome(installation, changed))
    }

    /// Switches to the previous release. A second rollback reverses the first.
    pub fn rollback(&self, options: Options) -> Result<Outcome> {
        let (mut installation, _lock) = Installation::open_locked(self)?;
        finish_interrupted(&mut installation, options.timeout)?;
        let fix = format!("run `{PROGRAM} service upgrade` with the executable that you want");
        let Some(previous) = installation.previous().cloned() else {
            return Err(Error::Refused(format!("the {} has no previous release; {fix}", self.id)));
        };
        if !releases::is_intact(self, previous.sha256) {
            return Err(Error::Refused(format!(
                "the file of the previous release {previous} is missing or changed; {fix}"
            )));
        }
        check_and_switch(&mut installation, previous.sha256, options)?;
        Ok(outcome(installation, true))
    }

    /// Checks the configuration file, and then starts or restarts the server.
    ///
    /// # Errors
    /// If the configuration is invalid, in which case the server is not restarted, or if it does not become ready.
    pub fn restart(&self, timeout: Duration) -> Result<()> {
        let (mut installation, _lock) = Installation::open_locked(self)?;
        finish_interrupted(&mut installation, timeout)?;
        let checked = installation.check(installation.current().sha256)?;
        checked.map_err(|output| Error::Refused(format!("the {} was not restarted: {output}", self.id)))?;
        conflicts::check_account(self, &config::read(&self.config_file())?)?;
        installation.restart(timeout)
    }
}

/// Completes a switch that an earlier command began, or undoes it if its release does not become ready.
pub(crate) fn finish_interrupted(installation: &mut Installation, timeout: Duration) -> Result<()> {
    let current = installation.current().sha256;
    let selected = releases::selected(&installation.layout);
    if selected == Some(current) {
        return Ok(());
    }
    let result = match selected.map(|digest| installation.check(digest)).transpose()? {
        Some(Ok(release)) => switch(installation, release, timeout),
        _ => releases::select(&installation.layout, current).and_then(|()| installation.restart(timeout)),
    };
    result.map_err(|error| {
        let error = runtime::error_chain(&error);
        Error::NotReady(format!("an earlier upgrade was interrupted: {error}\nRun this command again"))
    })
}

fn outcome(installation: Installation, changed: bool) -> Outcome {
    Outcome { changed, current: installation.record.current, previous: installation.record.previous }
}

fn check_and_switch(installation: &mut Installation, digest: Sha256, options: Options) -> Result<()> {
    let id = &installation.layout.id;
    let state_dir = installation.state_dir();
    let current = installation.current();
    let way_back = format!(
        "To return to a release that cannot read the state, run `{PROGRAM} service stop {id}`, replace {} with a \
         backup that this release wrote, and repeat this command with --allow-format-change. Later changes are then lost",
        state_dir.display()
    );
    let refuse = |reason: String, fix: &str| {
        Error::Refused(format!("release {digest:.12} is refused: {reason}\nThe {id} stays on {current}. {fix}"))
    };
    // The host, or the release that installed the service, may have had no need for the profile.
    apparmor::install(&installation.layout, Account::get(installation.user())?)?;
    let release = installation.check(digest)?.map_err(|output| refuse(output, &way_back))?;
    let (from, to) = (current.build.state_format, release.build.state_format);
    match to.cmp(&from) {
        _ if options.allow_format_change => {}
        Ordering::Equal => {}
        Ordering::Less => {
            return Err(refuse(
                format!("it reads state formats up to {to}, but the state has format {from}"),
                &way_back,
            ));
        }
        Ordering::Greater => {
            let reason = format!("it converts the state from format {from} to {to}, so a rollback will need a backup");
            return Err(refuse(reason, "Take a backup, and repeat this command with --allow-format-change"));
        }
    }
    // A release cannot revoke the kubeconfigs of a cluster that it cannot open.
    if id.kind() == ServerKind::Gateway {
        let Some(report) = installation.report(digest)?.filter(|report| report.opens_private_clusters) else {
            let reason = "it is too old, because it cannot open private clusters";
            return Err(refuse(reason.to_owned(), "Use a newer release"));
        };
        if !report.opens_isolated_clusters && !options.allow_format_change {
            let reason = "it cannot open a cluster that blocks outbound connections, as each fork and preview does";
            let fix = "Delete those clusters, or run `cluster update NAME --outbound allow` for each. Then repeat this \
                       command with --allow-format-change";
            return Err(refuse(reason.to_owned(), fix));
        }
    }
    installation.manager.update(&installation.spec())?;
    switch(installation, release, options.timeout)
}

fn switch(installation: &mut Installation, release: Release, timeout: Duration) -> Result<()> {
    releases::select(&installation.layout, release.sha256)?;
    if let Err(error) = installation.restart(timeout) {
        let id = &installation.layout.id;
        let old = installation.current();
        let reason = runtime::error_chain(&error);
        let undone = releases::select(&installation.layout, old.sha256)
            .and_then(|()| installation.restart(timeout.max(MIN_UNDO_TIMEOUT)));
        let result = match undone {
            Ok(()) => format!("The switch was undone, and the {id} runs {old} again"),
            Err(error) => format!(
                "The {id} is DOWN. The previous release {old} failed too: {}\nFix the cause, or restore a backup of {}, \
                 and run `{PROGRAM} service restart {id}`",
                runtime::error_chain(&error),
                installation.state_dir().display()
            ),
        };
        return Err(Error::NotReady(format!("release {release} failed: {reason}\n{result}")));
    }
    installation.record.previous = Some(std::mem::replace(&mut installation.record.current, release));
    installation.save()
}
