//! Reports the tests that cannot run on this host. `cargo xtask test` counts them as skipped, and prints the reasons.

use std::fmt::Display;
use std::io::Write as _;
use std::process::ExitCode;
use test_artifacts::{SKIPPED_CHECK_PREFIX, SKIPPED_TEST_PREFIX};

/// Marks the test as skipped, and returns from the current function. The arguments are those of `format!`, and state
/// what the host lacks.
///
/// The function must return a [`Skippable`] type. A fixture returns `None`, and the test must then return too.
#[macro_export]
macro_rules! skip {
    ($($reason:tt)+) => {
        return $crate::Skippable::skip(&::std::format!($($reason)+))
    };
}

/// A return type of the functions that can use [`skip!`].
pub trait Skippable: Sized {
    /// The value with which the function ends early.
    const SKIPPED: Self;

    /// Marks the test as skipped.
    fn skip(reason: &str) -> Self {
        report(SKIPPED_TEST_PREFIX, reason);
        Self::SKIPPED
    }
}

impl Skippable for () {
    const SKIPPED: Self = ();
}

impl<E> Skippable for Result<(), E> {
    const SKIPPED: Self = Ok(());
}

impl<T> Skippable for Option<T> {
    const SKIPPED: Self = None;
}

impl Skippable for ExitCode {
    const SKIPPED: Self = Self::SUCCESS;
}

/// Reports that the test continues without one of its checks. It still counts as passed or failed.
pub fn skip_check(reason: impl Display) {
    report(SKIPPED_CHECK_PREFIX, &reason.to_string());
}

/// Writes to the stream itself, because libtest hides what a passing test prints with `eprintln!`.
fn report(prefix: &str, reason: &str) {
    let line = format!("\n{prefix}{}\n", reason.replace('\n', " "));
    std::io::stderr().write_all(line.as_bytes()).expect("standard error is writable");
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    const CHILD_VARIABLE: &str = "TEST_SUPPORT_SKIP_CHILD";

    #[test]
    fn the_reasons_are_printed_although_libtest_captures_the_output() -> std::io::Result<()> {
        if std::env::var_os(CHILD_VARIABLE).is_some() {
            skip_check("needs promtool");
            skip!("needs {}\nand nft", "root");
        }
        let mut child = Command::new(std::env::current_exe()?);
        child.args(["--exact", "skip::tests::the_reasons_are_printed_although_libtest_captures_the_output"]);
        let output = child.env(CHILD_VARIABLE, "1").env_remove("RUST_TEST_NOCAPTURE").output()?;
        assert!(output.status.success(), "{output:?}");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(stderr, "\nskipped a check: needs promtool\n\nskipped: needs root and nft\n");
        Ok(())
    }
}
