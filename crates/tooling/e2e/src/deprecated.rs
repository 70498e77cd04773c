//! Deprecated aliases for renamed items.

#![allow(missing_docs, reason = "each deprecation note names the documented item")]

use crate::{Artifacts, CommandOutput, Kubectl, Machine, Streaming, TestEnv};
use anyhow::Result;
use std::process::ExitStatus;
use std::time::Duration;

#[deprecated(note = "renamed to `TestEnv`")]
pub type Stage = TestEnv;

#[deprecated(note = "renamed to `CommandOutput`")]
pub type Said = CommandOutput;

impl TestEnv {
    #[deprecated(note = "renamed to `new`")]
    pub fn set(artifacts: Artifacts, flags: &[&str]) -> Result<Self> {
        Self::new(artifacts, flags)
    }

    #[deprecated(note = "renamed to `teardown`")]
    pub fn strike(self) -> Result<()> {
        self.teardown()
    }

    #[deprecated(note = "renamed to `wait_for_machine`")]
    pub fn machine(&self) -> Result<Machine> {
        self.wait_for_machine()
    }

    #[deprecated(note = "renamed to `wait_for_no_machines`")]
    pub fn no_machine(&self) -> Result<()> {
        self.wait_for_no_machines()
    }
}

impl CommandOutput {
    #[deprecated(note = "renamed to `expect_error`")]
    pub fn refused(self, expected: &str) -> Result<String> {
        self.expect_error(expected)
    }
}

impl Kubectl {
    #[deprecated(note = "renamed to `run_ok`")]
    pub fn quiet(&self, arguments: &[&str]) -> Result<()> {
        self.run_ok(arguments)
    }
}

impl Streaming {
    #[deprecated(note = "renamed to `wait_for_output`")]
    pub fn hear(&self, expected: &str, timeout: Duration) -> Result<String> {
        self.wait_for_output(expected, timeout)
    }

    #[deprecated(note = "renamed to `write_stdin`")]
    pub fn tell(&mut self, text: &str) -> Result<()> {
        self.write_stdin(text)
    }

    #[deprecated(note = "renamed to `close_stdin`")]
    pub fn hang_up(&mut self) {
        self.close_stdin()
    }

    #[deprecated(note = "renamed to `wait`")]
    pub fn end(self, timeout: Duration) -> Result<(ExitStatus, String)> {
        self.wait(timeout)
    }
}

impl crate::idunn::Host {
    #[deprecated(note = "renamed to `new`")]
    pub fn set(programs: crate::idunn::Programs) -> Result<Self> {
        Self::new(programs)
    }

    #[deprecated(note = "renamed to `teardown`")]
    pub fn strike(self) -> Result<()> {
        self.teardown()
    }
}

#[deprecated(note = "renamed to `WAIT_TIMEOUT`")]
pub const PATIENCE: Duration = crate::WAIT_TIMEOUT;

#[deprecated(note = "renamed to `InterruptHandler`")]
pub type Interruption = crate::idunn::InterruptHandler;

impl crate::idunn::InterruptHandler {
    #[deprecated(note = "renamed to `install`")]
    pub fn catch() -> Result<Self> {
        Self::install()
    }

    #[deprecated(note = "renamed to `watch_host`")]
    pub fn clears(self, host: &crate::idunn::Host) {
        self.watch_host(host)
    }
}

#[deprecated(note = "renamed to `run_scenario`")]
pub fn story(host: &crate::idunn::Host) -> Result<()> {
    crate::idunn::run_scenario(host)
}

#[deprecated(note = "renamed to `run_systemd_scenario`")]
pub fn promotion(ledger: &std::path::Path) -> Result<()> {
    crate::idunn::run_systemd_scenario(ledger)
}
