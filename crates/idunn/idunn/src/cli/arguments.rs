//! The arguments of `idunn`.
//!
//! A target is a service or static site. Its recipe, in the repository, says how to build and run it; its binding is
//! the operator's configuration on this host. The write lease lets one process at a time write the service's data, and
//! a state generation is a version of that data's format. A carried file is a host file that is copied into a static
//! site. Odin is the discovery service, which reports readiness.

pub(crate) use super::init::Init;
use super::{CommandError, Result, backup, env, receive, reports, restore, run};
use crate::config::bindings::host_name;
use crate::daemon::{self, Drivers, NginxOptions};
use crate::system::paths::Paths;
use clap::{Args, Parser, Subcommand, ValueEnum};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Deploys services and static sites from Git to this host.
#[derive(Parser)]
#[command(name = "idunn", version, arg_required_else_help = true)]
pub(crate) struct Arguments {
    /// Prefix for `etc/idunn`, `var/lib/idunn` and `run/idunn`
    ///
    /// It does not apply to the paths in bindings or to their defaults under `/srv`, `/etc/gamecult` and
    /// `/var/lib/gamecult`.
    #[arg(long, global = true, env = "IDUNN_ROOT", default_value = "/", value_name = "DIRECTORY")]
    root: PathBuf,
    /// Name of this host, matched against `placement.nodes` in bindings [default: the host name]
    #[arg(long, global = true, env = "IDUNN_NODE", value_name = "NAME")]
    pub(crate) node: Option<String>,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t)]
    pub(crate) output: Output,
    /// Select the root by the daemon's state file, `ROOT/var/lib/idunn/control.cc`
    #[arg(long, global = true, value_name = "FILE")]
    state_store: Option<PathBuf>,
    /// The subcommand.
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// Human-readable text.
    #[default]
    Human,
    /// JSON.
    Json,
}

/// The subcommand.
#[derive(Subcommand)]
pub(crate) enum Command {
    /// Run the daemon
    Serve(Box<Serve>),
    /// Build and deploy a target
    ///
    /// Prints the deployment's progress. Exits with 0 on success and 1 on failure. Exits with 3 if the deployment is
    /// still running at the timeout, or if the release keeps crashing with the write lease. Does nothing if the source,
    /// recipe, binding, secrets and carried file are unchanged.
    Up(Up),
    /// Stop a service until the next `idunn up`
    ///
    /// Stops accepting connections and datagrams, drains open connections, revokes the write lease and stops the
    /// process. State and releases are kept; `idunn-provision remove` deletes them.
    Down(Change),
    /// Show the status of targets and their deployments
    Status {
        /// Show the details of this target
        target: Option<String>,
        /// Probe every process, and show its readiness, capabilities and dependencies
        #[arg(long)]
        incarnations: bool,
        /// Show one queued, running or finished request, such as a deployment
        #[arg(long = "command", value_name = "ID", conflicts_with_all = ["target", "incarnations"])]
        request: Option<String>,
    },
    /// Cancel a deployment that has not begun to take over from the running release
    Cancel(DeploymentSelector),
    /// Abandon a stuck deployment and restore the previous release
    Expire(Expire),
    /// Return to the previous release; for a service, it must use the same state generation
    Rollback(Change),
    /// Validate recipes and bindings without a daemon
    Validate {
        /// Files, or directories of `*.toml` files [default: this host's bindings]
        files: Vec<PathBuf>,
        /// Validate this recipe
        #[arg(long, value_name = "FILE", conflicts_with = "files")]
        recipe: Option<PathBuf>,
        /// Check that this binding admits the recipe
        #[arg(long, value_name = "FILE", requires = "recipe", conflicts_with = "files")]
        binding: Option<PathBuf>,
    },
    /// List open incidents
    Incidents {
        /// Include closed incidents
        #[arg(long)]
        all: bool,
    },
    /// Print the logs of a target's last build and of its service
    Logs(Logs),
    /// Diagnose problems on this host and suggest fixes
    Doctor(DriverOptions),
    /// Replace the process of a service with a new one of the same release, with the current variables and secrets
    Restart(Change),
    /// Write a recipe and a binding for a Python, Node, Rust, Go, PHP or static repository
    Init(Box<Init>),
    /// Run Odin as a managed service; the recipe from `idunn init --odin` starts this
    Odin,
    /// Run a command in the sandbox of a service's running release
    ///
    /// The command gets the program's variables, secrets, working directory and state, and a terminal if this command
    /// has one. It is stopped with the program. While the program is down or crashing, the command holds the write
    /// lease itself. Exits with the command's exit code.
    Run(run::Run),
    /// Back up a service's state, or list or delete its snapshots
    ///
    /// A running service is restarted for the backup, with the same write pause as in a deployment. The command first
    /// waits for running jobs, unless `--no-wait` is given.
    Backup(backup::Backup),
    /// Replace a service's state with a snapshot, and keep the replaced state as another
    ///
    /// The recipe's `before_release` runs on the restored state. On a new host, restore before the first `idunn up`.
    Restore(restore::Restore),
    /// List the signed reports that allowed a target's deployments; `--output json` includes their bytes
    Reports(reports::Reports),
    /// Apply a changed binding, variables and secrets to the commit in service
    ///
    /// Unlike `idunn up`, it selects no new commit, so it does not undo a rollback. It starts a service that is down.
    Apply(Change),
    /// Change the variables and secrets of a program; `idunn apply` then applies them
    #[command(subcommand)]
    Env(env::Env),
    /// Accept a `git push` over SSH and deploy it; this is the forced command of a key in `authorized_keys`
    Receive(receive::Receive),
}

