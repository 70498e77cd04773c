//! Dumps a program's external database into a snapshot and loads it again, with the commands of its recipe.
//!
//! The commands run in a standalone sandbox while no process holds the write lease. They get pipes, never the snapshot's
//! file, and see the state directory read-only.

use super::access::Access;
use crate::build::BuiltRelease;
use crate::config::document::text::Word;
use crate::config::recipe::ExternalDatabase;
use crate::daemon::Drivers;
use crate::system::disk::{LimitedWriter, WriteBudget};
use crate::util::text::sanitize;
use crate::workload::ProcessExit;
use crate::workload::supervisor::control::{self, Completion, Invocation};
use rustix::fs::{Mode, fchmod};
use std::fs::File;
use std::io::{self, PipeReader, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::thread::JoinHandle;
use std::time::Duration;

/// How much of the end of a command's error output is quoted.
const MAX_QUOTED_BYTES: usize = 400;

/// Writes the database's content to a durable file.
pub(crate) fn dump(drivers: &Drivers, built: &BuiltRelease, path: &Path) -> io::Result<()> {
    let dump = || {
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
        run(drivers, built, &commands(built)?.dump, None, Some(file.try_clone()?))?;
        if file.metadata()?.len() == 0 {
            return Err(io::Error::other("it wrote nothing to standard output"));
        }
        file.sync_all()
    };
    dump().map_err(|error| with_field("dump", &error))
}

/// Replaces the database's content with a dump.
pub(crate) fn load(drivers: &Drivers, built: &BuiltRelease, path: &Path) -> io::Result<()> {
    let load = || run(drivers, built, &commands(built)?.load, Some(File::open(path)?), None);
    load().map_err(|error| with_field("load", &error))
}

fn commands(built: &BuiltRelease) -> io::Result<&ExternalDatabase> {
    built.plan.recipe().database_commands().ok_or_else(|| io::Error::other("the recipe does not set it"))
}

fn with_field(field: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("`external_database.{field}` failed: {}", runtime::error_chain(error)))
}

fn run(
    drivers: &Drivers,
    built: &BuiltRelease,
    command: &[Word],
    input: Option<File>,
    output: Option<File>,
) -> io::Result<()> {
    let sandbox = drivers.standalone(built, Access::ReadOnly)?;
    let (remote_input, mut input_pipe) = io::pipe()?;
    let (mut output_pipe, remote_output) = io::pipe()?;
    let (error_pipe, remote_errors) = io::pipe()?;
    let descriptors = [remote_input.as_fd(), remote_output.as_fd(), remote_errors.as_fd()];
    // The command runs as another user, and may open its streams again as `/dev/stdout`.
    descriptors.iter().try_for_each(|pipe| fchmod(pipe, Mode::from_raw_mode(0o666)))?;
    let invocation = Invocation { arguments: command.iter().map(ToString::to_string).collect(), terminal: None };
    let connection = sandbox.run(&invocation, &descriptors)?;
    drop((remote_input, remote_output, remote_errors));

    let feeder = std::thread::spawn(move || input.map_or(Ok(0), |mut file| io::copy(&mut file, &mut input_pipe)));
    let collector = std::thread::spawn(move || match output {
        Some(file) => io::copy(&mut output_pipe, &mut LimitedWriter { file, budget: &WriteBudget::unlimited() }),
        None => io::copy(&mut output_pipe, &mut io::sink()),
    });
    let errors = std::thread::spawn(move || read_tail(error_pipe));
    let timeout = Duration::from_secs(built.plan.binding().deadlines.migrating.into());
    connection.set_read_timeout(Some(timeout))?;
    let completion = control::receive(&connection);
    // This closes the other ends of the pipes, which ends the threads.
    sandbox.stop()?;

    join(collector)?;
    let failure = match completion {
        Ok(Completion::Exited(ProcessExit::Code(0))) => {
            return join(feeder)
                .map(drop)
                .map_err(|error| io::Error::other(format!("it did not get the whole dump: {error}")));
        }
        Ok(Completion::Exited(exit_status) | Completion::Stopped(exit_status)) => format!("it {exit_status}"),
        Ok(Completion::Refused(reason)) => sanitize(&reason),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            format!("it exceeded `deadlines.migrating` ({timeout:?})")
        }
        Err(error) => format!("its sandbox ended: {error}"),
    };
    let errors = sanitize(String::from_utf8_lossy(&join(errors)?).trim());
    Err(io::Error::other(if errors.is_empty() { failure } else { format!("{failure}: {errors}") }))
}

fn join<T>(thread: JoinHandle<io::Result<T>>) -> io::Result<T> {
    thread.join().map_err(|_| io::Error::other("internal error: a thread panicked"))?
}

fn read_tail(mut pipe: PipeReader) -> io::Result<Vec<u8>> {
    let mut tail = Vec::new();
    while pipe.by_ref().take(64 << 10).read_to_end(&mut tail)? > 0 {
        tail.drain(..tail.len().saturating_sub(MAX_QUOTED_BYTES));
    }
    Ok(tail)
}
