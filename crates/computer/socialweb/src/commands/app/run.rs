//! `app run`: runs a command in a new container of an app's release, and exits with its status.

use crate::commands::deploy::{CommandOutput, OUTAGE_TIMEOUT, Target, is_outage};
use crate::commands::signals::Signals;
use crate::output::Progress;
use crate::remote::printable;
use anyhow::{Context, Result, bail, ensure};
use deploy::command::{Command, State};
use std::io::{IsTerminal, Write};
use std::process::ExitCode;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const MAX_INCOMPLETE_READS: usize = 5;

pub(super) async fn run(target: &Target, name: &str, command: &Command) -> Result<ExitCode> {
    let signals = Signals::new()?;
    let id = target.start_command(name, command).await?.id;
    let result = match signals.unless_received(follow(target, name, &id)).await {
        Ok(result) => result?,
        Err(code) => End::Interrupted(code),
    };
    let stop = async || {
        target.stop_commands(name, Some(&id)).await.with_context(|| format!("cannot stop the Job {}", printable(&id)))
    };
    match result {
        End::Exited(code) => Ok(code),
        End::Interrupted(code) => stop().await.map(|_| code),
        End::Blocked(message) => {
            // It would otherwise start unobserved when the cause has gone.
            stop().await?;
            bail!(message)
        }
    }
}

enum End {
    Exited(ExitCode),
    Interrupted(ExitCode),
    Blocked(String),
}

async fn follow(target: &Target, name: &str, id: &str) -> Result<End> {
    let mut progress = Some(Progress::new());
    let mut output = CommandOutput::default();
    let mut last_response = Instant::now();
    let mut incomplete_reads = 0;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let text = match output.read(target, name, id).await {
            Err(error) if is_outage(&error) && last_response.elapsed() < OUTAGE_TIMEOUT => continue,
            result => result.with_context(|| format!("the state of the Job {} is unknown", printable(id)))?,
        };
        last_response = Instant::now();
        let (text, status) = text.zip(output.status.as_ref()).context("the command's Job was deleted")?;
        let message = printable(&format!("the command {}", status.message));
        if status.state != State::Waiting {
            progress = None;
        } else if let Some(progress) = &mut progress {
            progress.update(&message);
        }
        let mut stdout = std::io::stdout();
        stdout
            .write_all(text.as_bytes())
            .and_then(|()| stdout.flush())
            .context("cannot write the output; the command continues")?;
        if let Some(warning) = &status.warning
            && status.has_ended()
        {
            incomplete_reads += 1;
            if incomplete_reads < MAX_INCOMPLETE_READS {
                continue;
            }
            // A script must not continue with a part of a dump.
            ensure!(
                status.state == State::Failed || stdout.is_terminal(),
                "{message}, but {}. `app exec` streams any amount",
                printable(warning)
            );
            eprintln!("warning: {}", printable(warning));
        }
        match status.state {
            State::Waiting | State::Running => {}
            State::Blocked => return Ok(End::Blocked(message)),
            State::Succeeded => return Ok(End::Exited(ExitCode::SUCCESS)),
            State::Failed => {
                eprintln!("{message}");
                let code = status.exit_code.and_then(|code| u8::try_from(code).ok());
                return Ok(End::Exited(code.unwrap_or(1).max(1).into()));
            }
        }
    }
}
