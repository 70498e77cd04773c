//! Shortens the output of a failed test for the summary.

const LAST_LINES: usize = 20;
/// The location of a panic and the start of its message, or the first sources of an error.
const CAUSE_LINES: usize = 5;
/// A longer line keeps its start and its end, where a chain of errors has its cause.
const MAX_LINE_CHARACTERS: usize = 400;

/// Returns the last lines of `output`, without backtraces. The first panic or error and its sources precede them if
/// they are earlier, because a fixture can print long logs after them.
pub(super) fn excerpt(output: &str) -> Vec<String> {
    let lines = without_backtraces(output);
    let failure_start = lines.iter().position(|line| line.contains(" panicked at ") || line.starts_with("Error: "));
    let sources_start = lines.iter().position(|line| *line == "Caused by:");
    let is_kept = |index: usize| {
        let is_cause = |start: Option<usize>| start.is_some_and(|start| (start..start + CAUSE_LINES).contains(&index));
        index + LAST_LINES >= lines.len() || is_cause(failure_start) || is_cause(sources_start)
    };
    let mut kept = Vec::new();
    for (index, line) in lines.iter().enumerate() {
        if is_kept(index) {
            kept.push(shorten(line));
        } else if index > 0 && is_kept(index - 1) {
            kept.push("...".to_owned());
        }
    }
    kept
}

fn without_backtraces(output: &str) -> Vec<&str> {
    let mut lines = Vec::new();
    let mut is_in_backtrace = false;
    for line in output.lines() {
        is_in_backtrace = line == "stack backtrace:" || (is_in_backtrace && line.starts_with(' '));
        let is_backtrace_hint = line.starts_with("note: ") && line.contains("RUST_BACKTRACE");
        if !is_in_backtrace && !is_backtrace_hint && !line.trim().is_empty() {
            lines.push(line);
        }
    }
    lines
}

fn shorten(line: &str) -> String {
    let length = line.chars().count();
    if length <= MAX_LINE_CHARACTERS {
        return line.to_owned();
    }
    let start: String = line.chars().take(MAX_LINE_CHARACTERS / 2).collect();
    let end: String = line.chars().skip(length - MAX_LINE_CHARACTERS / 2).collect();
    format!("{start}...{end}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_is_kept_before_a_backtrace_and_a_long_log() {
        let frames = "   0: core::panicking::panic_fmt\n".repeat(50);
        let log = "log\n".repeat(50);
        let lines =
            excerpt(&format!("{log}thread 'a' panicked at a.rs:1:\ntook 36 s\nstack backtrace:\n{frames}{log}end"));
        assert_eq!(lines[..6], ["thread 'a' panicked at a.rs:1:", "took 36 s", "log", "log", "log", "..."]);
        assert_eq!(lines.len(), 6 + LAST_LINES);
        assert_eq!(lines.last().unwrap(), "end");
    }

    #[test]
    fn the_sources_of_an_error_are_kept_after_a_long_message() {
        let steps = "step\n".repeat(50);
        let log = "log\n".repeat(50);
        let lines =
            excerpt(&format!("Error: after:\n{steps}\nCaused by:\n    0: no connection\n    1: refused\n{log}"));
        assert_eq!(lines[4..9], ["step", "...", "Caused by:", "    0: no connection", "    1: refused"]);
    }

    #[test]
    fn a_long_line_keeps_its_start_and_its_end() {
        let half = MAX_LINE_CHARACTERS / 2;
        let line = "é".repeat(500) + &"ü".repeat(500);
        assert_eq!(excerpt(&line), [format!("{}...{}", "é".repeat(half), "ü".repeat(half))]);
    }
}
