//! Polling with a timeout.

use anyhow::Result;
use controller_runtime::ClientError;
use std::fmt;
use std::time::Duration;
use test_support::Wait;

pub use test_support::WAIT_TIMEOUT;

/// The timeout of one command. It exceeds that of `kubectl wait`.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(WAIT_TIMEOUT.as_secs() + 60);

/// Many predicates start kubectl, which would otherwise take a whole CPU from the VM that the test waits for.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The failure of a command or a request that may succeed later.
#[derive(Debug)]
pub(crate) struct TransientError(pub(crate) String);

impl fmt::Display for TransientError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for TransientError {}

/// Polls `predicate` until it returns `true`. It retries a failed command, an error of the Kubernetes API client, and
/// the status 503 of the gateway.
///
/// # Errors
/// At once if `predicate` returns any other error, such as that of `ensure!`. After `timeout`, the error has
/// `description`, which names the awaited condition, and the last result.
pub fn until(description: &str, timeout: Duration, mut predicate: impl FnMut() -> Result<bool>) -> Result<()> {
    let wait = Wait::new(description).with_timeout(timeout);
    loop {
        let interval = match predicate() {
            Ok(true) => return Ok(()),
            Ok(false) => wait.next_interval(&false)?,
            Err(error) if is_transient(&error) => wait.next_interval(&format_args!("{error:#}"))?,
            Err(error) => return Err(error),
        };
        std::thread::sleep(interval.max(MIN_POLL_INTERVAL));
    }
}

fn is_transient(error: &anyhow::Error) -> bool {
    error.is::<TransientError>() || error.is::<ClientError>()
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::{Context, bail};
    use std::process::Command;

    fn run_failing_command() -> Result<bool> {
        crate::program::run(&mut Command::new("false"), b"", WAIT_TIMEOUT)?.ok().context("no Pod")?;
        Ok(true)
    }

    #[test]
    fn a_failed_command_is_retried() {
        let mut attempts = 0;
        let result = until("a Pod", WAIT_TIMEOUT, || {
            attempts += 1;
            if attempts == 1 { run_failing_command() } else { Ok(true) }
        });
        result.unwrap();
        assert_eq!(attempts, 2);
    }

    #[test]
    fn a_timeout_reports_the_last_error() {
        let message = until("a Pod", Duration::ZERO, run_failing_command).unwrap_err().to_string();
        assert!(message.contains("waiting for a Pod: no Pod: `false` failed"), "{message}");
    }

    #[test]
    fn a_failed_assertion_ends_the_wait() {
        let error = until("a Pod", WAIT_TIMEOUT, || bail!("the Pod was evicted")).unwrap_err();
        assert_eq!(error.to_string(), "the Pod was evicted");
    }
}
