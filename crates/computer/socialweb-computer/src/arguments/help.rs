//! The layout of the help: the groups of top-level commands, and the short help of `serve`.

pub(super) use socialweb::arguments::help::{GLOBAL_HEADING, arrange};

use clap::Arg;

/// The top-level commands under their headings. clap itself has only one heading for all subcommands.
pub(super) const COMMAND_GROUPS: [(&str, &[&str]); 5] = [
    ("Use", &["deploy", "app", "cluster", "secret", "registry", "workspace", "vm", "expose"]),
    ("Sign in", &["login", "logout", "whoami", "member", "token", "ssh-key", "webhook"]),
    ("Market", &["market", "bidder", "requester"]),
    ("Operate", &["serve", "console", "relay", "service", "doctor", "cloud", "host", "admin"]),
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

/// Hides a flag of `serve` from `serve -h`, unless it is a common one.
pub(super) fn hide_unless_common(flag: Arg) -> Arg {
    let is_common = flag.get_long().is_some_and(|name| COMMON_SERVE_FLAGS.contains(&name));
    flag.hide_short_help(!is_common)
}
