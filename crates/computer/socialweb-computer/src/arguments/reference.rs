//! Generates `docs/reference/cli.md` from the clap definitions, and tests that the committed file is up to date.

use super::command_tree;
use super::help::COMMAND_GROUPS;
use super::tests::{UPDATE_COMMAND, assert_snapshot};
use clap::{Arg, Command, Id};

#[test]
fn cli_reference_is_up_to_date() {
    let mut root = command_tree().disable_help_subcommand(true);
    root.build();
    let mut page = format!(
        "# CLI reference\n\n<!-- Generated. Update with: {UPDATE_COMMAND} -->\n\n\
         Every command accepts `--help`, `--state`, `--cache` and `--output`. [Configuration](configuration.md) describes \
         units and exit codes.\n\n| Group | Commands |\n| --- | --- |\n"
    );
    for (heading, names) in COMMAND_GROUPS {
        let links: Vec<_> = names.iter().map(|name| format!("[`{name}`](#socialweb-computer-{name})")).collect();
        page.push_str(&format!("| {heading} | {} |\n", links.join(", ")));
    }
    render_command(&mut root, &[], &mut page);
    assert_snapshot("../../../docs/reference/cli.md", &page);
}

/// Appends a section for `command` and for each of its subcommands. Omits the `inherited` global arguments.
fn render_command(command: &mut Command, inherited: &[Id], page: &mut String) {
    let usage = command.render_usage().to_string();
    let name = command.get_bin_name().unwrap_or(command.get_name());
    let about = command.get_long_about().or(command.get_about()).expect("every command has a description");
    page.push_str(&format!("\n## {name}\n\n{}\n\n```text\n{usage}\n```\n", sentence(&about.to_string())));
    for alias in command.get_all_aliases() {
        page.push_str(&format!("\nAlias: `{alias}`.\n"));
    }
    let is_listed = |argument: &&Arg| !argument.is_hide_set() && !inherited.contains(argument.get_id());
    let mut tables: Vec<(&str, String)> = Vec::new();
    for argument in command.get_arguments().filter(is_listed) {
        let (heading, row) = (argument.get_help_heading().unwrap_or("Argument"), render_argument(argument));
        match tables.iter_mut().find(|(existing, _)| *existing == heading) {
            Some((_, rows)) => rows.push_str(&row),
            None => tables.push((heading, row)),
        }
    }
    page.extend(tables.iter().map(|(heading, rows)| format!("\n| {heading} | Description |\n| --- | --- |\n{rows}")));
    let globals: Vec<_> = command.get_arguments().filter(|a| a.is_global_set()).map(|a| a.get_id().clone()).collect();
    for subcommand in command.get_subcommands_mut().filter(|subcommand| !subcommand.is_hide_set()) {
        render_command(subcommand, &globals, page);
    }
}

/// Returns the table row of an argument.
fn render_argument(argument: &Arg) -> String {
    let help = argument.get_long_help().or(argument.get_help()).unwrap_or_else(|| panic!("{argument} has no help"));
    let mut text = sentence(&help.to_string()).replace('\n', " ");
    if argument.get_action().takes_values() {
        let values: Vec<_> = argument.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
        if !values.is_empty() {
            text.push_str(&format!(" Values: `{}`.", values.join("`, `")));
        }
        for default in argument.get_default_values() {
            text.push_str(&format!(" Default: `{}`.", default.display()));
        }
    }
    if matches!(argument.get_action(), clap::ArgAction::Append) {
        text.push_str(" Repeatable.");
    }
    if let Some(variable) = argument.get_env() {
        text.push_str(&format!(" Environment: `{}`.", variable.display()));
    }
    let short = argument.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
    let [name, text] = [format!("{short}{argument}"), text].map(|cell| cell.replace('|', "\\|"));
    format!("| `{name}` | {text} |\n")
}

/// Adds the final period that clap omits, and formats a `[default: ...]` suffix like other defaults.
fn sentence(help: &str) -> String {
    match help.strip_suffix(']').and_then(|help| help.rsplit_once(" [default")) {
        Some((text, default)) => format!("{text}. Default{default}."),
        None => format!("{}.", help.trim_end_matches('.')),
    }
}
