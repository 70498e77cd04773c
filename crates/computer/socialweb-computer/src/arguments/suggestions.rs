//! Points from an unknown command to the subcommands of that name, such as from `status` to `admin status`.

use clap::error::{ContextKind, ContextValue};

/// Replaces the suggestions of `error` if it is about `first_word`, and a command has a subcommand of that name.
pub(super) fn add_subcommands(mut error: clap::Error, first_word: &str, root: &clap::Command) -> clap::Error {
    if error.get(ContextKind::InvalidSubcommand) != Some(&ContextValue::String(first_word.to_owned())) {
        return error;
    }
    let mut suggestions = Vec::new();
    for command in root.get_subcommands() {
        if !command.is_hide_set() && command.find_subcommand(first_word).is_some() {
            suggestions.push(format!("{} {first_word}", command.get_name()));
        }
    }
    if !suggestions.is_empty() {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(suggestions));
    }
    error
}
