//! `idunn receive`: the forced command of an SSH key. It lets the key push to the repositories of some targets, and deploy
//! those targets. The key gets no shell.

use super::logs::escape_controls;
use super::{CommandError, Context, EXIT_FAILURE, Result, delegate};
use crate::config::binding::{Repository, Selection};
use crate::delegation::{Action, Request};
use clap::Args;
use idunn_promotion::{Outcome, TargetState};
use idunn_runtime::Name;
use serde::Deserialize;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

/// The subcommands of `idunn` that a key can run for its targets.
const SUBCOMMANDS: [&str; 4] = ["up", "restart", "status", "logs"];

#[derive(Args)]
pub(crate) struct Receive {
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
    if let Service::Idunn(subcommand) = service {
        return run(&mut idunn(root, subcommand, target)?);
    }
    let binding = ctx.bindings.of(target)?;
    let repository = &binding.repository;
    if !repository.origin.is_local() {
        return Err(CommandError::Other(format!(
            "{target} deploys from {}: push there, and run `up {target}` here",
            repository.origin
        )));
    }
    if service == Service::Fetch {
        return run(Command::new("git").args(["upload-pack", repository.origin.as_str()]));
    }
    push(ctx, root, target, repository)
}

/// Receives a push. If it changes the deployed refs, deploys the commit that the binding selects unless that serves.
fn push(ctx: &Context, root: &Path, target: &Name, repository: &Repository) -> Result<u8> {
    let origin = repository.origin.as_str();
    let branch = repository.admitted_ref.as_str();
    let refs_before = list_refs(origin)?;
    let exit_code = run(Command::new("git").args(["receive-pack", origin]))?;
    if exit_code != 0 {
        return Ok(exit_code);
    }
    let refs = list_refs(origin)?;
    let Some(head) = find_ref(&refs, branch) else {
        return Err(CommandError::Other(format!("{target} deploys {branch}, which does not exist: push that branch")));
    };
    // A push of another branch must not undo a rollback or a shutdown.
    let changes_nothing = refs == refs_before;
    let changes_branch = find_ref(&refs_before, branch) != Some(head);
    let changes_releases = repository.selection == Selection::SignedRelease && tags(&refs) != tags(&refs_before);
    if !changes_nothing && !changes_branch && !changes_releases {
        eprintln!("idunn: this push changes only other refs than {branch}, so {target} is not deployed");
        return Ok(0);
    }
    // The daemon selects a signed release, because this user may be unable to verify the tags.
    let selected = match (repository.selection, &repository.pinned_revision) {
        (Selection::SignedRelease, _) => None,
        (Selection::PinnedObject, Some(revision)) => Some(revision.as_str()),
        _ => Some(head),
    };
    let describe = |commit: &str| {
        if commit == head {
            format!("commit {commit:.10}")
        } else {
            format!("commit {commit:.10}, which `repository.selection` in its binding selects")
        }
    };
    // A dry run, a repeated push and a push that Git has rejected all look the same here, so none of them may deploy.
    if changes_nothing {
        // A target that was never deployed has no status.
        let status = read_status(ctx, root, target).ok();
        if let Some(commit) = status.as_ref().and_then(TargetStatus::serving_commit) {
            let is_selected = match selected {
                Some(selected) => selected == commit,
                None => !has_later_release(repository, commit)?,
            };
            if is_selected {
                eprintln!("idunn: {target} already serves {}", describe(commit));
                return Ok(0);
            }
        }
        let held = match &status {
            Some(status) => status.reason_to_hold(origin, selected)?,
            None => None,
        };
        let cause = held.unwrap_or_else(|| format!("{target} does not serve the stored commits"));
        return Err(CommandError::Other(format!(
            "this push changes no ref and deploys nothing, and {cause}; to deploy, run `ssh HOST up {target}`"
        )));
    }
    let selects_new_commit = if repository.selection == Selection::RefHead { changes_branch } else { changes_releases };
    // A target that was never deployed has no status.
    if let Ok(status) = read_status(ctx, root, target) {
        if let Some(commit) = selected
            && status.is_idle()
            && status.serving_commit() == Some(commit)
        {
            eprintln!("idunn: {target} already serves {}", describe(commit));
            return Ok(0);
        }
        if !selects_new_commit && let Some(cause) = status.reason_to_hold(origin, selected)? {
            return Err(CommandError::Other(format!(
                "this push selects no new commit, and {cause}; to deploy anyway, run `ssh HOST up {target}`"
            )));
        }
    }
    // Standard output belongs to Git's protocol.
    let exit_code = run(idunn(root, "up", target)?.stdout(io::stderr()))?;
    let failure = format!("the commits are pushed, but {target} does not serve them");
    if exit_code != 0 {
        eprintln!("idunn: {failure}; `ssh HOST up {target}` tries again");
        return Ok(exit_code);
    }
    let status = read_status(ctx, root, target)?;
    let cause = match status.serving_commit() {
        Some(commit) if selected.is_none_or(|selected| selected == commit) => {
            eprintln!("idunn: {target} serves {}", describe(commit));
            return Ok(0);
        }
        // A concurrent push may have added commits.
        Some(commit) if is_ancestor(origin, head, commit)? => return Ok(0),
        Some(commit) => format!("it serves commit {commit:.10}"),
        None => format!("its release is not running; see `idunn status {target}`"),
    };
    Err(CommandError::Other(format!("{failure}: {cause}")))
}

