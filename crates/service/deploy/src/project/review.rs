//! Finds the changes of a run that would delete other apps, damage data or hide it. It performs no I/O.

use super::Plan;
use crate::apply::Update;
use crate::objects::{Kind, PROJECT_LABEL, persistent_mounts};
use crate::{Error, command, text};
use serde_json::Value;
use std::collections::BTreeMap;

/// Returns the Deployments of the project that the plan lacks. Refuses to take over any other app.
pub(super) fn removed_services<'a>(plan: &Plan, apps: &'a [Value]) -> Result<Vec<&'a Value>, Error> {
    let mut removed = Vec::new();
    for app in apps {
        let name = text(&app["metadata"]["name"]);
        match (app["metadata"]["labels"][PROJECT_LABEL].as_str(), plan.find(name)) {
            (Some(project), _) if project != plan.name => {
                return Err(Error::Conflict(format!(
                    "the cluster has the project {project}, not {}; pass --name {project} to update that project, or choose another cluster",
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

pub(super) fn check(update: &Update<'_>, removed: &[&Value]) -> Result<(), Error> {
    let name = &update.settings.name;
    if let Some(working) = update.history().and_then(|history| history.last_working())
        && command::runs_once(&working.template) != command::runs_once(update.template())
    {
        return Err(Error::Conflict(format!(
            "{name} cannot change between a one-time service and one that keeps running; run `app delete {name}` first, which keeps its volumes"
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
                "{name} would write to its volume at {path} while the removed service {other} still does; run `app delete {other}` first, which keeps the volume"
            )));
        }
    }
    Ok(())
}

pub(super) fn warnings(update: &Update<'_>) -> Vec<String> {
    let name = &update.settings.name;
    let mut warnings = Vec::new();
    let after = claims_of(update.after(Kind::Deployment));
    for (claim, path) in claims_of(update.before(Kind::Deployment)) {
        if !after.contains_key(claim) && update.settings.image_defaults.is_some() {
            warnings.push(format!(
                "{name} no longer has its earlier data at {path}; the claim {claim} keeps it, and returns with the earlier mount"
            ));
        }
    }
    let values = &update.after(Kind::Secret)["data"];
    for (key, value) in update.before(Kind::Secret)["data"].as_object().into_iter().flatten() {
        if !key.starts_with('.') && value != "" && text(&values[key]).is_empty() {
            warnings.push(format!("{name} loses the value of its variable {key}"));
        }
    }
    warnings
}
