//! Finds the changes of a run that would delete other apps, damage data or hide it. It performs no I/O.

use super::{Image, Plan};
use crate::apply::Update;
use crate::objects::{IMAGE_ANNOTATION, Kind, PROJECT_LABEL, annotation, persistent_mounts};
use crate::{Error, command, text};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;

/// Returns the Deployments of the project that the plan lacks. Refuses to take over any other app.
pub(super) fn removed_services<'a>(plan: &Plan, apps: &'a [Value]) -> Result<Vec<&'a Value>, Error> {
    let mut removed = Vec::new();
    for app in apps {
        let name = text(&app["metadata"]["name"]);
        match (app["metadata"]["labels"][PROJECT_LABEL].as_str(), plan.find(name)) {
            (Some(project), _) if project != plan.name => {
                return Err(Error::Conflict(format!(
                    "the cluster has the project {project}, not {}; pass --name {project} to update that \
                     project, or choose another cluster",
                    plan.name
                )));
            }
            (None, Some(_)) => {
                return Err(Error::Conflict(format!(
                    "the cluster has an app {name} that is not in the project; delete that app, or choose another cluster"
                )));
            }
            (Some(_), None) => removed.push(app),
            _ => {}
        }
    }
    Ok(removed)
}

/// The mount path of each claim.
fn claims_of(deployment: &Value) -> BTreeMap<&str, &str> {
    persistent_mounts(&deployment["spec"]["template"]["spec"]).map(|(path, claim)| (claim, path)).collect()
}

pub(super) fn check(update: &Update<'_>, removed: &[&Value], cluster: &str) -> Result<(), Error> {
    let name = &update.settings.name;
    if let Some(working) = update.history().and_then(|history| history.last_working())
        && command::runs_once(&working.template) != command::runs_once(update.template())
    {
        return Err(Error::Conflict(format!(
            "{name} cannot change between a one-time service and one that keeps running; \
             run `app delete {name} --cluster {cluster}` first, which keeps its volumes"
        )));
    }
    // A removed service runs until the run has worked, so a renamed database would have two writers.
    let before = claims_of(update.before(Kind::Deployment));
    for (claim, path) in claims_of(update.after(Kind::Deployment)) {
        let mut running = removed.iter().filter(|app| app["spec"]["replicas"] != 0);
        if !before.contains_key(claim)
            && let Some(other) = running.find(|app| claims_of(app).contains_key(claim))
        {
            let other = text(&other["metadata"]["name"]);
            return Err(Error::Conflict(format!(
                "{name} would write to its volume at {path} while the removed service {other} still does; \
                 run `app delete {other} --cluster {cluster}` first, which keeps the volume"
            )));
        }
    }
    check_new_claims(update, removed, cluster)
}

/// Refuses an empty volume in place of one with data, in this service or in a removed one with its image. A database would
/// start, and the run would work.
fn check_new_claims(update: &Update<'_>, removed: &[&Value], cluster: &str) -> Result<(), Error> {
    let name = &update.settings.name;
    let image_name = |deployment: &Value| {
        let image = serde_json::from_str::<Image>(annotation(&deployment["spec"]["template"], IMAGE_ANNOTATION));
        image.ok().map(|image| crate::default_name(&image.name))
    };
    let desired = update.after(Kind::Deployment);
    let mut predecessors: Vec<&Value> =
        removed.iter().copied().filter(|app| image_name(app) == image_name(desired)).collect();
    if update.history().is_some_and(|history| history.last_working().is_some()) {
        predecessors = vec![update.before(Kind::Deployment)];
    }
    let after = claims_of(desired);
    for path in update.new_claims().filter_map(|(claim, _)| after.get(claim.as_str())) {
        let overlaps = |other: &str| Path::new(path).starts_with(other) || Path::new(other).starts_with(path);
        for app in &predecessors {
            let is_hidden =
                |(claim, other): &(&str, &str)| other == path || (overlaps(other) && !after.contains_key(claim));
            if let Some((claim, _)) = claims_of(app).into_iter().find(is_hidden) {
                let owner = text(&app["metadata"]["name"]);
                return Err(Error::Conflict(format!(
                    "{name} would get an empty volume at {path}, without the data that {owner} has in the claim {claim}. To keep \
                     the data, keep the service's name, and the volume's name and path; a mount without a `source` can have a size \
                     too. To start without it, run `app delete {owner} --cluster {cluster}` first, and likewise for each service \
                     that shares the volume. That also deletes their secret values"
                )));
            }
        }
    }
    Ok(())
}

pub(super) fn warnings(update: &Update<'_>) -> Vec<String> {
    let name = &update.settings.name;
    let mut warnings = Vec::new();
    let after = claims_of(update.after(Kind::Deployment));
    for (claim, path) in claims_of(update.before(Kind::Deployment)) {
        if after.get(claim) != Some(&path) && update.settings.image_defaults.is_some() {
            warnings.push(format!(
                "{name} no longer has its earlier data at {path}; the claim {claim} keeps it, and \
                 returns with the earlier mount"
            ));
        }
    }
    let values = &update.after(Kind::Secret)["data"];
    for (key, value) in update.before(Kind::Secret)["data"].as_object().into_iter().flatten() {
        if !key.starts_with('.') && value != "" && text(&values[key]).is_empty() {
            warnings.push(format!("{name} loses the value of its variable {key}"));
        }
    }
    let variables = update.settings.service.iter().flat_map(|service| service.variables.keys());
    for key in variables.filter(|key| values[*key].is_null()) {
        warnings
            .push(format!("{name} runs without the variable {key}, which has neither a given nor a deployed value"));
    }
    warnings
}
