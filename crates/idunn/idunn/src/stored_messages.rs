//! The texts in logs and health reports that Idunn reads back. A running supervisor or a stored log can be from an earlier
//! release, so the texts must not change.

/// The start of the log line that reports a healthy program.
pub(crate) const HEALTHY_PREFIX: &str = "idunn: the program became healthy";
/// The start of the log line that reports requests which were still in flight when the program had to stop.
pub(crate) const CUT_PREFIX: &str = "idunn: requests cut off: ";
/// The start of the log line that names a job or worker that could not finish when the program stopped.
pub(crate) const INTERRUPTED_PREFIX: &str = "idunn: interrupted: ";
/// The end of the health report of a supervisor that waits for the permission to start its program.
pub(crate) const HELD_DETAIL: &str = "`before_release` has finished";

/// Whether the detail of a health report ends with [`HELD_DETAIL`].
pub(crate) fn is_held(detail: &str) -> bool {
    detail.ends_with(HELD_DETAIL)
}

/// Returns how many requests a supervisor cut off when it last stopped its program, according to its log.
pub(crate) fn cut_requests(log: &str) -> Option<usize> {
    last_run_entries(log, CUT_PREFIX).find_map(|count| count.parse().ok())
}

/// Returns the descriptions of the tasks that a supervisor interrupted when it last stopped its program.
pub(crate) fn interrupted_tasks(log: &str) -> Vec<&str> {
    last_run_entries(log, INTERRUPTED_PREFIX).collect()
}

/// Returns the text after `prefix` in the log lines since the program last became healthy, newest first.
fn last_run_entries<'a>(log: &'a str, prefix: &'a str) -> impl Iterator<Item = &'a str> {
    let lines = log.lines().rev().take_while(|line| !line.starts_with(HEALTHY_PREFIX));
    lines.filter_map(move |line| line.split_once(prefix)).map(|(_, text)| text)
}

/// Returns the output before the last status line of a build's log, if that line reports a failed step.
pub(crate) fn failed_step_output(log: &str) -> Option<&str> {
    let (before_failure, failure) = log.rsplit_once("==> ")?;
    let (_, output) = before_failure.rsplit("==> ").next()?.split_once('\n')?;
    failure.contains(" step ").then_some(output)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_and_the_report_of_a_released_supervisor_are_read() {
        let log = "idunn: interrupted: job old\nidunn: the program became healthy in 5 ms\n\
                   idunn: interrupted: job mail\nidunn: requests cut off: 2\n";
        assert_eq!(cut_requests(log), Some(2));
        assert_eq!(interrupted_tasks(log), ["job mail"]);
        assert!(is_held("`before_release` has finished"));
        assert!(!is_held("the program is starting"));
    }

    #[test]
    fn a_stored_build_log_has_the_output_of_its_failed_step() {
        let output = "==> build step compile\nerror\n";
        assert_eq!(failed_step_output(&format!("{output}==> build step compile: exit code 1\n")), Some("error\n"));
        assert_eq!(failed_step_output(&format!("{output}==> the artifact is missing\n")), None);
    }
}