/// `idunn up`
#[derive(Debug, Args)]
pub(crate) struct Up {
    /// A target, or `profile:NAME` for the profile's undeployed targets in dependency order
    pub(crate) selector: String,
    /// Deploy the target even if nothing has changed
    #[arg(long)]
    pub(crate) again: bool,
    /// Queue the request and return immediately
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// How long to wait for the result; the deployment continues afterwards
    #[arg(long, default_value_t = 1800, value_name = "SECONDS")]
    pub(crate) timeout_seconds: u64,
    /// Name to record as the requester [default: the current user]
    #[arg(long, value_name = "NAME")]
    pub(crate) requested_by: Option<String>,
}

/// `idunn apply`, `idunn rollback`, `idunn restart` and `idunn down`
#[derive(Debug, Args)]
pub(crate) struct Change {
    /// The target
    pub(crate) target: String,
    /// Queue the request and return immediately
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// How long to wait for the result
    #[arg(long, default_value_t = 300, value_name = "SECONDS")]
    pub(crate) timeout_seconds: u64,
    /// Name to record as the requester [default: the current user]
    #[arg(long, value_name = "NAME")]
    pub(crate) requested_by: Option<String>,
}

/// Selects the deployment for `idunn cancel` and `idunn expire`.
#[derive(Debug, Args)]
pub(crate) struct DeploymentSelector {
    /// A deployment ID from `idunn up` or `idunn status`, or a target name
    pub(crate) deployment: String,
    /// Name to record as the requester [default: the current user]
    #[arg(long, value_name = "NAME")]
    pub(crate) requested_by: Option<String>,
}

/// `idunn expire`
#[derive(Debug, Args)]
pub(crate) struct Expire {
    /// The deployment to abandon.
    #[command(flatten)]
    pub(crate) order: DeploymentSelector,
    /// Restore the old release even if the new one may have written incompatible state
    #[arg(long)]
    pub(crate) accept_writes: bool,
}

/// `idunn logs`
#[derive(Debug, Args)]
pub(crate) struct Logs {
    /// The target
    pub(crate) target: String,
    /// Keep printing new output
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Print only the build log
    #[arg(long, conflicts_with = "service")]
    pub(crate) build: bool,
    /// Print only the service log
    #[arg(long)]
    pub(crate) service: bool,
    /// Maximum amount to print from the end of each log
    #[arg(long, default_value_t = 64, value_name = "KIBIBYTES")]
    pub(crate) most: usize,
}

/// Host settings for the workload and route drivers.
#[derive(Debug, Args)]
pub(crate) struct DriverOptions {
    /// Path of the `idunn-keeper` helper [default: in the directory of this executable]
    #[arg(long, env = "IDUNN_KEEPER", value_name = "FILE")]
    pub(crate) keeper: Option<PathBuf>,
    /// Main configuration file of nginx
    #[arg(long, env = "IDUNN_NGINX_CONFIGURATION", default_value = "/etc/nginx/nginx.conf", value_name = "FILE")]
    pub(crate) nginx_configuration: PathBuf,
    /// PID file of nginx
    #[arg(long, env = "IDUNN_NGINX_PID_FILE", default_value = "/run/nginx.pid", value_name = "FILE")]
    pub(crate) nginx_pid_file: PathBuf,
    /// File to which nginx logs route errors
    #[arg(long, env = "IDUNN_NGINX_ERROR_LOG", default_value = "/var/log/nginx/error.log", value_name = "FILE")]
    pub(crate) nginx_error_log: PathBuf,
}

