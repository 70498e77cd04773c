//! Gives each `VOLUME` of an app's image a claim, unless a mount covers it or the user has removed it.
//!
//! A run does so for the declarations that it knows. The node reports any others before the container starts, and the
//! controller then adds them to the release.

use super::volumes::{claim_name, edit_volumes, has_claims, persistent_mounts, replaced_mount};
use super::{CONTAINER, Kind, annotation, find_container, new_object, set_annotation, update_strategy};
use crate::{Error, Settings, Volume, elements, text};
use node_api::image_volumes::{MISSING_REASON, REQUIRE_ANNOTATION, Report, exempt_paths, uncovered};
use node_api::volume::SEED_VOLUMES_ANNOTATION;
use serde_json::{Value, json};
use std::path::Path;

/// An image's declarations add no volume beyond this number in one app.
const MAX_VOLUMES: usize = 16;
const MAX_EXEMPT_PATHS: usize = 32;

/// Returns the volumes that the run's image may need.
pub(super) fn declared(settings: &Settings) -> Vec<Volume> {
    let paths = settings.image_defaults.iter().flat_map(|image| &image.volumes).map(String::as_str);
    uncovered(paths, []).iter().map(|path| Volume::new(path, None)).collect()
}

/// Adds the volumes of the image to the settings. `template` is that of the release before the run.
pub(super) fn add_declared(settings: &mut Settings, template: &Value) -> Result<(), Error> {
    let declared = declared(settings);
    let exempt = exempt_after(settings, template);
    let own: Vec<&str> = settings.volumes.iter().map(Volume::mount_path).collect();
    let mut covered: Vec<&str> = mount_paths(template).filter(|path| !settings.is_unset(path)).collect();
    covered.extend(&own);
    covered.extend(exempt.iter().map(String::as_str));
    let missing = uncovered(declared.iter().map(Volume::mount_path), covered);
    let other_count = persistent_mounts(&template["spec"]).filter(|(path, _)| !own.contains(path)).count();
    check_count(own.len() + other_count, &missing)?;
    settings.volumes.extend(missing.iter().map(|path| Volume::new(path, None)));
    Ok(())
}

/// Makes the node check the image of a single app. A project has described all of its images.
pub(super) fn edit_requirement(template: &mut Value, settings: &Settings) {
    let mut value = String::new();
    if settings.service.is_none() && !settings.is_literal {
        value = json!(exempt_after(settings, template)).to_string();
    }
    set_annotation(template, REQUIRE_ANNOTATION, &value);
}

/// Returns the paths that the user has removed with this run or an earlier one.
fn exempt_after(settings: &Settings, template: &Value) -> Vec<String> {
    let mut paths = exempt_paths(annotation(template, REQUIRE_ANNOTATION));
    let removed = settings.unset.iter().filter(|item| item.starts_with('/')).map(String::as_str);
    paths.extend(uncovered(removed, paths.iter().map(String::as_str)));
    paths.retain(|path| settings.volumes.iter().all(|volume| volume.mount_path() != path));
    paths.split_off(paths.len().saturating_sub(MAX_EXEMPT_PATHS))
}

fn mount_paths(template: &Value) -> impl Iterator<Item = &str> {
    let mounts = elements(&find_container(&template["spec"]["containers"])["volumeMounts"]);
    mounts.iter().map(|mount| text(&mount["mountPath"]))
}

fn check_count(existing: usize, missing: &[String]) -> Result<(), Error> {
    if missing.is_empty() || existing + missing.len() <= MAX_VOLUMES {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "the image keeps data in {:.512}, but an app gets at most {MAX_VOLUMES} volumes; add a volume at a directory \
         above them, or remove each one that need not last",
        missing.join(", ")
    ))
    .with_cli_hint(", with --volume or --unset"))
}

/// Returns the report of a Pod that waits for volumes, if `template` still lacks one of them.
pub(crate) fn reported_volumes(pod: &Value, template: &Value) -> Option<Report> {
    let waiting = &find_container(&pod["status"]["containerStatuses"])["state"]["waiting"];
    if waiting["reason"] != MISSING_REASON {
        return None;
    }
    let mut report = Report::parse(text(&waiting["message"]))?;
    report.missing = uncovered(report.missing.iter().map(String::as_str), mount_paths(template));
    (!report.missing.is_empty()).then_some(report)
}

/// Refuses to add a claim for a `VOLUME` that may have moved, because the image has none in a mount of the `working` release.
/// `template` is that of the new release.
pub(crate) fn check_moved_volumes(app: &str, working: &Value, template: &Value, report: &Report) -> Result<(), Error> {
    // An earlier version has given the same image no claims.
    if annotation(working, REQUIRE_ANNOTATION).is_empty() && image_of(working) == image_of(template) {
        return Ok(());
    }
    let is_accounted_for = |old_path: &str, _: &str| {
        let is_removed = mount_paths(template).all(|path| path != old_path);
        is_removed || report.declared.iter().any(|path| Path::new(path).starts_with(old_path))
    };
    for path in &report.missing {
        if let Some((old_path, claim)) = replaced_mount(&working["spec"], path, is_accounted_for) {
            return Err(Error::Conflict(format!(
                "{app} would get an empty volume at {path:.256}, without the data that it has at {old_path:.256} in the \
                 claim {claim}, for which the image has no VOLUME. To keep using that data, configure the program for its \
                 path, and remove the new one (CLI: pass --unset {path:.256}). To add the empty volume, name it \
                 (CLI: pass --volume {path:.256})"
            )));
        }
    }
    Ok(())
}

fn image_of(template: &Value) -> &Value {
    &find_container(&template["spec"]["containers"])["image"]
}

/// Mounts volumes in the template of a Deployment, and returns their claims.
pub(crate) fn mount_volumes(deployment: &mut Value, paths: &[String]) -> Result<Vec<Value>, Error> {
    let settings = Settings {
        name: text(&deployment["metadata"]["name"]).to_owned(),
        volumes: paths.iter().map(|path| Volume::new(path, None)).collect(),
        ..Settings::default()
    };
    let spec = &mut deployment["spec"];
    let pod = &mut spec["template"]["spec"];
    check_count(persistent_mounts(pod).count(), paths)?;
    let index = elements(&pod["containers"]).iter().position(|container| container["name"] == CONTAINER);
    let index = index.ok_or_else(|| Error::Invalid(format!("the Deployment has no container named {CONTAINER:?}")))?;
    let had_claims = has_claims(pod);
    edit_volumes(pod, index, &settings);
    set_annotation(&mut spec["template"], SEED_VOLUMES_ANNOTATION, "true");
    update_strategy(spec, had_claims);
    let new_claim = |volume| new_object(Kind::PersistentVolumeClaim, &claim_name(&settings, volume), &settings);
    Ok(settings.volumes.iter().map(new_claim).collect())
}
