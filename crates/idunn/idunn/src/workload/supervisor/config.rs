//! The settings that the daemon passes to a supervisor.
//!
//! A supervisor runs an ordinary program and proxies its traffic. It is a subcommand of Idunn's helper executable, and
//! gets these settings as a JSON argument. They combine the repository's run instructions (recipe) with the operator's
//! configuration (binding). The write lease is the exclusive right to write the state directory, which the daemon
//! revokes when it replaces a process.

use super::isolation::Isolation;
use crate::config::binding::Network;
use crate::config::plan::Plan;
use crate::config::recipe::{SupervisedProgram, Transport};
use crate::util::atomic_file::volatile_file;
use crate::workload::Launch;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

/// A file in an instance's directory. Once a deployment has moved traffic to a new process, it holds that process's
/// address.
pub(crate) const SUCCESSOR_FILE: &str = "successor";

/// A file in an instance's directory that exists while the instance is the admitted one.
pub(crate) const ADMITTED_FILE: &str = "admitted";

/// A file in an instance's directory that lets a held program start.
pub(crate) const PROCEED_FILE: &str = "proceed";

/// A file in an instance's directory with its [`StateCopy`].
const STATE_COPY_FILE: &str = "state-copy";

/// The result of copying the state for a new instance while the old one still serves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum StateCopy {
    /// The copy has the content that the state had at one moment.
    Consistent,
    /// The state changed during every pass, so the files of the copy may not fit together.
    Changing,
    /// There is no copy and no snapshot, for this reason.
    Failed(String),
}

impl StateCopy {
    /// Reads the result from an instance's directory. Returns `None` until the copy has ended.
    pub(crate) fn read(bundle: &Path) -> io::Result<Option<Self>> {
        let text = durable_files::ignore_not_found(fs::read(bundle.join(STATE_COPY_FILE)))?;
        // Only a power failure truncates the file, and the instance does not survive that.
        Ok(text.and_then(|text| serde_json::from_slice(&text).ok()))
    }

    pub(crate) fn write(&self, bundle: &Path) -> io::Result<()> {
        volatile_file(&bundle.join(STATE_COPY_FILE)).mode(0o644).write(serde_json::to_vec(self)?)
    }
}

/// The steps that precede the program. The default, for a restart after a crash or a backup, has none.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Start {
    /// Whether to run `before_release`.
    pub(crate) is_deployment: bool,
    /// Whether the default check of the program's first start includes the response to `GET /`.
    pub(crate) sends_request: bool,
    /// Whether the program's first start waits for [`PROCEED_FILE`].
    pub(crate) holds_program: bool,
    /// Whether to first run the program on a temporary state directory, to check that it starts.
    pub(crate) has_trial: bool,
    /// The directory into which the daemon copies the state for the trial run, which otherwise starts on empty state.
    pub(crate) trial_copy: Option<PathBuf>,
    /// Whether the trial run has no isolation, whatever the release's binding says.
    #[serde(skip)]
    pub(crate) opens_trial: bool,
}

/// Returns whether deployments of a plan begin with a trial run.
pub(crate) fn has_trial_run(plan: &Plan) -> bool {
    let program = plan.recipe().program.as_ref().filter(|_| plan.recipe().needs_write_lease());
    program.is_some_and(|program| {
        program.trial.unwrap_or(program.transport != Transport::Private && program.external_database.is_none())
    })
}

/// The variable with the public host names that reach the program, separated by commas.
pub(crate) const HOST_NAMES_VARIABLE: &str = "IDUNN_HOST_NAMES";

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
    pub(super) start: Start,
    /// `None` if the trial run has the same access as the program.
    pub(super) trial_isolation: Option<Isolation>,
    /// The `Host` header of HTTP checks, if it is not the program's address.
    pub(super) health_host: Option<String>,
    /// The public host names that reach the program.
    #[serde(default)]
    pub(super) host_names: Vec<String>,
    /// Whether the program shares the host's network.
    pub(super) has_network: bool,
    /// The directory of the records that identify this instance.
    bundle: PathBuf,
    /// The daemon stops a supervisor that keeps a revoked lease for this long, so draining and stopping must take less.
    #[serde(rename = "letting_go")]
    lease_release_timeout: Duration,
    /// The time by which the daemon extends that timeout for workers with `stop_seconds`.
    #[serde(default)]
    worker_stop_time: Duration,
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
        let start_timeout = Duration::from_secs(self.program.health.start_seconds.into());
        self.lease_release_timeout + self.worker_stop_time + start_timeout
    }

    pub(super) fn reset_scratch_directories(&self) -> io::Result<()> {
        crate::workload::scratch::reset(&self.app, &self.program.scratch_directories)
    }

    pub(super) fn is_admitted(&self) -> bool {
        self.bundle.join(ADMITTED_FILE).exists()
    }

    pub(super) fn may_proceed(&self) -> bool {
        self.bundle.join(PROCEED_FILE).exists()
    }

    pub(super) fn state_copy(&self) -> io::Result<Option<StateCopy>> {
        StateCopy::read(&self.bundle)
    }

    pub(super) fn successor(&self) -> Option<SocketAddr> {
        fs::read_to_string(self.bundle.join(SUCCESSOR_FILE)).ok()?.parse().ok()
    }
}

/// Makes the launch of a `[program]` start the supervisor. Leaves other launches unchanged.
pub(crate) fn wrap(
    launch: &mut Launch,
    plan: &Plan,
    start: Start,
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
    app_dir.extend(recipe.content_directory());
    launch.read_write.extend(start.trial_copy.clone());
    let public_url = binding.route.as_ref().and_then(|route| route.public_url.as_ref());
    let public_host = public_url.map(|url| url.parts().1.to_owned());
    let health_host = program.health.host.as_ref().map(|host| host.to_string()).or(public_host);
    let served_names = binding.public_names().into_iter().filter(|public| !public.is_redirected);
    let trial_isolation = if start.opens_trial { None } else { Isolation::of(&binding.workload) };
    let config = Config {
        program,
        app: app_dir,
        state: recipe.state.as_ref().map(|_| binding.state_root().as_path().to_owned()),
        needs_lease: recipe.needs_write_lease(),
        start,
        trial_isolation,
        health_host,
        host_names: served_names.map(|public| public.name).collect(),
        has_network: binding.workload.network != Network::None,
        bundle: bundle.to_owned(),
        lease_release_timeout: Duration::from_secs(binding.deadlines.letting_go.into()),
        worker_stop_time: recipe.worker_stop_time(),
    };
    launch.executable = helper_path.canonicalize()?;
    launch.executable_digest = crate::release::digest(&launch.executable)?;
    launch.arguments = vec![super::SUBCOMMAND.to_owned(), serde_json::to_string(&config)?];
    Ok(())
}
