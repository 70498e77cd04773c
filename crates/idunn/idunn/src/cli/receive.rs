//! `idunn receive`: the forced command of an SSH key. It lets the key push to the repositories of some targets, and deploy
//! those targets. The key gets no shell.

use super::{CommandError, Context, EXIT_FAILURE, Result};
use clap::Args;
use idunn_runtime::Name;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

/// The subcommands of `idunn` that a key can run for its targets.
const SUBCOMMANDS: [&str; 4] = ["up", "restart", "status", "logs"];

#[derive(Args)]
pub(super) struct Receive {
    /// The targets that the key may deploy
    #[arg(required = true, value_name = "TARGET")]
    targets: Vec<Name>,
}

#[derive(Debug, PartialEq, Eq)]
enum Service<'a> {
    Push,
    Fetch,
    Idunn(&'a str),
}

pub(super) fn receive(ctx: &Context, root: &Path, options: &Receive) -> Result<u8> {
    let line = std::env::var("SSH_ORIGINAL_COMMAND").unwrap_or_default();
    let Some((service, target)) = parse(&line, &options.targets) else {
        let targets: Vec<&str> = options.targets.iter().map(Name::as_str).collect();
        return Err(CommandError::Other(format!(
            "this key can push to HOST:TARGET, or run one of {} with a TARGET, which is one of: {}",
            SUBCOMMANDS.join(", "),
            targets.join(", ")
        )));
    };
    let idunn = |subcommand: &str| -> io::Result<Command> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("--root").arg(root).args([subcommand, target.as_str()]).stdin(Stdio::null());
        Ok(command)
    };
    if let Service::Idunn(subcommand) = service {
        return run(&mut idunn(subcommand)?);
    }
    let binding = ctx.bindings.of(target)?;
    let repository = &binding.repository;
    if !repository.origin.is_local() {
        return Err(CommandError::Other(format!(
            "{target} deploys from {}: push there, and run `up {target}` here",
            repository.origin
        )));
    }
    let origin = repository.origin.as_str();
    if service == Service::Fetch {
        return run(Command::new("git").args(["upload-pack", origin]));
    }
    let branch = repository.admitted_ref.as_str();
    let head = || {
        Command::new("git")
            .args(["-C", origin, "rev-parse", "--verify", "--quiet", branch])
            .output()
            .map(|output| output.stdout)
    };
    let before = head()?;
    let exit_code = run(Command::new("git").args(["receive-pack", origin]))?;
    if exit_code != 0 {
        return Ok(exit_code);
    }
    if head()? == before {
        eprintln!("idunn: {branch} is unchanged, so {target} is not deployed");
        return Ok(0);
    }
    // Standard output belongs to Git's protocol.
    let exit_code = run(idunn("up")?.stdout(io::stderr()))?;
    if exit_code != 0 {
        eprintln!("idunn: the commits are pushed, but {target} does not serve them");
    }
    Ok(exit_code)
}

fn run(command: &mut Command) -> Result<u8> {
    let status = command
        .status()
        .map_err(|error| CommandError::Other(format!("cannot run {}: {error}", command.get_program().display())))?;
    Ok(status.code().and_then(|code| code.try_into().ok()).unwrap_or(EXIT_FAILURE))
}

/// Parses the command that an SSH client asked for. Returns `None` unless it is a known one for one of `targets`.
fn parse<'a>(line: &'a str, targets: &'a [Name]) -> Option<(Service<'a>, &'a Name)> {
    let (program, argument) = line.strip_prefix("idunn ").unwrap_or(line).split_once(' ')?;
    let service = match program {
        "git-receive-pack" => Service::Push,
        "git-upload-pack" => Service::Fetch,
        _ if SUBCOMMANDS.contains(&program) => Service::Idunn(program),
        _ => return None,
    };
    // Git quotes the path, and an `ssh://` URL gives it a leading slash.
    let name = argument.trim_matches('\'').trim_start_matches('/');
    let find = |name: &str| targets.iter().find(|target| target.as_str() == name);
    Some((service, find(name).or_else(|| find(name.strip_suffix(".git")?))?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_known_commands_for_the_keys_targets() {
        let targets = ["notes".parse().unwrap()];
        for (line, expected) in [
            ("git-receive-pack 'notes'", Some(Service::Push)),
            ("git-upload-pack '/notes.git'", Some(Service::Fetch)),
            ("idunn restart notes", Some(Service::Idunn("restart"))),
            ("rollback notes", None),
            ("git-receive-pack 'shop'", None),
            ("git-receive-pack '../notes'", None),
            ("up notes --root /tmp", None),
            ("down notes", None),
            ("", None),
        ] {
            assert_eq!(parse(line, &targets).map(|(service, _)| service), expected, "{line}");
        }
    }
}
