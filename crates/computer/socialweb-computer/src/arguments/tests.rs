//! Tests of the help, and of the command lines that earlier releases accepted.

use super::aliases::ALIASES;
use super::help::COMMAND_GROUPS;
use super::{Command, aliases, command_tree, parse};
use clap::error::ErrorKind;
use clap::{Arg, ArgAction};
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
    let mut root = aliases::add_to(command_tree());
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

/// Returns the command line in its current spelling.
fn respell(line: &str) -> String {
    let line = format!("{} ", line.split_whitespace().collect::<Vec<_>>().join(" "));
    let find_alias =
        |(alias, command): &(&str, &'static str)| Some((*command, line.strip_prefix(&format!("{alias} "))?));
    let Some((command, rest)) = ALIASES.iter().find_map(find_alias) else { return line };
    // The flags in `command` are the defaults of the alias, which the line may override.
    let is_overridden = |word: &&str| word.split_once('=').is_some_and(|(flag, _)| rest.contains(&format!("{flag}=")));
    command.split(' ').filter(|word| !is_overridden(word)).chain([rest]).collect::<Vec<_>>().join(" ")
}

fn has_same_words(first: &str, second: &str) -> bool {
    first.split_whitespace().eq(second.split_whitespace())
}

/// Checks the properties that the fixture states for the first flag in `words`.
fn assert_properties(root: &clap::Command, command_line: &str, words: &str, properties: &str) {
    let path = command_line.split(' ').filter(|word| *word != "{}");
    let command = path.fold(root, |command, word| command.find_subcommand(word).unwrap_or(command));
    let long = words.strip_prefix("--").and_then(|flag| flag.split(['=', ' ']).next());
    let argument = command.get_arguments().find(|argument| argument.get_long() == long).unwrap();
    for property in properties.split(' ') {
        let holds = match property.split_once('=') {
            Some(("default", value)) => argument.get_default_values().iter().eq([value]),
            Some(("env", name)) => argument.get_env().is_some_and(|variable| variable == name),
            _ => property == "repeatable" && matches!(argument.get_action(), ArgAction::Append),
        };
        assert!(holds, "{argument} of `{command_line}` has lost the property {property}");
    }
}

#[test]
fn released_command_lines_parse_to_the_same_command_as_their_current_spelling() {
    let mut root = aliases::add_to(command_tree());
    root.build();
    let parsed = |line: &str| format!("{:?}", parse_line(line).unwrap_or_else(|error| panic!("`{line}`: {error}")));
    let mut command_line = "";
    // Like the files that it names, its path starts at this package.
    let fixture = fs::read_to_string("src/arguments/tests/released.txt").unwrap();
    for (index, line) in fixture.lines().filter(|line| !line.starts_with('#')).enumerate() {
        let mut words = "";
        match line.strip_prefix("  ").map(|case| case.split_once(" # ").unwrap_or((case, ""))) {
            None => command_line = line,
            Some((case, "")) => words = case,
            Some((case, properties)) => {
                assert_properties(&root, command_line, case, properties);
                words = case;
            }
        }
        // Each parse builds the whole command tree, so the short run takes a sample.
        if index % test_support::rounds(10, 1) != 0 {
            continue;
        }
        // A flag that the command requires is already in its line.
        if command_line.split(' ').any(|word| word == words) {
            continue;
        }
        let flags_last = format!("{} {words}", command_line.replace("{}", ""));
        let current_spelling = respell(&flags_last);
        let expected = parsed(&current_spelling);
        if !has_same_words(&flags_last, &current_spelling) {
            assert_eq!(parsed(&flags_last), expected, "`{flags_last}`");
        }
        let flags_first = command_line.replace("{}", words);
        if command_line.contains("{}") && !has_same_words(&flags_first, &flags_last) {
            assert_eq!(parsed(&flags_first), expected, "`{flags_first}`");
        }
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
fn run_request_rejects_the_flags_of_a_new_vm_before_a_subcommand() {
    let error = parse_line("run request --cpus=2 list").unwrap_err();
    assert_eq!(error.exit_code(), 2);
    assert_eq!(error.to_string(), "error: the flags for a new VM cannot be combined with a subcommand\n");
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

#[test]
fn released_examples_are_unchanged() {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    for line in fs::read_to_string(workspace.join("examples/released/SHA256SUMS")).unwrap().lines() {
        let (expected, path) = line.split_once("  ").unwrap();
        let digest = ring::digest::digest(&ring::digest::SHA256, &fs::read(workspace.join(path)).unwrap());
        let digest = data_encoding::HEXLOWER.encode(digest.as_ref());
        assert_eq!(digest, expected, "{path} is released; see examples/released/README.md");
    }
}

#[test]
fn a_mistyped_alias_suggests_its_command() {
    let error = |words: &str| {
        parse(format!("socialweb-computer {words}").split(' ').map(Into::into)).err().unwrap().to_string()
    };
    assert!(error("backp").contains("'admin backup'"), "{}", error("backp"));
    assert!(error("check").contains("'host check'"), "{}", error("check"));
    assert!(error("bidder stauts").contains("'status'"), "{}", error("bidder stauts"));
}
