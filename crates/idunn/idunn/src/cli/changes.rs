//! `idunn apply`, and the reports of configuration that is not in service.

use super::arguments::Change;
use super::requests::submit_change;
use super::{CommandError, Context, Result, parse_name};
use crate::config::binding::Binding;
use crate::config::document::text::EnvironmentName;
use crate::config::document::{Document, read_bounded};
use crate::config::plan::Plan;
use crate::daemon::supports_apply;
use crate::release::instance::new_request_id;
use crate::release::secret_copies::{self, changed_versions};
use crate::release::secrets::{self, Secrets, VARIABLES_SECRET};
use crate::state::restore_point::Records;
use crate::store::changes::{Changes, binding_version};
use crate::util::text::sanitize;
use idunn_promotion::{Operation, TargetState, Transaction};
use idunn_runtime::Name;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

/// Deploys the commit in service with the current binding, variables and secrets.
pub(super) fn apply(ctx: &Context, options: &Change) -> Result<u8> {
    let target = parse_name(&options.target)?;
    ctx.bindings.of(&target)?;
    if ctx.state_store.target(&target)?.is_none_or(|state| state.current_release().is_none()) {
        return Err(CommandError::Other(format!("{target} has no release yet: run `idunn up {target}`")));
    }
    if ctx.daemon_is_running() && !supports_apply(&ctx.paths)? {
        return Err(CommandError::Other(format!(
            "the running daemon is an earlier release of Idunn, which would deploy the newest commit: restart it \
             (services keep running), and run `idunn apply {target}` again"
        )));
    }
    let id = new_request_id(&target)?;
    submit_change(Operation::Deploy, ctx, options, &id, || Ok(Records::of(&ctx.paths, &target).keep_commit(&id)?))
}

/// A difference between the files and the admitted configuration.
#[derive(Serialize)]
pub(super) struct UnappliedChange {
    /// `binding`, `variables` or `secrets`.
    source: &'static str,
    /// `pending`, `rejected` or `unreadable`.
    state: &'static str,
    /// The description and the next step. It has no value of a variable.
    pub(super) text: String,
}

impl UnappliedChange {
    fn new(source: &'static str, subject: &str, rejected_by: Option<Name>, command: &str) -> Self {
        match rejected_by {
            None => {
                let text = format!("a change of {subject} is pending: `{command}` applies it");
                Self { source, state: "pending", text }
            }
            Some(id) => {
                let text = format!(
                    "a change of {subject} was rejected, because {id} failed with it: undo it, or fix the cause and \
                     run `{command}`"
                );
                Self { source, state: "rejected", text }
            }
        }
    }
}

/// Compares a target's binding, variables and secrets with the admitted ones.
pub(super) fn unapplied_changes(ctx: &Context, state: &TargetState) -> Vec<UnappliedChange> {
    let target = &state.target;
    let Some(release) = state.current_release() else { return Vec::new() };
    let Ok(built) = ctx.release_store.get(target, &release.id) else { return Vec::new() };
    let mut changes = Vec::from_iter(binding_change(ctx, &built.plan));
    if release.is_service() {
        let subcommand = if changes.is_empty() && !state.is_down() { "restart" } else { "apply" };
        match secret_changes(ctx, state, &built.plan, &format!("idunn {subcommand} {target}")) {
            Ok(secret_changes) => changes.extend(secret_changes),
            // Another user may be able to read the records, but not the secrets.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            Err(error) => {
                let text = format!("the next deployment needs a fix: {}", sanitize(&error.to_string()));
                changes.push(UnappliedChange { source: "secrets", state: "unreadable", text });
            }
        }
    }
    changes
}

fn binding_change(ctx: &Context, plan: &Plan) -> Option<UnappliedChange> {
    let target = plan.target();
    let admitted = plan.binding();
    // Loading all bindings is slow, and is needed only if the file was renamed.
    let text = match read_bounded(Path::new(admitted.name())) {
        Ok(text) => text,
        Err(_) => ctx.bindings.of(target).ok()?.text().as_bytes().to_vec(),
    };
    if text == admitted.text().as_bytes() {
        return None;
    }
    let binding = Document::<Binding>::read_frozen(admitted.name(), &text).ok();
    let rejected_by =
        binding.and_then(|binding| Changes::of(&ctx.paths, target).rejected_by(&binding_version(&binding)));
    Some(UnappliedChange::new("binding", "the binding", rejected_by, &format!("idunn apply {target}")))
}

