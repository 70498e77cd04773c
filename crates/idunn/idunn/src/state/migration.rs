//! Decides whether a new release keeps the existing state or must migrate it.

pub mod launcher;
mod marker;
mod staging;
#[cfg(test)]
mod tests;

pub use marker::GenerationMarker;
pub use staging::StagingDir;

use crate::config::document::text::AbsolutePath;
use crate::config::plan::Plan;
use idunn_runtime::Name;

/// How a new release gets its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Succession {
    /// The release uses compatible existing state, or starts without any.
    Keeps,
    /// The release migrates the previous state into a new directory.
    Migrates,
}

/// Decides how `next` gets its state, given the admitted release `before` and the content of the state directories.
///
/// # Errors
/// Fails if the state is incompatible or its generation is unknown. The message suggests a fix.
pub fn succession(before: Option<&Plan>, next: &Plan) -> Result<Succession, String> {
    let Some(state) = &next.recipe().state else { return Ok(Succession::Keeps) };
    let before = before.filter(|before| before.recipe().state.is_some());
    let (root, expected) = (next.binding().state_root(), &state.schema_generation);
    let moves = before.is_some_and(|before| before.binding().state_root() != root);
    let found = generation(before, &root)?;
    let source = next.binding().workload.previous_state_root.as_ref();
    if let Some(source) = source.filter(|_| moves || found.is_none()) {
        if let Some(current) = before.map(|before| before.binding().state_root()).filter(|current| current != source) {
            return Err(format!(
                "the state is in {current}, and not in `workload.previous_state_root`, which is {source}"
            ));
        }
        let accepted = state.migration.iter().flat_map(|migration| &migration.from_generations);
        let Some(actual) = generation(before, source)? else {
            return Err(format!(
                "the generation of the state in {source} is unknown: write its name to {source}/.idunn-generation"
            ));
        };
        if accepted.clone().any(|accepted| *accepted == actual) {
            return Ok(Succession::Migrates);
        }
        let accepted = accepted.map(ToString::to_string).collect::<Vec<_>>().join(", ");
        return Err(format!(
            "the state in {source} has generation {actual}, but the migration accepts only {accepted}"
        ));
    }
    match found {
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
        _ => Ok(Succession::Keeps),
    }
}

/// Returns the generation of a state directory, from its marker or else from the admitted release that uses it.
fn generation(before: Option<&Plan>, root: &AbsolutePath) -> Result<Option<Name>, String> {
    let marker = GenerationMarker::read(root.as_path())
        .map_err(|error| format!("cannot determine the generation of the state in {root}: {error}"))?;
    if let Some(marker) = marker {
        return Ok(Some(marker.generation).filter(|_| !marker.untouched));
    }
    let owner = before.filter(|before| before.binding().state_root() == *root);
    Ok(owner.and_then(|before| before.recipe().state.as_ref()).map(|state| state.schema_generation.clone()))
}
