//! Selects the release that a rollback reuses.
//!
//! A release's plan is the configuration that it was built with: the repository's build instructions (recipe) and the
//! operator's settings (binding). A state generation is a version of the service's data format.

use super::shared::{BoxError, Daemon};
use crate::build::BuiltRelease;
use crate::config::bindings::check_against_running;
use crate::config::plan::Plan;
use crate::release::InstalledReleases;
use crate::state::restore_point::Records;
use idunn_promotion::{Operation, Outcome, TargetState};
use idunn_runtime::{Digest, Name};
use std::sync::Arc;

impl Daemon {
    /// Returns the release that a rollback from `current` should restore: the last other one that was deployed.
    ///
    /// Changing a secret creates a new release of the same commit and plan. Such duplicates of `current` are skipped,
    /// unless the operator created `current` deliberately with `idunn up --again`.
    pub(super) fn previous_release(&self, state: &TargetState, current: &Digest) -> Result<Option<Digest>, BoxError> {
        let history = self.history.list()?.into_iter().filter(|past| past.target == state.target);
        let deployed: Vec<(Operation, Digest)> = history
            .map(|past| past.transaction)
            .chain(state.deployment.clone())
            .filter(|deployment| deployment.outcome == Some(Outcome::Succeeded))
            .filter_map(|deployment| {
                Some((deployment.kind, deployment.release.filter(|release_spec| release_spec.is_service())?.id))
            })
            .collect();
        let was_forced =
            matches!(deployed.iter().find(|(_, release)| release == current), Some((Operation::Redeploy, _)));
        let current_build = self.release_store.get(&state.target, current)?;
        let differs = |earlier: Arc<BuiltRelease>| {
            was_forced
                || earlier.plan.id() != current_build.plan.id()
                || earlier.commit.revision != current_build.commit.revision
        };
        let mut releases = deployed.into_iter().rev().map(|(_, release)| release);
        Ok(releases
            .find(|release| release != current && self.release_store.get(&state.target, release).is_ok_and(differs)))
    }

    /// Returns the release for the rollback `id`, if it is intact and uses the same state. That is the release that
    /// served before the current one, unless a restore has selected another.
    pub(super) fn rollback_release(&self, state: &TargetState, id: &Name) -> Result<Arc<BuiltRelease>, BoxError> {
        let rollback_error =
            |cause: &str| format!("cannot roll back: {cause}; revert the commit and run `idunn up {}`", state.target);
        let current =
            self.release_store.get(&state.target, &state.current.ok_or("no service is admitted")?.release.id)?;
        let previous = match Records::of(&self.options.paths, &state.target).selected_release(id)? {
            Some(release) => release,
            None => self
                .previous_release(state, &current.release)?
                .ok_or_else(|| rollback_error("the history has no earlier release"))?,
        };
        let is_intact = |built: &Arc<BuiltRelease>| {
            InstalledReleases::open(built.plan.binding().release_root().as_path())
                .is_ok_and(|root| root.verify(&built.release).is_ok())
        };
        let previous = self
            .release_store
            .get(&state.target, &previous)
            .ok()
            .filter(is_intact)
            .ok_or_else(|| rollback_error("the previous release was modified or removed"))?;
        let describe = |plan: &Plan| match &plan.recipe().state {
            Some(state) => format!("state generation {} in {}", state.schema_generation, plan.binding().state_root()),
            None => "no state".to_owned(),
        };
        let (previous_state, current_state) = (describe(&previous.plan), describe(&current.plan));
        if previous_state != current_state {
            let cause = format!("the previous release uses {previous_state}, and the current one {current_state}");
            let (old_root, new_root) = (previous.plan.binding().state_root(), current.plan.binding().state_root());
            if previous.plan.recipe().state.is_none() || old_root == new_root {
                return Err(rollback_error(&cause).into());
            }
            return Err(format!(
                "cannot roll back: {cause}. To return to the old directory, set `workload.state_root = \"{old_root}\"` \
                 in the binding and remove `workload.previous_state_root`; then revert the commit and run `idunn up {}`. \
                 Writes since the migration stay behind in {new_root}",
                state.target
            )
            .into());
        }
        self.read_rollback_secrets(state, &previous)?;
        check_against_running(previous.plan.binding(), &self.state_store, &self.release_store)?;
        Ok(previous)
    }
}
