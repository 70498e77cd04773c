//! What the programs say: one module per command.

pub mod arguments;
mod doctor;
mod follow;
mod init;
mod logs;
mod orders;
mod profile;
mod status;
mod trouble;
pub mod validate;

use crate::bindings::{BindingError, Bindings};
use crate::document::Problems;
use crate::odin::OrderError;
use crate::service::{self, Drivers, NginxOptions, ServeError};
use crate::source::SourceError;
use crate::store::{Control, History, Incidents, Releases, StoreError};
use arguments::{Arguments, Command, Output};
use idunn_promotion::{Kind, Refused};
use idunn_runtime::{Name, ParseNameError};
use std::io::{self, Write};
use std::process::ExitCode;
use validate::Format;

/// What the caller's shell sees of a command that did not do what it was asked for.
pub const FAILED: u8 = 1;
/// What it sees when `idunn up` stopped to wait, while the deployment goes on.
pub const UNDER_WAY: u8 = 3;

/// Why a command did not do what it was asked for.
#[derive(Debug, thiserror::Error)]
enum CommandError {
    #[error(transparent)]
    Binding(#[from] BindingError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Refused(#[from] Refused),
    #[error(transparent)]
    Name(#[from] ParseNameError),
    #[error(transparent)]
    Serve(#[from] ServeError),
    #[error(transparent)]
    Order(#[from] OrderError),
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    Recipe(#[from] Problems),
    #[error("{0}")]
    Other(String),
    #[error("cannot write what was asked for")]
    Output(#[source] io::Error),
    #[error(transparent)]
    System(#[from] io::Error),
}

type Result<T> = std::result::Result<T, CommandError>;

/// Runs `idunn` with these arguments.
#[must_use]
pub fn run(arguments: Arguments) -> ExitCode {
    match dispatch(arguments) {
        Ok(code) => ExitCode::from(code),
        // Whoever reads has enough.
        Err(CommandError::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {}", runtime::error_chain(&error));
            ExitCode::from(FAILED)
        }
    }
}

fn dispatch(arguments: Arguments) -> Result<u8> {
    let json = arguments.output == Output::Json;
    let paths = arguments.paths();
    let nginx = NginxOptions { configuration: "".into(), pid_file: "".into(), error_log: "".into() };
    let records = Records {
        built: Releases::new(&paths.state),
        // Commands only read what services said, which needs neither a keeper nor nginx.
        drivers: Drivers::new(paths.clone(), "".into(), nginx),
        control: Control::new(&paths.state),
        history: History::new(&paths.state, usize::MAX),
        incidents: Incidents::new(&paths.state, usize::MAX),
        bindings: Bindings::new(paths.bindings(), arguments.node()),
        paths,
    };
    match arguments.command {
        Command::Serve(options) => {
            options.start_log().map_err(|error| CommandError::Other(error.to_string()))?;
            match service::serve(options.into_options(records.paths, arguments.node)?)? {}
        }
        Command::Up(up) => orders::up(&records, &up),
        Command::Down(down) => orders::change_to(Kind::Down, &records, &down),
        Command::Rollback(back) => orders::change_to(Kind::Rollback, &records, &back),
        Command::Restart(restart) => orders::change_to(Kind::Restart, &records, &restart),
        Command::Init(options) => init::init(&records, &arguments.root, &options),
        Command::Odin => crate::odin::server::run(&records.paths.topology())
            .map(|()| 0)
            .map_err(|error| CommandError::Other(runtime::error_chain(&*error))),
        Command::Cancel(order) => orders::cancel(&records, &order),
        Command::Expire(order) => orders::expire(&records, &order),
        Command::Status { target, incarnations } => status::status(&records, target.as_deref(), incarnations, json),
        Command::Incidents { all } => status::incidents(&records, all, json),
        Command::Logs(logs) => logs::logs(&records, &logs),
        Command::Doctor(options) => doctor::doctor(&records, &options, json),
        Command::Validate { files } => {
            let format = if json { Format::Json } else { Format::Human };
            let bindings = records.paths.bindings();
            let report =
                validate::validate(if files.is_empty() { std::slice::from_ref(&bindings) } else { &files }, &bindings);
            say(&report.text(format))?;
            Ok(report.exit_code())
        }
    }
}

/// What commands read and order by.
struct Records {
    paths: crate::paths::Paths,
    control: Control,
    history: History,
    incidents: Incidents,
    bindings: Bindings,
    built: Releases,
    drivers: Drivers,
}

impl Records {
    /// Whether a daemon serves these targets.
    fn is_served(&self) -> bool {
        self.control.is_claimed()
    }
}

/// Writes to standard output.
fn say(text: &str) -> Result<()> {
    let mut output = io::stdout().lock();
    output.write_all(text.as_bytes()).and_then(|()| output.flush()).map_err(CommandError::Output)
}

fn name(text: &str) -> Result<Name> {
    Ok(text.parse()?)
}

/// How long ago something was, as people say it.
fn ago(millis: u64) -> String {
    let seconds = millis / 1000;
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m", seconds / 60),
        3600..172_800 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}
