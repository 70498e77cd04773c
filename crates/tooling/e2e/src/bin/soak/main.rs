//! `cargo xtask soak`: accounts use a gateway at random, while its processes are killed and frozen and its disks fill up.
//!
//! The servers are processes of the real program, and the nodes are simulated. `docs/internals/soak.md` describes the
//! steps, the faults and the checks.

mod account;
mod application;
mod atproto_network;
mod backups;
mod balancer;
mod contracts;
mod deployment;
mod disk;
mod faults;
mod gateway;
mod growth;
mod images;
mod infra;
mod injector;
mod invariants;
mod journal;
mod moments;
mod namespace;
mod preview;
mod privacy;
mod process;
mod project;
mod records;
mod repository_locks;
mod run;
mod samples;
mod sharing;
mod steps;
mod stream;
mod totals;

use anyhow::{Context, Result, ensure};
use clap::{Args, Parser, Subcommand, ValueEnum};
use std::path::PathBuf;
use std::process::{Command, ExitCode};

/// A run of this length must take each kind of step.
const LONG_RUN_MINUTES: u32 = 10;

#[derive(Parser)]
#[command(bin_name = "cargo xtask soak", about = "Run a gateway under random use and faults. Needs root")]
#[command(
    after_help = "As the first flag, `--release` runs a release build, and `--prebuilt DIR` the programs in DIR."
)]
struct Arguments {
    #[command(flatten)]
    options: Options,
    #[command(subcommand)]
    role: Option<Role>,
}

#[derive(Args, Clone)]
struct Options {
    /// The duration of the steps and faults. The last recovery and the checks take longer
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1440))]
    minutes: u32,
    /// Selects the steps and the faults, but not their timing [default: a random one]
    #[arg(long)]
    seed: Option<u64>,
    /// The number of accounts that take steps in each deployment
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=32))]
    accounts: u32,
    /// Run only this deployment [default: both, side by side]
    #[arg(long)]
    store: Option<StoreKind>,
    /// Inject only this kind of fault
    #[arg(long)]
    faults: Option<faults::Focus>,
    /// Fail if a deployment has had fewer faults [default: one for every three minutes, or 0 with `--faults none`]
    #[arg(long, value_name = "N")]
    min_faults: Option<u64>,
    /// Fail if a deployment has had fewer contracts [default: one for each minute]
    #[arg(long, value_name = "N")]
    min_contracts: Option<u64>,
    /// The program that runs all servers, such as a release build [default: the debug build]
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// The program that runs the replicas, such as an earlier release. Their clusters then rent all nodes
    #[arg(long, value_name = "FILE")]
    gateway_program: Option<PathBuf>,
}

impl Options {
    fn is_scripted(&self) -> bool {
        self.faults == Some(faults::Focus::Each)
    }

    /// Whether the run begins with a long pause of all replicas, which an earlier release blames on the nodes.
    fn pauses_replicas(&self) -> bool {
        let has_all_faults = self.is_scripted() || (self.faults.is_none() && self.minutes > 1);
        has_all_faults && self.gateway_program.is_none()
    }

    /// Whether a long pause of PostgreSQL follows that of the replicas. It would make the script too long.
    fn pauses_store(&self) -> bool {
        self.pauses_replicas() && !self.is_scripted()
    }

    /// Whether the accounts take each kind of step before any random one.
    fn takes_each_step(&self) -> bool {
        self.is_scripted() || self.minutes >= LONG_RUN_MINUTES
    }

    /// The handles of the accounts that take steps.
    fn tenant_handles(&self) -> Vec<String> {
        (1..=self.accounts).map(|number| format!("tenant{number}.test")).collect()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum StoreKind {
    /// Two replicas on PostgreSQL, which host the link relay
    Postgres,
    /// One server on the embedded store, and a separate link relay
    Embedded,
}

impl StoreKind {
    fn name(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::Embedded => "embedded",
        }
    }
}

/// The child processes that this program runs as.
#[derive(Subcommand)]
enum Role {
    #[command(hide = true)]
    Deployment { store: StoreKind, seed: u64 },
    #[command(hide = true)]
    AtprotoNetwork { directory: PathBuf },
}

fn main() -> Result<ExitCode> {
    let Arguments { options, role } = Arguments::parse();
    match role {
        None => run_deployments(&options),
        Some(Role::Deployment { store, seed }) => run::run(&options, store, seed),
        Some(Role::AtprotoNetwork { directory }) => {
            atproto_network::serve(&directory, &options.tenant_handles()).map(|never| match never {})
        }
    }
}

/// Runs each deployment in a process and in namespaces of its own.
fn run_deployments(options: &Options) -> Result<ExitCode> {
    ensure!(options.minutes == 1 || !options.is_scripted(), "`--faults each` has a fixed length; remove --minutes");
    ensure!(rustix::process::geteuid().is_root(), "the soak creates namespaces and file systems; run it as root");
    for (flag, program) in [("--program", &options.program), ("--gateway-program", &options.gateway_program)] {
        if let Some(program) = program {
            let output = Command::new(program).arg("--version").output();
            let output = output.with_context(|| format!("cannot run {}, the value of {flag}", program.display()))?;
            let is_the_program = output.stdout.starts_with(b"socialweb-computer ");
            ensure!(is_the_program, "{flag} must be a build of socialweb-computer, but is {}", program.display());
        }
    }
    let seed = options.seed.unwrap_or_else(|| rand::random::<u32>().into());
    println!("seed {seed}");
    let stores = options.store.map_or(vec![StoreKind::Postgres, StoreKind::Embedded], |store| vec![store]);
    let mut children = Vec::new();
    for store in stores {
        let mut command = namespace::command()?;
        command.args(std::env::args_os().skip(1)).args(["deployment", store.name(), &seed.to_string()]);
        children.push(command.spawn().context("cannot run unshare")?);
    }
    let mut code = ExitCode::SUCCESS;
    for mut child in children {
        if !child.wait()?.success() {
            code = ExitCode::FAILURE;
        }
    }
    Ok(code)
}
