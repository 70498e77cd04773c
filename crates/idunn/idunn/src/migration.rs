//! What becomes of a service's state when another release takes over: it is kept, brought forward or left behind.

pub mod launcher;
mod mark;
mod place;
#[cfg(test)]
mod tests;

pub use mark::Mark;
pub use place::Place;

use crate::document::text::AbsolutePath;
use crate::plan::Plan;
use idunn_runtime::Name;

/// What the next release finds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Succession {
    /// State that it understands, or none.
    Keeps,
    /// What its migration makes of the state before, in a place of its own.
    Migrates,
}

/// Finds out how a release takes over the state of the one that is admitted, or what else is where the binding says.
///
/// # Errors
/// When it would not understand what it finds, with what the operator can do, and when that cannot be told.
pub fn succession(before: Option<&Plan>, next: &Plan) -> Result<Succession, String> {
    let Some(state) = &next.recipe().state else { return Ok(Succession::Keeps) };
    let before = before.filter(|before| before.recipe().state.is_some());
    let (place, expected) = (next.binding().state_root(), &state.schema_generation);
    let moves = before.is_some_and(|before| before.binding().state_root() != place);
    let found = generation(before, &place)?;
    let source = next.binding().workload.previous_state_root.as_ref();
    if let Some(source) = source.filter(|_| moves || found.is_none()) {
        if let Some(there) = before.map(|before| before.binding().state_root()).filter(|there| there != source) {
            return Err(format!(
                "the state is in {there}, and not in `workload.previous_state_root`, which is {source}"
            ));
        }
        let takes = state.migration.iter().flat_map(|migration| &migration.from_generations);
        let Some(is) = generation(before, source)? else {
            return Err(format!(
                "nobody knows of which generation the state in {source} is: if you do, write it into \
                 {source}/.idunn-generation"
            ));
        };
        if takes.clone().any(|takes| *takes == is) {
            return Ok(Succession::Migrates);
        }
        let takes = takes.map(ToString::to_string).collect::<Vec<_>>().join(", ");
        return Err(format!("the state in {source} is of the generation {is}, and its migration takes only {takes}"));
    }
    match found {
        Some(is) if is != *expected => Err(format!(
            "it expects state of the generation {expected}, and {place} has {is}: deploy a release that expects that, or \
             name a new `workload.state_root` in the binding. With `previous_state_root = \"{place}\"` beside it and a \
             migration in the recipe (`program.migration` or `[state.migration]`) the state is brought forward; without \
             them the service begins with none"
        )),
        None if Mark::read(place.as_path()).is_ok_and(|mark| mark.is_some()) => Err(format!(
            "{place} has what a migration made for a release that was given up: remove that, or name a `previous_state_root` \
             from which it is made anew"
        )),
        _ => Ok(Succession::Keeps),
    }
}

/// Of which generation the state in a place is: what is written there, or what the admitted release expects of its own.
fn generation(before: Option<&Plan>, place: &AbsolutePath) -> Result<Option<Name>, String> {
    let mark =
        Mark::read(place.as_path()).map_err(|error| format!("the state in {place} cannot be judged: {error}"))?;
    if let Some(mark) = mark {
        return Ok(Some(mark.generation).filter(|_| !mark.untouched));
    }
    let own = before.filter(|before| before.binding().state_root() == *place);
    Ok(own.and_then(|before| before.recipe().state.as_ref()).map(|state| state.schema_generation.clone()))
}
