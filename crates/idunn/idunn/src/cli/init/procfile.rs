//! Reads a `Procfile`, which names a command line for each type of process.

use super::{CommandError, Result};
use idunn_runtime::Name;
use std::collections::BTreeMap;
use std::path::Path;

/// The commands of a `Procfile`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Procfile {
    pub(super) web: Option<Vec<String>>,
    pub(super) release: Option<Vec<String>>,
    pub(super) workers: BTreeMap<Name, Vec<String>>,
}

impl Procfile {
    /// Reads the file in `directory`. A missing one has no commands.
    pub(super) fn read(directory: &Path) -> Result<Self> {
        let path = directory.join("Procfile");
        let text = super::read_text(&path)?.unwrap_or_default();
        Self::parse(&text)
            .map_err(|(line, problem)| CommandError::Other(format!("{}:{line}: {problem}", path.display())))
    }

    /// The error is the number of an invalid line, and its problem.
    fn parse(text: &str) -> std::result::Result<Self, (usize, &'static str)> {
        let mut procfile = Self::default();
        for (number, line) in (1_usize..).zip(text.replace("\r\n", "\n").split(['\r', '\n']).map(str::trim)) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            // `read_text` replaces invalid bytes, which would change the command.
            if line.contains(char::REPLACEMENT_CHARACTER) {
                return Err((number, "the line is not UTF-8 text: save the file as UTF-8"));
            }
            let malformed = (number, "expected `NAME: COMMAND` on one line, as in `web: node app.js`");
            let (name, command) = line.split_once(':').filter(|(_, command)| !command.is_empty()).ok_or(malformed)?;
            let name: Name = name.trim().to_ascii_lowercase().parse().map_err(|_| malformed)?;
            let command = parse_command(command);
            let earlier_command = match name.as_str() {
                "web" => procfile.web.replace(command),
                "release" => procfile.release.replace(command),
                _ => procfile.workers.insert(name, command),
            };
            if earlier_command.is_some() {
                return Err((number, "an earlier line has the same name: rename or remove one of them"));
            }
        }
        Ok(procfile)
    }

    /// Returns the words of all commands, including those of lines for a shell.
    pub(super) fn words(&self) -> impl Iterator<Item = &str> {
        let commands = self.web.iter().chain(&self.release).chain(self.workers.values());
        commands.flatten().flat_map(|argument| argument.split_whitespace())
    }
}

/// Converts a command line to a program and its arguments.
pub(super) fn parse_command(line: &str) -> Vec<String> {
    to_arguments(&use_python3(line.trim()))
}

/// Returns a command that runs `second` if `first` succeeds.
pub(super) fn chain(first: &[String], second: &[String]) -> Vec<String> {
    let line = |command: &[String]| command.iter().map(|argument| quote(argument)).collect::<Vec<_>>().join(" ");
    vec!["sh".to_owned(), "-c".to_owned(), format!("{} && {}", line(first), line(second))]
}

/// Quotes an argument for a shell. The supervisor also replaces its variables within quotes.
fn quote(argument: &str) -> String {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "-_./:".contains(character);
    if !argument.is_empty() && argument.chars().all(is_plain) {
        return argument.to_owned();
    }
    format!("'{}'", argument.replace('\'', r"'\''"))
}

/// Replaces the program `python`, which hosts such as Debian lack, with `python3`, for which the build installs packages.
fn use_python3(line: &str) -> String {
    let mut starts_command = true;
    let words = line.split(' ').map(|word| {
        let is_python = starts_command && word == "python";
        let is_prefix = word.is_empty() || word.contains('=') || matches!(word, "env" | "exec");
        starts_command = word.ends_with([';', '&', '|']) || starts_command && is_prefix;
        if is_python { "python3" } else { word }
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Splits a command line at spaces, or passes it to a shell if it uses any shell syntax other than `$PORT` and `$HOST`.
fn to_arguments(line: &str) -> Vec<String> {
    let split: Option<Vec<String>> = line.split_whitespace().map(to_argument).collect();
    let sets_variable = line.split_whitespace().next().is_some_and(|word| word.contains('='));
    split.filter(|_| !sets_variable).unwrap_or_else(|| ["sh", "-c", line].map(str::to_owned).to_vec())
}

/// Returns `None` if the word needs a shell.
fn to_argument(word: &str) -> Option<String> {
    let mut argument = String::new();
    let mut rest = word;
    while let Some(character) = rest.chars().next() {
        rest = &rest[character.len_utf8()..];
        if character == '$' {
            let is_name = |character: char| character.is_ascii_alphanumeric() || character == '_';
            let (name, after) = match rest.strip_prefix('{') {
                Some(braced) => braced.split_once('}')?,
                None => rest.split_at(rest.find(|character| !is_name(character)).unwrap_or(rest.len())),
            };
            argument.extend(["${", ["PORT", "HOST"].into_iter().find(|known| *known == name)?, "}"]);
            rest = after;
        } else if character.is_alphanumeric() || "-_./:=,@+%".contains(character) {
            argument.push(character);
        } else {
            return None;
        }
    }
    Some(argument)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_a_shell_only_for_shell_syntax() {
        assert_eq!(to_arguments("serve --listen=$HOST:${PORT} a:b"), ["serve", "--listen=${HOST}:${PORT}", "a:b"]);
        for line in ["a && b", "A=b c", "a $PORTAL", "a ${PORT:-80}", "a 'b c'", "a *.py", "a $"] {
            assert_eq!(to_arguments(line), ["sh", "-c", line]);
        }
    }

    #[test]
    fn sorts_lines_by_process_type() {
        let procfile = Procfile::parse("# shop\r\nweb: a\r\n\r\nrelease:b\r\nMail: c d\r\n").unwrap();
        assert_eq!((procfile.web.unwrap(), procfile.release.unwrap()), (vec!["a".to_owned()], vec!["b".to_owned()]));
        assert_eq!(procfile.workers[&"mail".parse::<Name>().unwrap()], ["c", "d"]);
        assert!(matches!(Procfile::parse("web: a\nworker:"), Err((2, _))));
        assert!(
            matches!(Procfile::parse("web: a\r\nmail: b\rweb: c"), Err((3, problem)) if problem.contains("same name"))
        );
    }

    #[test]
    fn refuses_a_command_that_is_not_utf8() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("Procfile"), b"# caf\xe9\nweb: serve caf\xe9\n").unwrap();
        let result = Procfile::read(directory.path());
        assert!(matches!(result, Err(CommandError::Other(message)) if message.contains(":2: the line is not UTF-8")));
    }

    #[test]
    fn chained_commands_keep_their_arguments() {
        let command = chain(&parse_command("false || printf '%s,' 'a b'"), &["printf", "it's $A"].map(str::to_owned));
        let output = std::process::Command::new(&command[0]).args(&command[1..]).output().unwrap();
        assert_eq!(output.stdout, b"a b,it's $A");
    }

    #[test]
    fn runs_python_as_python3() {
        assert_eq!(Procfile::parse("web: python a.py python").unwrap().web.unwrap(), ["python3", "a.py", "python"]);
        assert_eq!(use_python3("A=b python c && exec python d"), "A=b python3 c && exec python3 d");
    }
}
