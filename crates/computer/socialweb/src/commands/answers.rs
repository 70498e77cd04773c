//! Reads the user's answers from standard input.

use anyhow::{Context, Result};
use tokio::sync::mpsc;

/// The lines of standard input. A wait for one can be cancelled without losing it.
#[derive(Default)]
pub struct Answers(Option<mpsc::Receiver<String>>);

impl Answers {
    /// Returns the next line, or `None` at the end of the input. Standard input is not read before the first call.
    pub async fn next(&mut self) -> Option<String> {
        let lines = self.0.get_or_insert_with(|| {
            let (sender, receiver) = mpsc::channel(1);
            // A blocking task of the runtime would delay the exit until the user types a line.
            std::thread::spawn(move || {
                std::io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.blocking_send(line))
            });
            receiver
        });
        Some(lines.recv().await?.trim().to_owned())
    }

    /// Asks a question on stderr. An empty answer selects `default`.
    pub async fn ask(&mut self, question: &str, default: &str) -> Result<String> {
        match default {
            "" => eprint!("{question}: "),
            default => eprint!("{question} [{default}]: "),
        }
        let answer = self.next().await.context("the input ended before the last question")?;
        Ok(if answer.is_empty() { default.to_owned() } else { answer })
    }
}
