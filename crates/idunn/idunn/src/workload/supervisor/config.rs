//! The settings that the daemon passes to a supervisor.
//!
//! A supervisor runs an ordinary program and proxies its traffic. It is a subcommand of Idunn's helper executable, and
//! gets these settings as a JSON argument. They combine the repository's run instructions (recipe) with the operator's
//! configuration (binding). The write lease is the exclusive right to write the state directory, which the daemon
//! revokes when it replaces a process.

use crate::config::plan::Plan;
use crate::config::recipe::{SupervisedProgram, Transport};
use crate::workload::Launch;
use idunn_promotion::Transaction;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

/// A file in an instance's directory. Once a deployment has moved traffic to a new process, it holds that process's
/// address.
pub(crate) const SUCCESSOR_FILE: &str = "successor";

/// The variables that the supervisor sets and substitutes.
pub(crate) const VARIABLES: [&str; 4] = ["PORT", "HOST", "APP_DIRECTORY", "STATE_DIRECTORY"];

#[derive(Serialize, Deserialize)]
pub(super) struct Config {
    /// The recipe's `[program]` table, with the operator's variables merged in.
    pub(super) program: SupervisedProgram,
    /// The directory of the program's files.
    pub(super) app: PathBuf,
    /// The state directory.
    pub(super) state: Option<PathBuf>,
    /// Whether the program needs the write lease.
    #[serde(rename = "leased")]
    pub(super) needs_lease: bool,
    /// Whether to first run the program on an empty state directory, to check that it starts.
    #[serde(rename = "trial")]
    pub(super) needs_trial_run: bool,
    /// The directory of the records that identify this instance.
    bundle: PathBuf,
    /// The daemon stops a supervisor that keeps a revoked lease for this long, so draining and stopping must take less.
    #[serde(rename = "letting_go")]
    lease_release_timeout: Duration,
}

impl Config {
    /// Draining and stopping each get 40% of the time allowed for releasing the lease, which leaves a margin.
    pub(super) fn drain_timeout(&self) -> Duration {
        self.lease_release_timeout * 4 / 10
    }

    pub(super) fn stop_timeout(&self) -> Duration {
        self.lease_release_timeout * 4 / 10
    }

    /// The longest time that a request waits for a program.
    pub(super) fn hold_timeout(&self) -> Duration {
        self.lease_release_timeout + Duration::from_secs(self.program.health.start_seconds.into())
    }

    pub(super) fn successor(&self) -> Option<SocketAddr> {
        fs::read_to_string(self.bundle.join(SUCCESSOR_FILE)).ok()?.parse().ok()
    }
}

/// Makes the launch of a `[program]` start the supervisor. Leaves other launches unchanged. `transaction` is the
/// deployment or restart that starts the process.
pub(crate) fn wrap(
    launch: &mut Launch,
    plan: &Plan,
    transaction: Option<&Transaction>,
    helper_path: &Path,
    bundle: &Path,
) -> io::Result<()> {
    let (recipe, binding) = (plan.recipe(), plan.binding());
    let Some(mut program) = recipe.program.clone() else { return Ok(()) };
    program.environment.retain(|name, _| !binding.workload.secret_files.contains_key(name));
    program.environment.extend(binding.workload.environment.clone());
    // If an artifact contains the whole source tree, the program's files are there. Otherwise they are in the release's
    // top directory.
    let mut app_dir = launch.working_directory.clone();
    app_dir.extend(
        recipe.artifacts.iter().find(|artifact| artifact.source.as_str() == ".").map(|tree| tree.destination.as_str()),
    );
    // After a crash there is no old process to protect, and a trial would only prolong the outage.
    let needs_trial = program.trial.unwrap_or(program.transport != Transport::Private)
        && transaction.is_some_and(Transaction::is_reversible);
    let config = Config {
        program,
        app: app_dir,
        state: recipe.state.as_ref().map(|_| binding.state_root().as_path().to_owned()),
        needs_lease: recipe.needs_write_lease(),
        needs_trial_run: needs_trial,
        bundle: bundle.to_owned(),
        lease_release_timeout: Duration::from_secs(binding.deadlines.letting_go.into()),
    };
    launch.executable = helper_path.canonicalize()?;
    launch.executable_digest = crate::release::digest(&launch.executable)?;
    launch.arguments = vec![super::SUBCOMMAND.to_owned(), serde_json::to_string(&config)?];
    Ok(())
}