fn secret_changes(ctx: &Context, state: &TargetState, plan: &Plan, command: &str) -> io::Result<Vec<UnappliedChange>> {
    let files = secrets::read(plan)?;
    if secret_copies::is_admitted(&ctx.paths, state, &files) != Some(false) {
        return Ok(Vec::new());
    }
    let Some(admitted) = secret_copies::admitted(&ctx.paths, state, plan)? else {
        let text = format!(
            "a change of variables or secrets is pending, and the admitted ones have no copy, so any restart uses it: \
             `{command}` checks it first"
        );
        return Ok(vec![UnappliedChange { source: "secrets", state: "pending", text }]);
    };
    let records = Changes::of(&ctx.paths, &state.target);
    let mut changes = Vec::new();
    for (name, version) in changed_versions(&files, Some(&admitted)) {
        let rejected_by = records.rejected_by(&version);
        let is_skipped_by_recovery = rejected_by.is_some() && state.restart.is_some();
        let mut change = if name.as_str() == VARIABLES_SECRET {
            let names = sanitize(&changed_variables(&name, &files, &admitted).join(", "));
            UnappliedChange::new("variables", &names, rejected_by, command)
        } else {
            UnappliedChange::new("secrets", &format!("the secret {name}"), rejected_by, command)
        };
        if is_skipped_by_recovery {
            change.text += &format!(
                "; recovery retries only the admitted value, so if only the new one works, run `{command}` now"
            );
        }
        changes.push(change);
    }
    Ok(changes)
}

/// Lists the names of the variables that differ. `secret` is the entry that holds the variables.
fn changed_variables(secret: &EnvironmentName, files: &Secrets, admitted: &Secrets) -> Vec<String> {
    let parse = |secrets: &Secrets| -> BTreeMap<String, String> {
        secrets.get(secret).and_then(|json| serde_json::from_slice(json).ok()).unwrap_or_default()
    };
    let new = parse(files);
    let old = parse(admitted);
    let names: BTreeSet<&str> = new.keys().chain(old.keys()).map(String::as_str).collect();
    names.into_iter().filter(|name| new.get(*name) != old.get(*name)).map(str::to_owned).collect()
}

/// If the file of variables is rejected, returns the deployment that failed with it, and the names of the variables that
/// differ from the admitted ones. `variables` is the content of that file.
pub(super) fn rejected_variables(
    ctx: &Context,
    binding: &Document<Binding>,
    variables: &BTreeMap<EnvironmentName, String>,
) -> Option<(Name, Vec<String>)> {
    let (state, built) = ctx.deployed_service(binding.target.as_str()).ok()?;
    let records = Changes::of(&ctx.paths, &state.target);
    // The first variables are a change of the binding, which names their file.
    if built.plan.binding().workload.environment_file != binding.workload.environment_file {
        let id = records.rejected_by(&binding_version(binding))?;
        return Some((id, variables.keys().map(ToString::to_string).collect()));
    }
    let files = secrets::read(&built.plan).ok()?;
    let admitted = secret_copies::admitted(&ctx.paths, &state, &built.plan).ok()??;
    let mut versions = changed_versions(&files, Some(&admitted)).into_iter();
    let (secret, version) = versions.find(|(name, _)| name.as_str() == VARIABLES_SECRET)?;
    Some((records.rejected_by(&version)?, changed_variables(&secret, &files, &admitted)))
}

/// Says how to apply a change of the variables in `file` without deploying another commit.
pub(super) fn variables_advice(ctx: &Context, target: &str, file: &Path) -> String {
    let Ok((state, built)) = ctx.deployed_service(target) else {
        return format!("`idunn up {target}` applies the change");
    };
    if state.is_down() {
        return format!("`idunn apply {target}` applies the change and starts the service");
    }
    let reads_file =
        built.plan.binding().workload.environment_file.as_ref().is_some_and(|admitted| admitted.as_path() == file);
    let subcommand = if reads_file { "restart" } else { "apply" };
    format!("`idunn {subcommand} {target}` applies the change to the commit in service")
}

/// Names the commit of a deployment, and says if that was rolled back. The text follows the deployment's ID.
pub(super) fn describe_commit(ctx: &Context, target: &Name, deployment: &Transaction) -> Option<String> {
    if !matches!(deployment.kind, Operation::Deploy | Operation::Redeploy) {
        return None;
    }
    let commit = ctx.release_store.summary(target, &deployment.release?.id).ok()?.revision;
    let mut text = format!("uses commit {commit}\n");
    if let Some(rollback) = Changes::of(&ctx.paths, target).rolled_back_by(&commit, Some(&deployment.id)) {
        text += &format!(
            "          warning: {rollback} rolled back this commit; `idunn apply {target}` changes only the configuration\n"
        );
    }
    Some(text)
}
