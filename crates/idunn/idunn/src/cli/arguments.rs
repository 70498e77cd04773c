//! The arguments of `idunn`.

pub use super::init::Init;
use super::{CommandError, Result};
use crate::bindings::this_node;
use crate::paths::Paths;
use crate::service::{self, Drivers, NginxOptions};
use clap::{Args, Parser, Subcommand, ValueEnum};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// Decides which incarnation of each service on this host runs, writes and takes traffic.
#[derive(Debug, Parser)]
#[command(name = "idunn", version, arg_required_else_help = true)]
pub struct Arguments {
    /// Directory below which `etc/idunn`, `var/lib/idunn` and `run/idunn` are
    ///
    /// Nothing else is: what a binding names or takes for granted, as in `/srv`, `/etc/gamecult` and `/var/lib/gamecult`,
    /// stays where the binding says.
    #[arg(long, global = true, env = "IDUNN_ROOT", default_value = "/", value_name = "DIRECTORY")]
    pub root: PathBuf,
    /// What this host is called in `placement.nodes` of bindings; its host name if absent
    #[arg(long, global = true, env = "IDUNN_NODE", value_name = "NAME")]
    pub node: Option<String>,
    /// How answers are written
    #[arg(short, long, global = true, value_enum, default_value_t)]
    pub output: Output,
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// How answers are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// For people.
    #[default]
    Human,
    /// For programs.
    Json,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Serve all targets: the daemon
    Serve(Box<Serve>),
    /// Build the selected source of a target and put it in the place of what runs
    ///
    /// Follows the deployment and ends with 0 when the release is admitted, 1 when it is not, and 3 when the time to wait
    /// is over while the deployment goes on. It also ends with 3 when a release keeps crashing with the write lease.
    /// Nothing is done if the source, the recipe, the binding, the secrets and the carried file are unchanged.
    Up(Up),
    /// End a service, and leave it so until the next `idunn up`
    ///
    /// Its connections are served to the end and no more come, and datagrams find nobody; then it gives up writing and
    /// ends. Its state and releases stay; `idunn-provision remove` removes them.
    Down(Change),
    /// Say what runs, what is under way, and what is waited for
    Status {
        /// One target, with everything that is known of it
        target: Option<String>,
        /// Ask every process what it is, and say what is expected, present and ready, and who provides what
        #[arg(long)]
        incarnations: bool,
    },
    /// Call off a deployment that has taken nothing from what runs
    Cancel(Order),
    /// Give up a deployment that does not get on, and go back to what ran before
    Expire(Expire),
    /// Return to the previous release; for a service, it must use the same state generation
    Rollback(Change),
    /// Check recipes and bindings without a daemon; all bindings of this host if no file is named
    Validate {
        /// Files, or directories with `*.toml`
        files: Vec<PathBuf>,
    },
    /// List what needs an operator
    Incidents {
        /// Those that are closed, too
        #[arg(long)]
        all: bool,
    },
    /// Print what the last build and the running service of a target said
    Logs(Logs),
    /// Say what is wrong on this host, and what helps
    Doctor(Host),
    /// Replace the process of a service with a new one of the same release
    Restart(Change),
    /// Write a recipe and a binding for a Python, Node, Rust or static repository
    Init(Box<Init>),
    /// Run Odin as a managed service; the recipe from `idunn init --odin` starts this
    Odin,
}

/// `idunn up`
#[derive(Debug, Args)]
pub struct Up {
    /// A target, or `profile:NAME` for all targets of a profile that are not there yet, providers first
    pub selector: String,
    /// Deploy the target even if nothing has changed
    #[arg(long)]
    pub again: bool,
    /// Order it, and do not wait
    #[arg(long)]
    pub no_wait: bool,
    /// How long to wait; the deployment itself has the deadlines of its binding
    #[arg(long, default_value_t = 1800, value_name = "SECONDS")]
    pub timeout_seconds: u64,
    /// Who asks for it, for the record
    #[arg(long, value_name = "NAME")]
    pub requested_by: Option<String>,
}

/// `idunn rollback` and `idunn down`
#[derive(Debug, Args)]
pub struct Change {
    /// The target
    pub target: String,
    /// Order it, and do not wait
    #[arg(long)]
    pub no_wait: bool,
    /// How long to wait
    #[arg(long, default_value_t = 300, value_name = "SECONDS")]
    pub timeout_seconds: u64,
    /// Who asks for it, for the record
    #[arg(long, value_name = "NAME")]
    pub requested_by: Option<String>,
}

/// An order about a deployment.
#[derive(Debug, Args)]
pub struct Order {
    /// The deployment, as `idunn up` and `idunn status` name it, or its target
    pub deployment: String,
    /// Who orders it, for the record
    #[arg(long, value_name = "NAME")]
    pub requested_by: Option<String>,
}

/// `idunn expire`
#[derive(Debug, Args)]
pub struct Expire {
    /// What to give up.
    #[command(flatten)]
    pub order: Order,
    /// Go back even if the new process may have written what the old release does not understand
    #[arg(long)]
    pub accept_writes: bool,
}

/// `idunn logs`
#[derive(Debug, Args)]
pub struct Logs {
    /// The target
    pub target: String,
    /// Go on printing what comes
    #[arg(short, long)]
    pub follow: bool,
    /// Only what the last build said
    #[arg(long, conflicts_with = "service")]
    pub build: bool,
    /// Only what the service said
    #[arg(long)]
    pub service: bool,
    /// How much of the end of each log is printed
    #[arg(long, default_value_t = 64, value_name = "KIBIBYTES")]
    pub most: usize,
}

