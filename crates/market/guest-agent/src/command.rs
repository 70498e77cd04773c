//! The command lines of the programs that run in a rented VM. They are links to one executable.

use crate::{Agent, dumbpipe, opentunnel, reporter, secrets, start_service};
use clap::Parser;
use runtime::{BoxError, Shutdown, TaskSet, logging};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// Replaces `/` as the root of the guest's files, so that the programs can run outside a VM.
const ROOT_VARIABLE: &str = "SOCIALWEB_GUEST_ROOT";
/// How long `login` and `token` wait for an unavailable bidder.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Connects this VM to the bidder that hosts it
#[derive(Parser)]
#[command(name = "socialweb-guest-agent", version)]
enum Command {
    /// Report the VM's address and host key, and run the features configured in /etc/socialweb-guest-agent
    Run,
    /// Log in to the bidder, and store the login token
    Login,
    /// Print a JWT that identifies this VM
    Token {
        /// An audience that the VM's requester has granted, such as api://NAME?actx=ID
        audience: String,
    },
    /// Report the URL of a tunnel to the VM's requester. Only the first report for a tag has an effect
    ReportUrl {
        /// The tunnel's tag
        tag: String,
        /// Its HTTPS URL
        url: String,
    },
    /// Wait until the VM's secret files are written
    WaitSecrets,
    /// Download and verify the guest tools that the requester has asked for
    InstallTools,
}

/// Runs a guest program if this process was started under its name, and returns its exit code.
pub fn run_if_invoked() -> Option<ExitCode> {
    let program = PathBuf::from(std::env::args_os().next()?);
    let root = std::env::var_os(ROOT_VARIABLE).map_or_else(|| PathBuf::from("/"), PathBuf::from);
    let result = match program.file_name()?.to_str()? {
        "socialweb-guest-agent" => block_on("info", run(Command::parse(), &root)),
        // Scripts parse the output of this program, so it logs only errors and failed connections.
        "dumbpipe" => {
            block_on("error,links::dumbpipe=warn,guest_agent=warn", dumbpipe::run(dumbpipe::Command::parse(), &root))
        }
        "opentunnel" => block_on("info", opentunnel::run(opentunnel::Command::parse())),
        _ => return None,
    };
    Some(result.map_or_else(
        |error| {
            eprintln!("error: {}", runtime::error_chain(&*error));
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    ))
}

fn block_on(default_log_filter: &str, work: impl Future<Output = Result<(), BoxError>>) -> Result<(), BoxError> {
    let filter = std::env::var(logging::FILTER_VARIABLE).ok().filter(|filter| !filter.is_empty());
    logging::init(logging::Format::Human, filter.as_deref().unwrap_or(default_log_filter))?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let result = runtime.block_on(work);
    // A blocking read of standard input or of a terminal must not delay the exit.
    runtime.shutdown_background();
    result
}

async fn run(command: Command, root: &Path) -> Result<(), BoxError> {
    let agent = Agent::open(root)?;
    match command {
        Command::Run => {
            let shutdown = Shutdown::new();
            shutdown.trigger_on_signals()?;
            let mut tasks = TaskSet::new(shutdown);
            start_service(&agent, &mut tasks);
            Ok(tasks.join(SHUTDOWN_TIMEOUT).await?)
        }
        Command::Login => Ok(with_timeout(agent.control_plane().log_in()).await??),
        Command::ReportUrl { tag, url } => Ok(reporter::report_url(&agent, &tag, &url).await?),
        Command::Token { audience } => {
            let token = with_timeout(agent.control_plane().token(&audience)).await??;
            Ok(writeln!(io::stdout(), "{}", token.expose())?)
        }
        Command::InstallTools => crate::tools::install(&agent).await,
        Command::WaitSecrets => Ok(secrets::wait_until_written(&agent).await?),
    }
}

async fn with_timeout<T>(work: impl Future<Output = T>) -> Result<T, String> {
    let result = tokio::time::timeout(COMMAND_TIMEOUT, work).await;
    result.map_err(|_| format!("cannot log in to the bidder within {} s", COMMAND_TIMEOUT.as_secs()))
}
