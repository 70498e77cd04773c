//! The findings of `doctor`, and the registry of the checks that the running components contribute.

mod encryption;
pub mod periodic;
pub mod probe;
mod route;
pub mod servers;

use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The time limit of each check. It is below the client's limit of a request.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);

/// The importance of a finding.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Severity {
    /// The check passed.
    Ok,
    /// Users are not affected yet.
    Warning,
    /// Users are affected.
    Error,
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Ok => "ok",
            Self::Warning => "warning",
            Self::Error => "error",
        })
    }
}

/// The results of all checks.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Report {
    /// Whether no finding is an error.
    pub passed: bool,
    /// The findings, with the most severe ones last.
    pub findings: Vec<Finding>,
}

impl Report {
    /// Summarizes `findings`.
    pub fn new(mut findings: Vec<Finding>) -> Self {
        findings.sort_by_key(|finding| finding.severity);
        Self { passed: findings.iter().all(|finding| finding.severity != Severity::Error), findings }
    }
}

/// The result of one check.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Finding {
    /// The name of the check, such as `certificates`.
    pub check: String,
    /// The importance.
    pub severity: Severity,
    /// The observed state.
    pub message: String,
    /// The action that the operator should take. Every warning and error has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fix: Option<String>,
    /// Whether the check could not observe its subject. Such a warning resolves no earlier error.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unknown: bool,
}

impl Finding {
    /// Reports a check that passed.
    pub fn ok(check: &str, message: impl Into<String>) -> Self {
        Self { check: check.to_owned(), severity: Severity::Ok, message: message.into(), fix: None, unknown: false }
    }

    /// Reports the validation of a configuration file.
    pub fn of_configuration(validation: anyhow::Result<()>) -> Self {
        match validation {
            Ok(()) => Self::ok("configuration", "it is valid"),
            Err(error) => Self::error("configuration", format!("{error:#}"), "correct the configuration file"),
        }
    }

    /// Reports a problem that does not affect users yet.
    pub fn warning(check: &str, message: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { severity: Severity::Warning, fix: Some(fix.into()), ..Self::ok(check, message) }
    }

    /// Reports that the check could observe neither a success nor a failure.
    pub fn unknown(check: &str, message: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { unknown: true, ..Self::warning(check, message, fix) }
    }

    /// Reports a problem that affects users.
    pub fn error(check: &str, message: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { severity: Severity::Error, ..Self::warning(check, message, fix) }
    }
}

type Check = Box<dyn Fn() -> BoxFuture<'static, Vec<Finding>> + Send + Sync>;

/// The checks of the running components.
#[derive(Clone, Default)]
pub struct Checks(Arc<Mutex<Vec<(&'static str, Check)>>>);

impl Checks {
    /// Adds a check. It replaces an earlier one with this name, because a component can start again.
    pub fn register<F>(&self, name: &'static str, check: impl Fn() -> F + Send + Sync + 'static)
    where
        F: Future<Output = Vec<Finding>> + Send + 'static,
    {
        let mut checks = self.0.lock();
        checks.retain(|(registered, _)| *registered != name);
        checks.push((name, Box::new(move || Box::pin(check()))));
    }

    /// Like [`Self::register`], and passes a clone of `input` to each run.
    pub fn register_with<T, F>(&self, name: &'static str, input: T, check: impl Fn(T) -> F + Send + Sync + 'static)
    where
        T: Clone + Send + Sync + 'static,
        F: Future<Output = Vec<Finding>> + Send + 'static,
    {
        self.register(name, move || check(input.clone()));
    }

    /// Returns the names under which the checks are registered.
    pub fn names(&self) -> Vec<&'static str> {
        self.0.lock().iter().map(|(name, _)| *name).collect()
    }

    /// Runs all checks concurrently. A check that exceeds its time limit yields an error.
    pub async fn run(&self) -> Vec<Finding> {
        self.run_each().await.into_iter().flat_map(|(_, findings)| findings).collect()
    }

    /// Like [`Self::run`], and returns the findings by the name under which their check is registered.
    pub async fn run_each(&self) -> Vec<(&'static str, Vec<Finding>)> {
        self.run_within(CHECK_TIMEOUT).await
    }

    async fn run_within(&self, limit: Duration) -> Vec<(&'static str, Vec<Finding>)> {
        let (names, running): (Vec<_>, Vec<_>) =
            self.0.lock().iter().map(|(name, check)| (*name, with_timeout(name, limit, check()))).unzip();
        names.into_iter().zip(join_all(running).await).collect()
    }
}

async fn with_timeout(name: &'static str, limit: Duration, check: BoxFuture<'static, Vec<Finding>>) -> Vec<Finding> {
    tokio::time::timeout(limit, check).await.unwrap_or_else(|_| {
        let message = format!("the check did not finish in {} s", limit.as_secs());
        vec![Finding::error(name, message, "look in the server's log for a slow disk or an unreachable server")]
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_check_that_hangs_fails_alone() {
        let checks = Checks::default();
        checks.register("hanging", std::future::pending::<Vec<Finding>>);
        checks.register("quick", || async { vec![Finding::warning("quick", "a problem", "a fix")] });
        let results = checks.run_within(Duration::from_millis(10)).await;
        let report = Report::new(results.into_iter().flat_map(|(_, findings)| findings).collect());
        let found: Vec<_> = report.findings.iter().map(|finding| (finding.check.as_str(), finding.severity)).collect();
        assert_eq!(found, [("quick", Severity::Warning), ("hanging", Severity::Error)]);
        assert!(!report.passed && Report::new(report.findings[..1].to_vec()).passed);
    }
}
