//! Selects the variables and secrets of each new process, and records which changes were admitted or rejected.
//!
//! A release's plan fixes its recipe and binding. Its variables and secrets are in files that the operator can edit at
//! any time. An operator's deployment uses the files. Crash recovery and a backup try each new version of a file once,
//! and otherwise repeat the admitted copy.

use super::shared::{BoxError, Daemon};
use crate::build::BuiltRelease;
use crate::config::binding::Binding;
use crate::config::document::Document;
use crate::release::secret_copies::{self, SecretCopy, changed_versions};
use crate::release::secrets::{self, Secrets};
use crate::state::database;
use crate::state::restore_point::{Records, Request};
use crate::store::changes::{Changes, binding_version};
use crate::store::release_changes;
use idunn_promotion::recovery::{has_candidate_failed, may_try_change};
use idunn_promotion::{Failure, Operation, Outcome, TargetState, Transaction};
use idunn_runtime::{Digest, Name};
use std::io;
use std::path::Path;
use std::sync::Arc;

impl Daemon {
    /// Returns the secrets for a new instance, and records them in its directory.
    pub(super) fn load_secrets(
        &self,
        state: &TargetState,
        built: &BuiltRelease,
        instance: &Digest,
    ) -> Result<Secrets, BoxError> {
        let paths = &self.options.paths;
        let target = &state.target;
        let tx = state.transactions().find(|tx| tx.instance == *instance).ok_or("no transaction starts the process")?;
        let is_recovery = tx.kind == Operation::Restart;
        let request = if is_recovery { None } else { Records::of(paths, target).request(&tx.id)? };
        let is_backup = matches!(request, Some(Request::Backup));
        let secrets = if (is_recovery || is_backup) && may_try_change(tx) {
            self.try_changed_secrets(state, built, instance)?
        } else if is_recovery || (request.is_some() && tx.kind != Operation::Rollback) {
            secret_copies::admitted_or_files(paths, state, &built.plan)?
        } else {
            self.read_changed_secrets(state, built, tx)?
        };
        secret_copies::record(paths, target, instance, &secrets)?;
        if !is_recovery && !is_backup && built.plan.recipe().database_commands().is_some() {
            SecretCopy::of_deployment(paths, target, &tx.id, &built.release).write(&secrets)?;
        }
        Ok(secrets)
    }

    /// Returns the admitted secrets with each change that is readable and not rejected, and records those versions.
    fn try_changed_secrets(&self, state: &TargetState, built: &BuiltRelease, instance: &Digest) -> io::Result<Secrets> {
        let paths = &self.options.paths;
        let Some(mut secrets) = secret_copies::admitted(paths, state, &built.plan)? else {
            return secrets::read(&built.plan);
        };
        let changes = Changes::of(paths, &state.target);
        // Recovery can begin before an aborted deployment is complete.
        if let Some(aborted) = state.deployment.as_ref().filter(|tx| rejects_its_changes(tx))
            && let Err(error) = changes.reject(&aborted.id)
        {
            tracing::warn!(target = %state.target, "cannot record the rejected changes: {error}");
            return Ok(secrets);
        }
        let mut files = secrets::read_valid(&built.plan);
        let mut tried = Vec::new();
        for (name, version) in changed_versions(&files, Some(&secrets)) {
            if changes.rejected_by(&version).is_none() {
                tracing::info!(target = %state.target, "trying a change of {name}");
                secrets.extend(files.remove_entry(&name));
                tried.push(version);
            }
        }
        if !tried.is_empty() {
            secret_copies::record_tried_versions(paths, &state.target, instance, &tried)?;
        }
        Ok(secrets)
    }

    /// Returns the candidates of crash recovery and of a backup that try a change.
    pub(super) fn instances_trying_changes(&self, state: &TargetState) -> Vec<Digest> {
        let tries_change =
            |instance: &Digest| !secret_copies::tried_versions(&self.options.paths, &state.target, instance).is_empty();
        state.transactions().map(|tx| tx.instance).filter(tries_change).collect()
    }

    /// Rejects the changes of each such candidate that `new_state` gives up. Must be called before that state is
    /// stored, which lets the candidate's directory be removed. Idempotent.
    pub(super) fn reject_failed_changes(&self, old_state: &TargetState, new_state: &TargetState) -> io::Result<()> {
        let paths = &self.options.paths;
        for tx in old_state.transactions() {
            if new_state.transactions().any(|after| after.id == tx.id && has_candidate_failed(tx, after)) {
                let tried = secret_copies::tried_versions(paths, &old_state.target, &tx.instance);
                Changes::of(paths, &old_state.target).set_verdict(&tried, Some(&tx.id))?;
            }
        }
        Ok(())
    }

