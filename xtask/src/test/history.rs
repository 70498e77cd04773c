//! Appends a line for each complete run to `test-runs.tsv`.

use super::report::{Outcome, Report};
use crate::step::read_output;
use anyhow::{Context, Result};
use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const FILE: &str = "test-runs.tsv";

pub(super) struct Entry<'a> {
    pub(super) commit: String,
    pub(super) run: &'static str,
    /// The time of the tests, without the build and the checks.
    pub(super) duration: Duration,
    pub(super) report: &'a Report,
}

impl Entry<'_> {
    pub(super) fn append(&self, directory: &Path) -> Result<()> {
        let path = directory.join(FILE);
        fs::create_dir_all(directory)
            .and_then(|()| File::options().create(true).append(true).open(&path))
            .and_then(|mut file| file.write_all(self.line().as_bytes()))
            .with_context(|| format!("cannot append to {}", path.display()))
    }

    fn line(&self) -> String {
        let verdict = if self.report.is_success() { "passed" } else { "failed" };
        let minutes = self.duration.as_secs_f64() / 60.0;
        let run = self.run;
        let mut names = Vec::new();
        for result in &self.report.results {
            if matches!(result.outcome, Outcome::Failed | Outcome::Flaky) {
                names.push(format!("{result} ({})", result.outcome.label()));
            }
        }
        let not_started = self.report.results.iter().filter(|result| result.outcome == Outcome::NotStarted).count();
        if not_started > 0 {
            names.push(format!("{not_started} never started"));
        }
        format!("{}\t{verdict}\t{minutes:.1}\t{run}\t{}\n", self.commit, names.join(", "))
    }
}

/// Returns the commit of a checkout, with `-dirty` if it has changes or new files, or `unknown` without Git.
pub(super) fn describe_commit(checkout: &Path) -> String {
    let git = |arguments: [&str; 2]| read_output(Command::new("git").args(arguments).current_dir(checkout));
    match (git(["rev-parse", "HEAD"]), git(["status", "--porcelain"])) {
        (Ok(commit), Ok(changes)) if changes.is_empty() => commit.trim().to_owned(),
        (Ok(commit), _) => format!("{}-dirty", commit.trim()),
        (Err(_), _) => "unknown".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test::report::TestResult;

    #[test]
    fn each_run_adds_a_line() {
        let directory = tempfile::tempdir().unwrap();
        let mut report = Report::default();
        for (name, outcome, run) in
            [("a", Outcome::Passed, "short"), ("b", Outcome::Flaky, "short"), ("c", Outcome::Failed, "all")]
        {
            report.results.push(TestResult::new("store", name, outcome));
            let entry = Entry { commit: "1f".to_owned(), run, duration: Duration::from_secs(90), report: &report };
            entry.append(directory.path()).unwrap();
        }
        let expected = "1f\tpassed\t1.5\tshort\t\n\
                        1f\tpassed\t1.5\tshort\tstore b (flaky)\n\
                        1f\tfailed\t1.5\tall\tstore b (flaky), store c (failed)\n";
        assert_eq!(fs::read_to_string(directory.path().join(FILE)).unwrap(), expected);
    }

    #[test]
    fn a_new_file_makes_the_commit_dirty() {
        let checkout = tempfile::tempdir().unwrap();
        let git = |line: &str| read_output(Command::new("git").args(line.split(' ')).current_dir(&checkout)).unwrap();
        git("init");
        assert_eq!(describe_commit(checkout.path()), "unknown");
        git("-c user.name=test -c user.email=test@example.com commit --no-gpg-sign --allow-empty --message=first");
        let commit = git("rev-parse HEAD");
        assert_eq!(describe_commit(checkout.path()), commit.trim());
        fs::write(checkout.path().join("new.rs"), "").unwrap();
        assert_eq!(describe_commit(checkout.path()), format!("{}-dirty", commit.trim()));
    }
}