/// What drivers have to know of this host.
#[derive(Debug, Args)]
pub struct Host {
    /// The program that stays with services while the daemon is restarted; `idunn-keeper` beside this one if absent
    #[arg(long, env = "IDUNN_KEEPER", value_name = "FILE")]
    pub keeper: Option<PathBuf>,
    /// The main configuration of nginx
    #[arg(long, env = "IDUNN_NGINX_CONFIGURATION", default_value = "/etc/nginx/nginx.conf", value_name = "FILE")]
    pub nginx_configuration: PathBuf,
    /// Where nginx says which process it is
    #[arg(long, env = "IDUNN_NGINX_PID_FILE", default_value = "/run/nginx.pid", value_name = "FILE")]
    pub nginx_pid_file: PathBuf,
    /// Where nginx writes the errors of routes
    #[arg(long, env = "IDUNN_NGINX_ERROR_LOG", default_value = "/var/log/nginx/error.log", value_name = "FILE")]
    pub nginx_error_log: PathBuf,
}

/// `idunn serve`
#[derive(Debug, Args)]
pub struct Serve {
    /// Tell health at `/healthz`, metrics at `/metrics` and incarnations at `/catalogue` there; a loopback address, since
    /// anybody may ask
    #[arg(long, env = "IDUNN_LISTEN", value_name = "ADDRESS")]
    pub listen: Option<SocketAddr>,
    /// What it finds on this host.
    #[command(flatten)]
    pub host: Host,
    /// How soon orders are noticed
    #[arg(long, default_value_t = 250, value_name = "MILLISECONDS", value_parser = clap::value_parser!(u64).range(10..))]
    pub notice_millis: u64,
    /// How often each target is looked at though nothing happened
    #[arg(long, default_value_t = 60, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    pub look_again_seconds: u64,
    /// How long a process may take to end before it is killed
    #[arg(long, default_value_t = 30, value_name = "SECONDS")]
    pub stop_grace_seconds: u64,
    /// Builds at the same time
    #[arg(long, default_value_t = 1, value_name = "COUNT")]
    pub builds: usize,
    /// Builds that may wait
    #[arg(long, default_value_t = 256, value_name = "COUNT")]
    pub builds_waiting: usize,
    /// How long a fetched input may be
    #[arg(long, default_value_t = 2048, value_name = "MEBIBYTES")]
    pub most_input: u64,
    /// Logs of builds that are kept
    #[arg(long, default_value_t = 100, value_name = "COUNT")]
    pub retain_logs: usize,
    /// Deployments, restarts and incidents that are remembered
    #[arg(long, default_value_t = 500, value_name = "COUNT")]
    pub retain_history: usize,
    /// What is logged: a level, or `level,part=level`
    #[arg(long, env = "IDUNN_LOG", default_value = "info", value_name = "FILTER")]
    pub log: String,
    /// How it is logged: `human` or `json`
    #[arg(long, env = "IDUNN_LOG_FORMAT", default_value = "human", value_name = "FORMAT")]
    pub log_format: runtime::logging::Format,
}

impl Arguments {
    pub(super) fn paths(&self) -> Paths {
        Paths::below(&self.root)
    }

    pub(super) fn node(&self) -> String {
        self.node.clone().unwrap_or_else(this_node)
    }
}

impl Host {
    /// The program that outlives the daemon.
    pub(super) fn keeper(&self) -> Result<PathBuf> {
        let beside = || Ok(std::env::current_exe()?.with_file_name("idunn-keeper"));
        let keeper = self.keeper.clone().map_or_else(beside, Ok::<_, CommandError>)?;
        if keeper.is_file() {
            return Ok(keeper);
        }
        let keeper = keeper.display();
        Err(CommandError::Other(format!("{keeper} is missing: install it beside `idunn`, or name it with `--keeper`")))
    }

    /// The drivers of this host, or why there are none.
    pub(crate) fn drivers(&self, paths: Paths) -> std::result::Result<Drivers, String> {
        let keeper = self.keeper().map_err(|error| runtime::error_chain(&error))?;
        Ok(Drivers::new(paths, keeper, self.nginx()))
    }

    pub(super) fn nginx(&self) -> NginxOptions {
        NginxOptions {
            configuration: self.nginx_configuration.clone(),
            pid_file: self.nginx_pid_file.clone(),
            error_log: self.nginx_error_log.clone(),
        }
    }
}

impl Serve {
    pub(super) fn start_log(&self) -> std::result::Result<(), runtime::logging::Error> {
        runtime::logging::init(self.log_format, &self.log)
    }

    pub(super) fn into_options(self, paths: Paths, node: Option<String>) -> Result<service::Options> {
        Ok(service::Options {
            paths,
            node: node.unwrap_or_else(this_node),
            keeper: self.host.keeper()?,
            nginx: self.host.nginx(),
            listen: self.listen,
            notice: Duration::from_millis(self.notice_millis),
            look_again: Duration::from_secs(self.look_again_seconds),
            stop_grace: Duration::from_secs(self.stop_grace_seconds),
            builds_at_once: self.builds.max(1),
            builds_waiting: self.builds_waiting,
            most_input_bytes: self.most_input << 20,
            retain_logs: self.retain_logs.max(1),
            retain_history: self.retain_history.max(1),
        })
    }
}
