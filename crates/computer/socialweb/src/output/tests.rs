//! Tests of tables and status lines.

use super::{status_line, table};
use std::time::Duration;

#[test]
fn a_status_line_has_the_time_and_the_amount_and_no_control_characters() {
    assert_eq!(status_line::render("waking\n\x1bdev", 1000, Duration::from_millis(2900)), "[2s] waking  dev");
    assert_eq!(status_line::render("uploading", 5 << 20, Duration::from_secs(61)), "[61s] uploading: 5 MiB");
}

#[test]
fn columns_are_aligned_and_lines_have_no_trailing_blanks() {
    let rows = [vec!["a".to_owned(), String::new()], vec!["longer".to_owned(), "x".to_owned()]];
    assert_eq!(table(&["NAME", "B"], &rows), "NAME     B\na\nlonger   x\n");
}
