//! Status lines on the serial console. The host parses them, so their text must not change.

use std::io::Write;

/// Reports that the Node is registered.
pub(crate) fn report_ready() {
    print_line("socialweb-node: ready");
}

/// Reports that the machine is ready to be snapshotted.
pub(crate) fn report_snapshot_ready() {
    print_line("socialweb-node: waiting");
}

/// Reports a fatal error on a single line.
pub(crate) fn report_fatal(reason: &str) {
    print_line(&format!("socialweb-node: fatal: {}", to_single_line(reason)));
}

/// Replaces line breaks and other control characters with spaces.
pub(crate) fn to_single_line(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

fn print_line(line: &str) {
    let mut out = std::io::stdout().lock();
    // The boot firmware may have left the cursor in the middle of a line.
    let _ = writeln!(out, "\n{line}");
    let _ = out.flush();
}
