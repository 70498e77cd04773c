//! Adapts the process spec and the launch of a service that is built on CultLib, GameCult's service library.

use crate::config::plan::Plan;
use crate::config::recipe::Argument;
use crate::workload::{Launch, descriptors};
use idunn_runtime::{Dependency, DependencyKind, Digest, INSTANCE_KEY_ENV, ProcessSpec, SERVICE_KEY_ENV};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::{fs, io};

/// The length limit of CultLib's identifiers.
const MAX_IDENTIFIER_BYTES: usize = 256;

/// Returns whether the plan is for a native service with a key file in CultLib's format. An unreadable key file is
/// reported when the process starts.
pub(crate) fn is_used_by(plan: &Plan) -> bool {
    if plan.recipe().program.is_some() {
        return false;
    }
    let Some((_, path)) = plan.secret_files().into_iter().find(|(name, _)| name.as_str() == SERVICE_KEY_ENV) else {
        return false;
    };
    fs::read(path.as_path()).is_ok_and(|file| idunn_runtime::cultlib::is_key_file(&file))
}

/// Converts a spec to the form that CultLib validates.
pub(crate) fn adapt_spec(mut spec: ProcessSpec, plan: &Plan) -> io::Result<ProcessSpec> {
    spec.source_repository = repository_name(&spec.source_repository);
    spec.state_contract = state_contract(plan.recipe().text())?;
    spec.dependencies = spec.dependencies.into_iter().map(with_authority).collect();
    Ok(spec)
}

/// Makes the driver pass both signing keys as descriptors.
pub(crate) fn adapt_launch(launch: &mut Launch) {
    for (variable, descriptor) in [INSTANCE_KEY_ENV, SERVICE_KEY_ENV].into_iter().zip(descriptors::NAMES) {
        if let Some(key) = launch.credentials.remove(variable) {
            launch.credentials.insert(descriptor.to_owned(), key);
        }
    }
}

fn with_authority(mut dependency: Dependency) -> Dependency {
    if dependency.kind == DependencyKind::ExternalOperatorBinding && dependency.provider.is_some() {
        dependency.provider_authority = Some("external-operator-binding".parse().expect("the literal is a valid name"));
    }
    dependency
}

/// Converts an origin to `HOST/OWNER/REPOSITORY`. An origin without such a form, such as a path, is named by its digest.
pub(super) fn repository_name(origin: &str) -> String {
    let location = origin.split_once("://").map_or(origin, |(_, location)| location);
    let location = location.rsplit_once('@').map_or(location, |(_, location)| location);
    let name = location.trim_end_matches(".git").replace(':', "/");
    let segments: Vec<&str> = name.split('/').collect();
    let has_valid_segments = segments.len() >= 3
        && segments[0].contains('.')
        && !segments.iter().any(|segment| matches!(*segment, "" | "." | ".."));
    let has_valid_characters = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte));
    if has_valid_segments && has_valid_characters && name.len() <= MAX_IDENTIFIER_BYTES {
        return name;
    }
    format!("local.invalid/origin/{}", Digest::of(origin).hex())
}

/// Returns the digest of the recipe's `[state]` table as a MessagePack array.
///
/// Services have this digest compiled in, so the types below fix the order of the fields and keep the values as written.
pub(super) fn state_contract(recipe: &str) -> io::Result<Option<Digest>> {
    let recipe: Recipe = toml::from_str(recipe).map_err(io::Error::other)?;
    let Some(state) = recipe.state else { return Ok(None) };
    Ok(Some(Digest::of(rmp_serde::to_vec(&state).map_err(io::Error::other)?)))
}

#[derive(Deserialize)]
struct Recipe {
    state: Option<State>,
}

#[derive(Serialize, Deserialize)]
struct State {
    schema_generation: String,
    #[serde(default)]
    slots: Vec<Slot>,
    migration: Option<Migration>,
}

#[derive(Serialize, Deserialize)]
struct Slot {
    id: String,
    relative_path: String,
    kind: String,
    schema: String,
    writer: String,
    recovery: String,
    startup: String,
}

#[derive(Serialize, Deserialize)]
struct Migration {
    executable_artifact: String,
    from_generations: BTreeSet<String>,
    to_generation: String,
    #[serde(default)]
    arguments: Vec<Argument>,
}
