//! Decides whether a new release keeps the service's existing data (its *state*) or must migrate it. A *generation* is
//! a version of the state's format.
//!
//! A release's `Plan` has two parts. The recipe, from the repository, declares the generation that the release needs
//! and those that it can migrate from. The binding, from the operator, names the data directory (`state_root`) and
//! allows a migration by naming the old one (`previous_state_root`).

pub mod launcher;
mod marker;
mod staging;
#[cfg(test)]
mod tests;

pub(crate) use marker::GenerationMarker;
pub(crate) use staging::StagingDir;

use crate::config::document::text::AbsolutePath;
use crate::config::plan::Plan;
use idunn_runtime::Name;

/// How a new release gets its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DataTransition {
    /// The release uses compatible existing state, or starts without any.
    Keeps,
    /// The release migrates the previous state into a new directory.
    Migrates,
}

/// Decides how `new_plan` gets its state, given the deployed `current_plan` and the content of the state directories.
///
/// # Errors
/// Fails if the state is incompatible or its generation is unknown. The message suggests a fix.
pub(crate) fn data_transition(current_plan: Option<&Plan>, new_plan: &Plan) -> Result<DataTransition, String> {
    let Some(state) = &new_plan.recipe().state else { return Ok(DataTransition::Keeps) };
    let current_plan = current_plan.filter(|current_plan| current_plan.recipe().state.is_some());
    let (root, expected) = (new_plan.binding().state_root(), &state.schema_generation);
    let root_changes = current_plan.is_some_and(|current_plan| current_plan.binding().state_root() != root);
    let existing_generation = state_generation(current_plan, &root)?;
    let previous_root = new_plan.binding().workload.previous_state_root.as_ref();
    if let Some(previous_root) = previous_root.filter(|_| root_changes || existing_generation.is_none()) {
        if let Some(current) = current_plan
            .map(|current_plan| current_plan.binding().state_root())
            .filter(|current| current != previous_root)
        {
            return Err(format!(
                "the state is in {current}, and not in `workload.previous_state_root`, which is {previous_root}"
            ));
        }
        let accepted = state.migration.iter().flat_map(|migration| &migration.from_generations);
        let Some(actual) = state_generation(current_plan, previous_root)? else {
            return Err(format!(
                "the generation of the state in {previous_root} is unknown: write its name to {previous_root}/.idunn-generation"
            ));
        };
        if accepted.clone().any(|accepted| *accepted == actual) {
            return Ok(DataTransition::Migrates);
        }
        let accepted = accepted.map(ToString::to_string).collect::<Vec<_>>().join(", ");
        return Err(format!(
            "the state in {previous_root} has generation {actual}, but the migration accepts only {accepted}"
        ));
    }
    match existing_generation {
        Some(actual) if actual != *expected => Err(format!(
            "the release expects state generation {expected}, but {root} has {actual}: deploy a compatible \
             release, or set a new `workload.state_root` in the binding. To migrate the state, also set \
             `previous_state_root = \"{root}\"` and add a migration to the recipe (`program.migration` or \
             `[state.migration]`); otherwise the service starts with empty state"
        )),
        None if GenerationMarker::read(root.as_path()).is_ok_and(|marker| marker.is_some()) => Err(format!(
            "{root} contains the migration output of an abandoned deployment: remove it, or set \
             `previous_state_root` to migrate again"
        )),
        _ => Ok(DataTransition::Keeps),
    }
}

/// Returns the generation of a state directory, from its marker file or else from the deployed release that uses it.
/// Returns `None` for migration output that no service has written to (`untouched`), because that can be discarded.
fn state_generation(current_plan: Option<&Plan>, root: &AbsolutePath) -> Result<Option<Name>, String> {
    let marker = GenerationMarker::read(root.as_path())
        .map_err(|error| format!("cannot determine the generation of the state in {root}: {error}"))?;
    if let Some(marker) = marker {
        return Ok((!marker.untouched).then_some(marker.generation));
    }
    let owner = current_plan.filter(|current_plan| current_plan.binding().state_root() == *root);
    Ok(owner.and_then(|current_plan| current_plan.recipe().state.as_ref()).map(|state| state.schema_generation.clone()))
}
