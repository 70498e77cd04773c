//! Finds the changes of a run that would delete other apps, damage data or hide it. It performs no I/O.

use super::Plan;
use crate::apply::Update;
use crate::objects::{GIVEN_VARIABLES_ANNOTATION, Kind, PROJECT_LABEL, annotation, persistent_mounts, replaced_mount};
use crate::{Error, command, name_of, text};
use api::Cluster;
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

/// A run that would create a preview is checked against the source, and the refusal leaves no cluster.
fn deletion_advice(app: &str, cluster: &Cluster) -> String {
    let name = name_of(cluster);
    let advice = format!("run `app delete {app} --cluster {name}` first, which keeps its volumes");
    if cluster.metadata.uid.is_some() {
        return advice;
    }
    format!(
        "{advice}. The cluster {name} does not exist yet; to create it, deploy the source's Compose file with the \
         same --cluster and --fork-of"
    )
}

/// `updates` are those of all services of the run.
pub(super) fn check(
    update: &Update<'_>,
    updates: &[Update<'_>],
    removed: &[&Value],
    cluster: &Cluster,
) -> Result<(), Error> {
    let name = &update.settings.name;
    if let Some(working) = update.history().and_then(|history| history.last_working())
        && command::runs_once(&working.template) != command::runs_once(update.template())
    {
        return Err(Error::Conflict(format!(
            "{name} cannot change between a one-time service and one that keeps running; {}",
            deletion_advice(name, cluster)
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
                "{name} would write to its volume at {path} while the removed service {other} still does; {}",
                deletion_advice(other, cluster)
            )));
        }
    }
    check_unset_variables(update, cluster)?;
    check_new_claims(update, updates, removed, cluster)
}

/// Refuses a default, as in `${NAME:-}`, or a missing dotenv file in place of a deployed value. A checkout without `.env` has
/// only the defaults.
fn check_unset_variables(update: &Update<'_>, cluster: &Cluster) -> Result<(), Error> {
    let Some(service) = &update.settings.service else { return Ok(()) };
    // The source of a preview keeps its values.
    if cluster.metadata.uid.is_none() || update.draft().is_some_and(|draft| draft.submission.replaces_source) {
        return Ok(());
    }
    // A pending release counts, so that the result does not depend on how soon the controller judges it.
    let (template, deployed_values) = update.replaced_release();
    let given = annotation(template, GIVEN_VARIABLES_ANNOTATION);
    // A deleted service and a release of version 0.1.5 have only their values.
    let given: Option<Vec<String>> = serde_json::from_str(given).ok();
    let is_replaced = |key: &String| {
        let deployed = deployed_values.get(key).map_or("", text);
        !deployed.is_empty() && deployed != text(&update.after(Kind::Secret)["data"][key])
    };
    let was_given = |name: &&String| given.as_ref().is_none_or(|given| given.contains(name));
    if let Some(file) = service.missing_env_files.iter().find(was_given) {
        let mut keys: Vec<String> = deployed_values.keys().cloned().collect();
        keys.retain(|key| !key.starts_with('.') && is_replaced(key));
        if !keys.is_empty() {
            return Err(Error::Conflict(format!(
                "{} would lose the deployed value of {:.512}, because this run lacks its env_file {file:.256}; copy that file \
                 here. To do without its values, make it empty for one run",
                service.name,
                keys.join(", ")
            )));
        }
    }
    let mut lost = Vec::new();
    for (variable, keys) in &service.unset_variables {
        let is_lost = match &given {
            Some(given) if !given.contains(variable) => false,
            Some(_) if keys.is_empty() => !update.is_unchanged(),
            _ => keys.iter().any(is_replaced),
        };
        if is_lost {
            lost.push(variable.as_str());
        }
    }
    if lost.is_empty() {
        return Ok(());
    }
    Err(Error::Conflict(format!(
        "{} would lose a deployed value, because this run lacks {:.512}; set each in .env or the environment. To remove \
         a value, set its variable to the empty string for one run",
        service.name,
        lost.join(", ")
    )))
}

/// Refuses an empty volume in place of one with data.
///
/// A new service may be any removed one under another name, with another image and another path.
fn check_new_claims(
    update: &Update<'_>,
    updates: &[Update<'_>],
    removed: &[&Value],
    cluster: &Cluster,
) -> Result<(), Error> {
    let name = &update.settings.name;
    let has_worked = update.history().is_some_and(|history| history.last_working().is_some());
    let predecessors = if has_worked { vec![update.before(Kind::Deployment)] } else { removed.to_vec() };
    let after = claims_of(update.after(Kind::Deployment));
    let is_mounted =
        |claim: &str| updates.iter().any(|other| claims_of(other.after(Kind::Deployment)).contains_key(claim));
    for path in update.new_claims().filter_map(|(claim, _)| after.get(claim.as_str())) {
        let overlaps = |other: &str| Path::new(path).starts_with(other) || Path::new(other).starts_with(path);
        for app in &predecessors {
            let is_kept = |old_path: &str, claim: &str| {
                if overlaps(old_path) { after.contains_key(claim) } else { is_mounted(claim) }
            };
            let pod = &app["spec"]["template"]["spec"];
            let Some((old_path, claim)) = replaced_mount(pod, path, is_kept) else { continue };
            let owner = text(&app["metadata"]["name"]);
            let other_way = if has_worked && !overlaps(old_path) {
                format!("add the new volume in one run that also mounts {old_path}, and remove that mount in the next")
            } else if has_worked {
                format!("delete each service that uses the volume: {}", deletion_advice(owner, cluster))
            } else {
                format!("add {name} in one run, and remove {owner} in the next")
            };
            return Err(Error::Conflict(format!(
                "{name} would get an empty volume at {path}, without the data that {owner} has in the claim {claim}. To keep \
                 the data, keep the service's name, and the volume's name and path; a mount without a `source` can have a size \
                 too. To start without it, {other_way}"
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
        if after.get(claim) != Some(&path) && update.settings.image_defaults.is_some() {
            warnings.push(format!(
                "{name} no longer has its earlier data at {path}; the claim {claim} keeps it, and \
                 returns with the earlier mount"
            ));
        }
    }
    let fix = match update.history().and_then(|history| history.last_working()) {
        Some(working) if !command::runs_once(update.template()) => {
            format!("`app rollback {name} --to {} --with-secrets` restores it with that release", working.number)
        }
        _ => "if it needs the value, set it and deploy again".to_owned(),
    };
    let values = &update.after(Kind::Secret)["data"];
    for (key, value) in update.before(Kind::Secret)["data"].as_object().into_iter().flatten() {
        if !key.starts_with('.') && value != "" && text(&values[key]).is_empty() {
            warnings.push(format!("{name} loses the value of its variable {key}; {fix}"));
        }
    }
    let variables = update.settings.service.iter().flat_map(|service| service.variables.keys());
    for key in variables.filter(|key| values[*key].is_null()) {
        warnings
            .push(format!("{name} runs without the variable {key}, which has neither a given nor a deployed value"));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advised_deletion_names_a_missing_cluster() {
        let mut cluster = crate::new_cluster("pr-1");
        assert!(deletion_advice("db", &cluster).contains("pr-1 does not exist yet"));
        cluster.metadata.uid = Some("1".to_owned());
        assert_eq!(
            deletion_advice("db", &cluster),
            "run `app delete db --cluster pr-1` first, which keeps its volumes"
        );
    }
}