    /// Dumps the database for the snapshot of `tx`. A backup belongs to the database in service, so it uses an untried
    /// change only if the admitted secrets fail, as after the rotation of a password.
    pub(super) fn dump_database(&self, tx: &Transaction, built: &BuiltRelease, file: &Path) -> io::Result<()> {
        let paths = &self.options.paths;
        let target = built.plan.target();
        let result = database::dump(&self.drivers, built, file);
        if result.is_ok() || secret_copies::tried_versions(paths, target, &tx.instance).is_empty() {
            return result;
        }
        let Some(secrets) = SecretCopy::of_instance(paths, target, &tx.instance).read(&built.plan)? else {
            return result;
        };
        SecretCopy::of_deployment(paths, target, &tx.id, &built.release).write(&secrets)?;
        database::dump(&self.drivers, built, file)
    }

    /// Reads the files of `built` for a rollback. The admitted copy of a file replaces an unreadable or invalid one.
    pub(super) fn read_rollback_secrets(&self, state: &TargetState, built: &BuiltRelease) -> io::Result<Secrets> {
        let Some(current) = self.current_build(state) else { return secrets::read(&built.plan) };
        let admitted = secret_copies::admitted(&self.options.paths, state, &current.plan);
        let mut fallback = admitted.ok().flatten().unwrap_or_default();
        fallback.retain(|name, _| secrets::source(&current.plan, name) == secrets::source(&built.plan, name));
        secrets::read_with_fallback(&built.plan, &fallback)
    }

    /// Reads the files, and records the versions that the deployment's result decides. A rollback skips rejected versions.
    fn read_changed_secrets(
        &self,
        state: &TargetState,
        built: &BuiltRelease,
        tx: &Transaction,
    ) -> Result<Secrets, BoxError> {
        let paths = &self.options.paths;
        let changes = Changes::of(paths, &state.target);
        let is_rollback = tx.kind == Operation::Rollback;
        let mut secrets =
            if is_rollback { self.read_rollback_secrets(state, built)? } else { secrets::read(&built.plan)? };
        let current = self.current_build(state);
        // An unreadable copy must not block the deployment that replaces it.
        let admitted =
            current.as_ref().and_then(|current| secret_copies::admitted(paths, state, &current.plan).ok().flatten());
        let changes_only_secrets = current.as_ref().is_some_and(|current| {
            current.commit.revision == built.commit.revision
                && current.plan.binding().text() == built.plan.binding().text()
        });
        // A new commit or binding may itself be the cause of a failure. Those of a rollback have served before.
        let is_proven_release = is_rollback || changes_only_secrets;
        let mut attempted = Vec::new();
        for (name, version) in changed_versions(&secrets, admitted.as_ref()) {
            let source = secrets::source(&built.plan, &name);
            let has_same_source =
                current.as_ref().is_some_and(|current| secrets::source(&current.plan, &name) == source);
            let is_rejected = changes.rejected_by(&version).is_some();
            let is_skipped = is_rollback && has_same_source && is_rejected;
            match admitted.as_ref().and_then(|admitted| admitted.get(&name)) {
                Some(value) if is_skipped => {
                    secrets.insert(name, value.clone());
                }
                // A success with any commit clears an earlier rejection.
                _ if is_proven_release || is_rejected => attempted.push(version),
                _ => {}
            }
        }
        changes.add_attempt(&tx.id, &attempted)?;
        Ok(secrets)
    }

    /// Records that a deployment tries a binding, if that is not the admitted one.
    pub(super) fn record_binding(&self, state: &TargetState, id: &Name, binding: &Document<Binding>) {
        if self.current_build(state).is_none_or(|current| current.plan.binding().text() == binding.text()) {
            return;
        }
        if let Err(error) = Changes::of(&self.options.paths, &state.target).add_attempt(id, &[binding_version(binding)])
        {
            tracing::warn!(target = %state.target, "cannot record the changed binding: {error}");
        }
    }

