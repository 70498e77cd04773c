//! Formats an error and its sources on one line.

use std::error::Error;
use std::fmt;

/// Displays an error followed by its sources, separated by `: `.
///
/// A source is skipped if the previous message already ends with its text, because some libraries repeat it.
pub(crate) struct ErrorChain<'a>(pub &'a (dyn Error + 'a));

impl fmt::Display for ErrorChain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut previous_message = self.0.to_string();
        f.write_str(&previous_message)?;
        let mut source = self.0.source();
        while let Some(error) = source {
            let message = error.to_string();
            if !message.is_empty() && !previous_message.ends_with(&message) {
                write!(f, ": {message}")?;
                previous_message = message;
            }
            source = error.source();
        }
        Ok(())
    }
}

/// [`ErrorChain`] as a string.
pub fn error_chain(error: &(dyn Error + '_)) -> String {
    ErrorChain(error).to_string()
}

#[cfg(test)]
mod tests;
