//! The layout of the help: the groups of top-level commands, and the global flags.

use clap::{Arg, ArgAction, Command};
use std::fmt::Write as _;

/// The heading of the flags that every command accepts.
pub const GLOBAL_HEADING: &str = "Global options";

/// Lists the subcommands of the root command in groups, and puts `--help` and `--version` among the global flags.
pub fn arrange(root: Command, groups: &[(&str, &[&str])]) -> Command {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or_default();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    // Writing to a string cannot fail.
    for (heading, names) in groups {
        let _ = writeln!(template, "\n{header}{heading}:{header:#}");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().unwrap_or_default();
            let _ = writeln!(template, "  {literal}{name:width$}{literal:#}  {about}");
        }
    }
    let _ = write!(template, "\n{header}{GLOBAL_HEADING}:{header:#}\n{{options}}");

    let help = Arg::new("help").short('h').long("help").action(ArgAction::Help).global(true);
    let version = Arg::new("version").short('V').long("version").action(ArgAction::Version);
    root.help_template(template)
        .version(env!("CARGO_PKG_VERSION"))
        .subcommand_required(true)
        .arg_required_else_help(true)
        .max_term_width(100)
        .disable_help_flag(true)
        .disable_version_flag(true)
        .next_help_heading(GLOBAL_HEADING)
        .args([help.help("Print help. -h prints a summary"), version.help("Print version")])
}