    /// Records the result of a transaction that completes. `state` is the target's state before that. Idempotent.
    pub(super) fn record_changes(&self, state: &TargetState, tx: &Transaction) -> Result<(), BoxError> {
        let target = &state.target;
        let changes = Changes::of(&self.options.paths, target);
        match (tx.kind, &tx.outcome) {
            (Operation::Remove, Some(Outcome::Succeeded)) => return Ok(crate::release::remove(changes.directory())?),
            (Operation::Restart | Operation::Down | Operation::Remove, _) => return Ok(()),
            (_, Some(Outcome::Succeeded)) => {
                changes.admit(&tx.id)?;
                let commit_of =
                    |release: Digest| self.release_store.summary(target, &release).ok().map(|summary| summary.revision);
                let rolled_back = match state.current_release() {
                    Some(left) if tx.kind == Operation::Rollback => commit_of(left.id),
                    _ => None,
                };
                if let Some(commit) = tx.release.and_then(|release| commit_of(release.id)) {
                    changes.set_commit(&tx.id, &commit, rolled_back)?;
                }
            }
            _ if rejects_its_changes(tx) => changes.reject(&tx.id)?,
            _ => {}
        }
        if Records::of(&self.options.paths, target).restore_point()?.is_none() {
            crate::release::remove(&changes.deployment_secrets())?;
        }
        Ok(())
    }

    /// Records the rollbacks that an earlier release of Idunn kept only in the history. Must be called before any
    /// target is reconciled.
    pub(super) fn adopt_rollbacks(&self) -> Result<(), BoxError> {
        let history = self.history.list()?;
        for state in self.state_store.targets()?.records.values() {
            let target = &state.target;
            let changes = Changes::of(&self.options.paths, target);
            if changes.has_rollbacks() {
                continue;
            }
            let past = history.iter().filter(|entry| entry.target == *target).map(|entry| &entry.transaction);
            let mut previous_commit = None;
            for tx in release_changes(past.chain(&state.deployment)) {
                let summary = tx.release.and_then(|release| self.release_store.summary(target, &release.id).ok());
                let commit = summary.map(|summary| summary.revision);
                if let Some(commit) = &commit {
                    let rolled_back = if tx.kind == Operation::Rollback { previous_commit } else { None };
                    changes.set_commit(&tx.id, commit, rolled_back)?;
                }
                previous_commit = commit;
            }
        }
        Ok(())
    }

    /// Makes the copy for a process that an earlier release of Idunn started, once the files match its fingerprint.
    pub(super) fn adopt_secrets(&self, state: &TargetState) -> Result<(), BoxError> {
        let paths = &self.options.paths;
        let Some(current) = state.current else { return Ok(()) };
        let copy = SecretCopy::of_instance(paths, &state.target, &current.backend.instance);
        if copy.exists()? {
            return Ok(());
        }
        let secrets = secrets::read(&self.release_store.get(&state.target, &current.release.id)?.plan)?;
        if secret_copies::is_admitted(paths, state, &secrets) == Some(true) {
            copy.write(&secrets)?;
        }
        Ok(())
    }

    /// Whether a secret file is known to differ from the copy that the current process has.
    pub(super) fn secrets_changed(&self, state: &TargetState) -> bool {
        let compare = || {
            let built = self.release_store.get(&state.target, &state.serving()?.release.id).ok()?;
            secret_copies::is_admitted(&self.options.paths, state, &secrets::read(&built.plan).ok()?)
        };
        compare() == Some(false)
    }

    /// Returns the record of the current release, if there is one and it is readable.
    pub(super) fn current_build(&self, state: &TargetState) -> Option<Arc<BuiltRelease>> {
        self.release_store.get(&state.target, &state.current_release()?.id).ok()
    }
}

/// Returns whether a deployment has failed, unless it was cancelled before it took over.
fn rejects_its_changes(tx: &Transaction) -> bool {
    match &tx.outcome {
        Some(Outcome::FailedBeforeFencing(failure)) => !matches!(failure, Failure::Cancelled(_)),
        Some(Outcome::FailedAfterFencing(_)) => true,
        _ => false,
    }
}

/// Checks that `binding` selects commits as that of `current` did, so that its commit needs no new verification.
pub(super) fn check_commit_can_stay(current: &BuiltRelease, binding: &Binding) -> Result<(), String> {
    let old = &current.plan.binding().repository;
    let new = &binding.repository;
    let has_same_rules = old.origin == new.origin
        && old.admitted_ref == new.admitted_ref
        && old.minimum_revision == new.minimum_revision
        && old.selection == new.selection
        && old.pinned_revision == new.pinned_revision
        && old.release_authority_store == new.release_authority_store
        && old.release_tags == new.release_tags
        && old.recipe_path == new.recipe_path
        && old.gitlinks == new.gitlinks;
    if has_same_rules {
        return Ok(());
    }
    Err(format!(
        "the binding's `[repository]` may now select another commit: `idunn up {}` deploys that",
        binding.target
    ))
}