/// The part of the JSON output of `idunn status` that a push needs.
#[derive(Deserialize)]
struct HostStatus {
    targets: [TargetStatus; 1],
}

#[derive(Deserialize)]
struct TargetStatus {
    commit: Option<String>,
    #[serde(rename = "absent")]
    unavailable_reason: Option<String>,
    rolled_back: Vec<String>,
    state: TargetState,
}

impl TargetStatus {
    fn is_idle(&self) -> bool {
        self.state.deployment.is_none() && self.state.queue.is_empty()
    }

    /// Describes the operator's shutdown or rollback that a deployment could undo. `selected` is the commit that it would
    /// deploy, if that is known.
    fn reason_to_hold(&self, origin: &str, selected: Option<&str>) -> io::Result<Option<String>> {
        if self.state.is_down() {
            return Ok(Some(format!("{} is down", self.state.target)));
        }
        for commit in self.rolled_back.iter().rev() {
            let may_be_selected = match (selected, &self.commit) {
                (Some(selected), _) => selected == commit.as_str(),
                // A later release has superseded a commit that precedes the deployed one.
                (None, Some(deployed)) => !is_ancestor(origin, commit, deployed)?,
                (None, None) => true,
            };
            if may_be_selected {
                return Ok(Some(format!("commit {commit:.10} was rolled back")));
            }
        }
        Ok(None)
    }

    fn serving_commit(&self) -> Option<&str> {
        let is_restarting = self.state.restart.as_ref().is_some_and(|tx| tx.outcome != Some(Outcome::Succeeded));
        if is_restarting || self.state.is_down() || self.unavailable_reason.is_some() {
            return None;
        }
        self.commit.as_deref()
    }
}

/// Runs `idunn status`. Another user may be able to read only some of the records, so the daemon runs it for them.
fn read_status(ctx: &Context, root: &Path, target: &Name) -> Result<TargetStatus> {
    let mut json = Vec::new();
    let errors = if delegate::is_other_user(ctx) {
        let request = Request { target: target.clone(), action: Action::Status { as_json: true } };
        let (_, errors) = delegate::send(ctx, &request, |text| {
            json.extend_from_slice(text.as_bytes());
            Ok(())
        })?;
        escape_controls(&errors)
    } else {
        let output = idunn(root, "status", target)?.arg("--output=json").output()?;
        json = output.stdout;
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    // The exit code also reflects the records of other targets.
    let HostStatus { targets: [status] } = serde_json::from_slice(&json).map_err(|error| {
        let cause = if errors.is_empty() { error.to_string() } else { errors.trim().to_owned() };
        CommandError::Other(format!("cannot determine the commit that {target} serves: {cause}"))
    })?;
    Ok(status)
}

/// Returns a line for each ref, with its object ID and its name.
fn list_refs(origin: &str) -> Result<String> {
    let output = Command::new("git").args(["-C", origin, "for-each-ref", "--format=%(objectname) %(refname)"]).output();
    let output = output.map_err(|error| CommandError::Other(format!("cannot run git: {error}")))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(CommandError::Other(format!("cannot read {origin}: {}", errors.trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn find_ref<'a>(refs: &'a str, name: &str) -> Option<&'a str> {
    refs.lines().find_map(|line| line.strip_suffix(name)?.strip_suffix(' '))
}

fn tags(refs: &str) -> Vec<&str> {
    refs.lines().filter(|line| line.contains(" refs/tags/")).collect()
}

/// Returns whether the deployed branch has a release tag that `commit` does not contain.
fn has_later_release(repository: &Repository, commit: &str) -> io::Result<bool> {
    let output = Command::new("git")
        .args(["-C", repository.origin.as_str(), "tag", "--list", "--merged", repository.admitted_ref.as_str()])
        .args(["--no-merged", commit, "--", repository.release_tags.as_str()])
        .output()?;
    Ok(!output.status.success() || !output.stdout.is_empty())
}

fn is_ancestor(origin: &str, ancestor: &str, commit: &str) -> io::Result<bool> {
    let arguments = ["-C", origin, "merge-base", "--is-ancestor", ancestor, commit];
    Ok(Command::new("git").args(arguments).output()?.status.success())
}

fn idunn(root: &Path, subcommand: &str, target: &Name) -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("--root").arg(root).args([subcommand, target.as_str()]).stdin(Stdio::null());
    Ok(command)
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