/// `idunn serve`
#[derive(Debug, Args)]
pub(crate) struct Serve {
    /// Serve `/healthz`, `/metrics`, `/catalogue` and the fleet documents on this address. They are unauthenticated, so
    /// use a loopback or private address. Signed webhooks arrive at `/hooks/TARGET`
    #[arg(long, env = "IDUNN_LISTEN", value_name = "ADDRESS")]
    pub(crate) listen: Option<SocketAddr>,
    /// Host settings for the drivers.
    #[command(flatten)]
    pub(crate) host: DriverOptions,
    /// Interval for polling for new requests
    #[arg(long, default_value_t = 250, value_name = "MILLISECONDS", value_parser = clap::value_parser!(u64).range(10..))]
    pub(crate) notice_millis: u64,
    /// Interval for rechecking idle targets
    #[arg(long, default_value_t = 60, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) look_again_seconds: u64,
    /// Time between SIGTERM and SIGKILL when stopping a process
    #[arg(long, default_value_t = 30, value_name = "SECONDS")]
    pub(crate) stop_grace_seconds: u64,
    /// Maximum number of concurrent builds
    #[arg(long, default_value_t = 1, value_name = "COUNT")]
    pub(crate) builds: usize,
    /// Maximum number of queued builds
    #[arg(long, default_value_t = 256, value_name = "COUNT")]
    pub(crate) builds_waiting: usize,
    /// Maximum size of an external input
    #[arg(long, default_value_t = 2048, value_name = "MEBIBYTES")]
    pub(crate) most_input: u64,
    /// Number of build logs to keep
    #[arg(long, default_value_t = 100, value_name = "COUNT")]
    pub(crate) retain_logs: usize,
    /// Number of past deployments, restarts and incidents to keep
    #[arg(long, default_value_t = 500, value_name = "COUNT")]
    pub(crate) retain_history: usize,
    /// Log filter: a level, or `level,module=level`
    #[arg(long, env = "IDUNN_LOG", default_value = "info", value_name = "FILTER")]
    pub(crate) log: String,
    /// Log format: `human` or `json`
    #[arg(long, env = "IDUNN_LOG_FORMAT", default_value = "human", value_name = "FORMAT")]
    pub(crate) log_format: runtime::logging::Format,
}

impl Arguments {
    /// Returns the root that `--root` and `--state-store` select.
    ///
    /// The state file cannot be elsewhere, because `idunn-provision` finds it by the root to check that a target is down.
    pub(super) fn root(&self) -> Result<PathBuf> {
        let Some(store) = &self.state_store else { return Ok(self.root.clone()) };
        let store = std::path::absolute(store)?;
        let store_below = |root: &Path| Paths::below(root).state.join("control.cc");
        let expected = std::path::absolute(store_below(&self.root))?;
        if store == expected {
            return Ok(self.root.clone());
        }
        if self.root == Path::new("/")
            && let Some(implied) = store.ancestors().find(|ancestor| store_below(ancestor) == store)
        {
            return Ok(implied.to_owned());
        }
        Err(CommandError::Other(format!(
            "`--state-store` must be `var/lib/idunn/control.cc` below the root: omit it to use {} \
             (see docs/idunn/upstream.md)",
            expected.display()
        )))
    }

    pub(super) fn node(&self) -> String {
        self.node.clone().unwrap_or_else(host_name)
    }
}

impl DriverOptions {
    /// Locates `idunn-keeper`, the helper executable that monitors services and proxies their traffic.
    pub(super) fn keeper_path(&self) -> Result<PathBuf> {
        let default_path = || Ok(std::env::current_exe()?.with_file_name("idunn-keeper"));
        let keeper = self.keeper.clone().map_or_else(default_path, Ok::<_, CommandError>)?;
        if keeper.is_file() {
            return Ok(keeper);
        }
        let keeper = keeper.display();
        Err(CommandError::Other(format!("{keeper} is missing: install it next to `idunn`, or pass `--keeper`")))
    }

    /// Creates the drivers. Fails if `idunn-keeper` is missing.
    pub(crate) fn drivers(&self, paths: Paths) -> std::result::Result<Drivers, String> {
        let keeper = self.keeper_path().map_err(|error| runtime::error_chain(&error))?;
        Ok(Drivers::new(paths, keeper, self.nginx_options()))
    }

    pub(super) fn nginx_options(&self) -> NginxOptions {
        NginxOptions {
            configuration: self.nginx_configuration.clone(),
            pid_file: self.nginx_pid_file.clone(),
            error_log: self.nginx_error_log.clone(),
        }
    }
}

impl Serve {
    pub(super) fn into_options(self, paths: Paths, node: Option<String>) -> Result<daemon::Options> {
        Ok(daemon::Options {
            paths,
            node: node.unwrap_or_else(host_name),
            keeper: self.host.keeper_path()?,
            nginx: self.host.nginx_options(),
            listen: self.listen,
            notice: Duration::from_millis(self.notice_millis),
            resync_interval: Duration::from_secs(self.look_again_seconds),
            stop_grace: Duration::from_secs(self.stop_grace_seconds),
            max_concurrent_builds: self.builds.max(1),
            max_queued_builds: self.builds_waiting,
            max_input_bytes: self.most_input << 20,
            retain_logs: self.retain_logs.max(1),
            retain_history: self.retain_history.max(1),
        })
    }
}
