//! Tests of the help, and of the command lines that are stored in files.

use super::help::COMMAND_GROUPS;
use super::{Command, command_tree, full_command_tree, parse};
use clap::Arg;
use clap::error::ErrorKind;
use std::fs;
use std::path::Path;

pub(super) const UPDATE_COMMAND: &str = "UPDATE_DOCS=1 cargo test -p socialweb-computer arguments";

/// Asserts that a file has the given content, or writes it if `UPDATE_DOCS` is set. `path` starts at this package.
pub(super) fn assert_snapshot(path: &str, content: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(&path, content).unwrap();
    }
    let is_current = fs::read_to_string(&path).unwrap_or_default() == content;
    assert!(is_current, "{} is stale; run `{UPDATE_COMMAND}`", path.display());
}

fn parse_line(line: &str) -> Result<Command, clap::Error> {
    let words = std::iter::once("socialweb-computer").chain(line.split_whitespace());
    parse(words.map(Into::into)).map(|(_, command)| command)
}

/// Returns the help that a command line prints, without the values of environment variables.
fn help(line: &str) -> String {
    let error = parse_line(line).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{error}");
    let variables = std::env::vars_os().map(|(name, value)| (name.display().to_string(), value));
    variables.fold(error.to_string(), |text, (name, value)| {
        text.replace(&format!("[env: {name}={}]", value.display()), &format!("[env: {name}=]"))
    })
}

#[test]
fn the_help_matches_its_snapshots() {
    assert_snapshot("src/arguments/tests/help.txt", &help("-h"));
    assert_snapshot("src/arguments/tests/serve-help.txt", &help("serve -h"));
}

#[test]
fn the_groups_list_every_command() {
    let tree = command_tree();
    let mut commands: Vec<_> = tree.get_subcommands().map(clap::Command::get_name).collect();
    let mut grouped: Vec<_> = COMMAND_GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
    commands.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(commands, grouped);
}

#[test]
fn the_short_help_of_serve_fits_in_60_lines_and_the_long_help_has_every_flag() {
    let (short, long) = (help("serve -h"), help("serve --help"));
    assert!(short.lines().count() <= 60, "{short}");
    let tree = command_tree();
    let flags = tree.find_subcommand("serve").unwrap().get_arguments().filter_map(Arg::get_long);
    for flag in flags.filter(|flag| !flag.starts_with("test-")) {
        assert!(long.lines().any(|line| line.split_whitespace().next() == Some(&format!("--{flag}"))), "{flag}");
    }
}

#[test]
fn every_flag_has_a_heading() {
    let mut root = full_command_tree();
    root.build();
    let mut pending = vec![&root];
    while let Some(command) = pending.pop() {
        for flag in command.get_arguments().filter(|argument| !argument.is_positional()) {
            let name = command.get_bin_name().unwrap_or_default();
            assert!(flag.get_help_heading().is_some(), "{flag} of `{name}` needs a `help_heading`");
        }
        pending.extend(command.get_subcommands());
    }
}

#[test]
fn stored_command_lines_parse() {
    let parsed = |line: &str| format!("{:?}", parse_line(line).unwrap_or_else(|error| panic!("`{line}`: {error}")));
    for (stored, current, rest) in [
        ("run service", "service run", "gateway --config-file /c --state /s --cache /k --check"),
        ("run request proxy", "vm proxy", "web --transport=webrtc"),
    ] {
        assert_eq!(parsed(&format!("{stored} {rest}")), parsed(&format!("{current} {rest}")));
    }
    assert_eq!(parsed("run guest-account --release"), "GuestAccount { release: true }");
    assert_eq!(
        parsed("supervise grant-vm-resources gateway u"),
        r#"Supervise(["grant-vm-resources", "gateway", "u"])"#
    );
    assert_eq!(parse_line("run request list").unwrap_err().kind(), ErrorKind::InvalidSubcommand);
}

#[test]
fn an_unknown_command_points_to_the_subcommands_of_its_name() {
    for (line, expected) in
        [("status", "'admin status'"), ("image import a", "'admin image'"), ("upgrade", "'service upgrade'")]
    {
        let message = parse_line(line).unwrap_err().to_string();
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn the_version_flag_prints_the_version() {
    for flag in ["-V", "--version"] {
        let output = parse_line(flag).unwrap_err();
        assert_eq!(output.exit_code(), 0);
        assert_eq!(output.to_string(), concat!("socialweb-computer ", env!("CARGO_PKG_VERSION"), "\n"));
    }
}

#[test]
fn a_bidder_may_be_written_with_an_at_sign_and_capitals() {
    for command in
        ["vm run --bidder", "vm run --deny-bidder", "cluster create a --bidder", "cluster update a --deny-bidder"]
    {
        let parsed = |account: &str| format!("{:?}", parse_line(&format!("{command} {account}")).unwrap());
        assert_eq!(parsed("@Bidder1.test"), parsed("bidder1.test"));
    }
}

#[test]
fn only_a_short_lifetime_has_a_warning() {
    let has_warning = |seconds| super::renting::lifetime_warning("--max-lifetime", seconds).is_some();
    assert_eq!([0, 1, 299, 300].map(has_warning), [false, true, true, false]);
}
