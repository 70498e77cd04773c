//! The layout of the help: the groups of top-level commands, the global flags, and the short help of `serve`.

use clap::{Arg, ArgAction, Command};
use std::fmt::Write as _;

/// The heading of the flags that every command accepts.
pub(super) const GLOBAL_HEADING: &str = "Global options";

/// The top-level commands under their headings. clap itself has only one heading for all subcommands.
pub(super) const COMMAND_GROUPS: [(&str, &[&str]); 5] = [
    ("Use", &["deploy", "app", "cluster", "secret", "registry", "workspace", "vm", "expose"]),
    ("Sign in", &["login", "logout", "whoami", "member", "token", "ssh-key", "webhook"]),
    ("Market", &["market", "bidder", "requester"]),
    ("Operate", &["serve", "relay", "service", "doctor", "cloud", "host", "admin"]),
    ("Other", &["dev", "version", "completion"]),
];

/// The flags that `serve -h` shows.
const COMMON_SERVE_FLAGS: &[&str] = &[
    "config-file",
    "domain",
    "listen",
    "name",
    "hold",
    "store",
    "vault",
    "log",
    "ingress-listen",
    "gateway-listen",
    "public-url",
    "allow-account",
    "market-preset",
    "market-relay",
    "link-relay",
    "ssh-listen",
    "cloud",
];

/// Lists the subcommands of the root command in groups, and puts `--help` and `--version` among the global flags.
pub(super) fn arrange(root: Command) -> Command {
    let (header, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or_default();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    // Writing to a string cannot fail.
    for (heading, names) in COMMAND_GROUPS {
        let _ = writeln!(template, "\n{header}{heading}:{header:#}");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let (name, about) = (command.get_name(), command.get_about().unwrap_or_default());
            let _ = writeln!(template, "  {literal}{name:width$}{literal:#}  {about}");
        }
    }
    let _ = write!(template, "\n{header}{GLOBAL_HEADING}:{header:#}\n{{options}}");

    let help = Arg::new("help").short('h').long("help").action(ArgAction::Help).global(true);
    let version = Arg::new("version").short('V').long("version").action(ArgAction::Version);
    root.help_template(template)
        .disable_help_flag(true)
        .disable_version_flag(true)
        .next_help_heading(GLOBAL_HEADING)
        .args([help.help("Print help. -h prints a summary"), version.help("Print version")])
}

/// Hides a flag of `serve` from `serve -h`, unless it is a common one.
pub(super) fn hide_unless_common(flag: Arg) -> Arg {
    let is_common = flag.get_long().is_some_and(|name| COMMON_SERVE_FLAGS.contains(&name));
    flag.hide_short_help(!is_common)
}
