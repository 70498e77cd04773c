//! Warns if the deployed commit's Procfile, `app.json` or `package.json` is not the one that its recipe was written for.

use super::Context;
use super::init::RECIPE_PATH;
use crate::build::BuiltRelease;
use crate::config::declarations::{FILES, change_warning};
use crate::config::document::read_bounded;
use crate::config::document::text::RelativePath;
use crate::source::Sources;
use crate::system::command::{CancelToken, Deadline};
use crate::util::text::sanitize;
use idunn_promotion::TargetState;
use runtime::BoxError;
use std::time::Duration;

/// A build locks the mirror while it fetches, and a warning is not worth a long wait.
const MIRROR_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the warnings for the release in service. There are none if this user cannot read its files.
pub(super) fn warnings(ctx: &Context, state: &TargetState) -> Vec<String> {
    let release = match (state.serving(), state.site) {
        (Some(current), _) => current.release.id,
        (None, Some(site)) => site.current.id,
        (None, None) => return Vec::new(),
    };
    let Ok(built) = ctx.release_store.get(&state.target, &release) else { return Vec::new() };
    let recipe = built.plan.recipe();
    // `idunn init` writes no `[service]`.
    if recipe.program.is_none() && recipe.static_release.is_none() {
        return Vec::new();
    }
    let Ok(contents) = read_files(ctx, &built) else { return Vec::new() };
    let files = FILES.into_iter().zip(contents);
    let warnings = files.filter_map(|(file, content)| change_warning(recipe.text(), file, &content));
    warnings.map(|warning| sanitize(&warning)).collect()
}

/// Returns the content of each of [`FILES`]. A missing file is empty.
fn read_files(ctx: &Context, built: &BuiltRelease) -> Result<Vec<Vec<u8>>, BoxError> {
    let recipe = built.plan.recipe();
    let binding = built.plan.binding();
    let has_source_tree = recipe.program.is_some() && !recipe.content_directory().as_os_str().is_empty();
    if has_source_tree {
        let app = binding.release_root().as_path().join(built.release.hex()).join(recipe.content_directory());
        if !app.try_exists()? {
            return Err("the release is not installed".into());
        }
        let mut contents = Vec::new();
        for file in FILES {
            contents.push(durable_files::ignore_not_found(read_bounded(&app.join(file)))?.unwrap_or_default());
        }
        return Ok(contents);
    }
    // The release is a site or a single binary.
    let project = binding.repository.recipe_path.as_str().strip_suffix(RECIPE_PATH).unwrap_or_default();
    let mut paths = Vec::new();
    for file in FILES {
        paths.push(format!("{project}{file}").parse::<RelativePath>()?);
    }
    let deadline = Deadline::new(MIRROR_TIMEOUT, CancelToken::default());
    let sources = Sources::open(&ctx.paths.mirrors())?;
    Ok(sources.read_files(&binding.target, &binding.repository, &built.commit.revision, &paths, &deadline)?)
}
