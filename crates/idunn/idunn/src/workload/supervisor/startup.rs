//! The steps that precede a healthy program, in a trial run and on the real state: `before_release` and the first health
//! check.

use super::child::Child;
use super::health::{self, DefaultCheck};
use super::{Config, FAST_POLL_INTERVAL, Result, SLOW_POLL_INTERVAL, listeners};
use crate::workload::ProcessExit;
use std::path::Path;
use std::time::{Duration, Instant};

pub(super) struct Startup<'a> {
    pub(super) config: &'a Config,
    /// Tells the operator what the start is waiting for.
    pub(super) report: &'a dyn Fn(&str),
    /// Sleeps for at most the given time, and returns whether the start may continue.
    pub(super) may_continue: &'a dyn Fn(Duration) -> bool,
}

impl Startup<'_> {
    /// Runs the step before release, if there is one. Returns false if it had to stop before it finished.
    pub(super) fn run_before_release(&self, state_dir: Option<&Path>) -> Result<bool> {
        let command = &self.config.program.before_release;
        if command.is_empty() {
            return Ok(true);
        }
        eprintln!("idunn: running `before_release`");
        (self.report)("`before_release` is running");
        let mut child = Child::spawn(self.config, command, state_dir)?;
        while (self.may_continue)(FAST_POLL_INTERVAL) {
            match child.exit_status() {
                Some(ProcessExit::Code(0)) => return Ok(true),
                Some(exit_status) => return Err(format!("`before_release` {exit_status}").into()),
                None => {}
            }
        }
        child.stop(self.config.stop_timeout());
        Ok(false)
    }

    /// Returns false if the program has to stop before it is healthy.
    pub(super) fn wait_until_healthy(&self, child: &mut Child, check: DefaultCheck) -> Result<bool> {
        let (started, start_timeout_secs) = (Instant::now(), self.config.program.health.start_seconds);
        // Poll less often the longer the start takes: every 5% of the time so far.
        while (self.may_continue)((started.elapsed() / 20).clamp(FAST_POLL_INTERVAL, SLOW_POLL_INTERVAL / 2)) {
            child.check_running()?;
            // The program can begin to listen before or during a check, which can take seconds.
            listeners::restrict_to_loopback(child.address().port());
            let Err(failure) = health::check(self.config, child, check) else {
                listeners::restrict_to_loopback(child.address().port());
                return Ok(true);
            };
            if started.elapsed().as_secs() >= start_timeout_secs.into() {
                return Err(format!(
                    "not healthy after {start_timeout_secs} s (`program.health.start_seconds`): {failure}"
                )
                .into());
            }
            (self.report)(&failure);
        }
        Ok(false)
    }
}
