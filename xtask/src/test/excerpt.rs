//! Shortens the output of a failed test for the summary.

const LAST_LINES: usize = 20;
/// The location of a panic, and the start of its message.
const CAUSE_LINES: usize = 5;
const MAX_LINE_CHARACTERS: usize = 300;

/// Returns the last lines of `output`, without backtraces. The first panic or error precedes them if it is earlier,
/// because a fixture can print long logs after it.
pub(super) fn excerpt(output: &str) -> Vec<String> {
    let lines = without_backtraces(output);
    let tail_start = lines.len().saturating_sub(LAST_LINES);
    let is_cause = |line: &&str| line.contains(" panicked at ") || line.starts_with("Error: ");
    let mut kept = Vec::new();
    if let Some(cause_start) = lines[..tail_start].iter().position(is_cause) {
        let cause_end = tail_start.min(cause_start + CAUSE_LINES);
        kept.extend(&lines[cause_start..cause_end]);
        if cause_end < tail_start {
            kept.push("...");
        }
    }
    kept.extend(&lines[tail_start..]);
    kept.into_iter().map(shorten).collect()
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
    match line.char_indices().nth(MAX_LINE_CHARACTERS) {
        Some((end, _)) => format!("{}...", &line[..end]),
        None => line.to_owned(),
    }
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
    fn a_long_line_is_cut_between_characters() {
        assert_eq!(excerpt(&"é".repeat(1000)), [format!("{}...", "é".repeat(MAX_LINE_CHARACTERS))]);
    }
}
