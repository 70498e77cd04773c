//! The standalone mode of the supervisor, which runs one command in the program's environment, without the program.

use super::activity::Activity;
use super::child::Child;
use super::commands::Commands;
use super::control::{Completion, Server, reply};
use super::report::Recorder;
use super::{Config, FAST_POLL_INTERVAL, Result};
use std::time::Duration;

/// The first argument after [`super::SUBCOMMAND`] that runs [`run`].
pub(crate) const STANDALONE_ARGUMENT: &str = "--standalone";

/// The supervisor exits if no command arrives within this time, because its client has then been killed. The client
/// changes the owner of all state files first.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) fn run(config: &str) -> Result<()> {
    let config: Config = serde_json::from_str(config)?;
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    let server = Server { activity: Activity::default(), recorder: Recorder::default(), has_network: false };
    let mut command = server.start()?.recv_timeout(COMMAND_TIMEOUT)?;
    // Declared before `child`, so that it is released after all descendants have exited.
    let _lease_lock = command.lease_lock.take();
    if let Err(error) = config.reset_scratch_directories() {
        return Ok(reply(&command.client, &Completion::Refused(error.to_string()))?);
    }
    let mut child = match Child::without_program(&config, config.state.as_deref()) {
        Ok(child) => child,
        Err(error) => return Ok(reply(&command.client, &Completion::Refused(error.to_string()))?),
    };
    let mut commands = Commands::new(Activity::default());
    commands.start(&mut child, command);
    while !commands.is_empty() {
        std::thread::sleep(FAST_POLL_INTERVAL);
        child.reap();
        commands.collect(&mut child, Completion::Exited);
    }
    Ok(())
}
