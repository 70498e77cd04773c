//! Selects the variables and secrets of each new process, and records which changes were admitted or rejected.
//!
//! A release's plan fixes its recipe and binding. Its variables and secrets are in files that the operator can edit at
//! any time, so only an operator's deployment reads those. Every other start repeats the admitted copy.

use super::shared::{BoxError, Daemon};
use crate::build::BuiltRelease;
use crate::config::binding::Binding;
use crate::config::document::Document;
use crate::release::secret_copies::{self, SecretCopy, changed_versions};
use crate::release::secrets::{self, Secrets};
use crate::state::restore_point::Records;
use crate::store::changes::{Changes, binding_version};
use idunn_promotion::{Failure, Operation, Outcome, TargetState, Transaction};
use idunn_runtime::{Digest, Name};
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
        let deployment = state.deployment.as_ref().filter(|tx| tx.instance == *instance);
        let secrets = match deployment {
            Some(tx) if self.applies_changes(state, tx)? => self.read_changed_secrets(state, built, tx)?,
            // Crash recovery, a backup or a restore.
            _ => secret_copies::admitted_or_files(paths, state, &built.plan)?,
        };
        secret_copies::record(paths, &state.target, instance, &secrets)?;
        if let Some(tx) = deployment
            && built.plan.recipe().database_commands().is_some()
        {
            SecretCopy::of_deployment(paths, &state.target, &tx.id, &built.release).write(&secrets)?;
        }
        Ok(secrets)
    }

    /// Returns false for a backup, and for a restore that keeps the release.
    fn applies_changes(&self, state: &TargetState, tx: &Transaction) -> Result<bool, BoxError> {
        let request = Records::of(&self.options.paths, &state.target).request(&tx.id)?;
        Ok(request.is_none() || tx.kind == Operation::Rollback)
    }

    /// Reads the files, and records the versions that the deployment tries. A rollback skips rejected versions.
    fn read_changed_secrets(
        &self,
        state: &TargetState,
        built: &BuiltRelease,
        tx: &Transaction,
    ) -> Result<Secrets, BoxError> {
        let paths = &self.options.paths;
        let changes = Changes::of(paths, &state.target);
        let mut secrets = secrets::read(&built.plan)?;
        let current = self.current_build(state);
        // An unreadable copy must not block the deployment that replaces it.
        let admitted =
            current.as_ref().and_then(|current| secret_copies::admitted(paths, state, &current.plan).ok().flatten());
        let mut attempted = Vec::new();
        for (name, version) in changed_versions(&secrets, admitted.as_ref()) {
            let source = secrets::source(&built.plan, &name);
            let has_same_source =
                current.as_ref().is_some_and(|current| secrets::source(&current.plan, &name) == source);
            let is_skipped =
                tx.kind == Operation::Rollback && has_same_source && changes.rejected_by(&version).is_some();
            match admitted.as_ref().and_then(|admitted| admitted.get(&name)) {
                Some(value) if is_skipped => {
                    secrets.insert(name, value.clone());
                }
                _ => attempted.push(version),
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
                    Some(left) if tx.kind == Operation::Rollback => commit_of(left.id()),
                    _ => None,
                };
                if let Some(commit) = tx.release().and_then(|release| commit_of(release.id())) {
                    changes.set_commit(&tx.id, &commit, rolled_back)?;
                }
            }
            (_, Some(Outcome::FailedBeforeFencing(Failure::Cancelled(_)))) => {}
            (_, Some(Outcome::FailedBeforeFencing(_) | Outcome::FailedAfterFencing(_))) => changes.reject(&tx.id)?,
            _ => {}
        }
        if Records::of(&self.options.paths, target).restore_point()?.is_none() {
            crate::release::remove(&changes.deployment_secrets())?;
        }
        Ok(())
    }

    /// Makes the copy for a process that an earlier release of Idunn started, once the files match its fingerprint.
    pub(super) fn adopt_secrets(&self, state: &TargetState) -> Result<(), BoxError> {
        let paths = &self.options.paths;
        let Some(current) = state.current() else { return Ok(()) };
        let copy = SecretCopy::of_instance(paths, &state.target, &current.backend().instance);
        if copy.exists()? {
            return Ok(());
        }
        let secrets = secrets::read(&self.release_store.get(&state.target, &current.release().id())?.plan)?;
        if secret_copies::is_admitted(paths, state, &secrets) == Some(true) {
            copy.write(&secrets)?;
        }
        Ok(())
    }

    /// Whether a secret file is known to differ from the copy that the current process has.
    pub(super) fn secrets_changed(&self, state: &TargetState) -> bool {
        let compare = || {
            let built = self.release_store.get(&state.target, &state.serving()?.release().id()).ok()?;
            secret_copies::is_admitted(&self.options.paths, state, &secrets::read(&built.plan).ok()?)
        };
        compare() == Some(false)
    }

    /// Returns the record of the current release, if there is one and it is readable.
    pub(super) fn current_build(&self, state: &TargetState) -> Option<Arc<BuiltRelease>> {
        self.release_store.get(&state.target, &state.current_release()?.id()).ok()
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
