//! Follows the output of a command that runs in a cluster.

use super::target::Target;
use super::wait::is_outage;
use crate::output::Progress;
use crate::remote::printable;
use anyhow::Result;
use deploy::Rollout;
use deploy::command::{State, Status};

/// The part of one command's output that was read.
#[derive(Default)]
pub(crate) struct CommandOutput {
    offset: usize,
    /// The last status, without its output.
    pub(crate) status: Option<Status>,
}

impl CommandOutput {
    /// Returns the new output, or `None` if the command does not exist.
    pub(crate) async fn read(&mut self, target: &Target, app: &str, id: &str) -> Result<Option<String>> {
        let Some(mut status) = target.read_command(app, id, self.offset).await? else { return Ok(None) };
        let output = std::mem::take(&mut status.output);
        self.offset += output.len();
        self.status = Some(status);
        Ok(Some(output))
    }

    /// Prints the new lines of a release's command to standard error.
    pub(super) async fn follow(
        &mut self,
        target: &Target,
        app: &str,
        rollout: &Rollout,
        progress: &mut Progress,
    ) -> Result<()> {
        let Some(id) = &rollout.command else { return Ok(()) };
        if self.status.as_ref().is_some_and(Status::has_ended) {
            return Ok(());
        }
        let output = match self.read(target, app, id).await {
            Err(error) if is_outage(&error) => return Ok(()),
            result => result?.unwrap_or_default(),
        };
        let mut lines: Vec<String> =
            output.lines().map(|line| format!("{app} | {}", line.replace('\t', "    "))).collect();
        let ended = self.status.iter().filter(|status| status.has_ended());
        lines.extend(ended.filter_map(|status| Some(format!("warning: {app}: {}", status.warning.as_ref()?))));
        if !lines.is_empty() {
            progress.print(&printable(&lines.join("\n")));
        }
        Ok(())
    }

    /// Describes the step of a release, which may be its command.
    pub(super) fn describe(&self, rollout: &Rollout) -> String {
        match &self.status {
            Some(status) if !status.has_ended() && rollout.outcome != Some(deploy::Outcome::Failed) => {
                format!("the command {}", status.message)
            }
            _ => rollout.message.clone(),
        }
    }

    /// Whether the command may have changed data.
    pub(super) fn has_run(&self) -> bool {
        self.status.as_ref().is_some_and(|status| !matches!(status.state, State::Waiting | State::Blocked))
    }
}
