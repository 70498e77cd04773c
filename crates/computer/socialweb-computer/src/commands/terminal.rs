//! Asks the operator single questions. Unlike `Answers`, it reads no line ahead, so a later prompt can hide its input.

use anyhow::{Result, ensure};
use std::io::IsTerminal;

/// Whether a person can see a question and answer it.
pub(crate) fn is_present() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

/// Asks on stderr, and blocks until standard input has a line.
pub(crate) fn ask(question: &str) -> Result<String> {
    eprint!("{question}: ");
    let mut answer = String::new();
    ensure!(std::io::stdin().read_line(&mut answer)? > 0, "the input ended before the last question");
    Ok(answer.trim().to_owned())
}
