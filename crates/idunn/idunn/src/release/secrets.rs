//! Reads the variables and secrets of a release from the operator's files.

use crate::config::binding::{RESERVED_PREFIX, SERVICE_KEY_ENV};
use crate::config::document::text::{AbsolutePath, EnvironmentName};
use crate::config::environment_file::EnvironmentFile;
use crate::config::plan::Plan;
use crate::workload::supervisor::{TRIAL_VARIABLE, VARIABLES};
use std::collections::BTreeMap;
use std::{fs, io};

/// The secret that holds the variables of `workload.environment_file` as JSON. The supervisor passes them on as values.
pub(crate) const VARIABLES_SECRET: &str = "GAMECULT_IDUNN_VARIABLES";

/// The content of each secret, by the variable that holds its path.
pub(crate) type Secrets = BTreeMap<EnvironmentName, Vec<u8>>;

pub(crate) fn read(plan: &Plan) -> io::Result<Secrets> {
    read_with_fallback(plan, &Secrets::new())
}

/// Like [`read`], but takes the content of an unreadable or invalid file from `fallback`, if that has it.
pub(crate) fn read_with_fallback(plan: &Plan, fallback: &Secrets) -> io::Result<Secrets> {
    let mut secrets = Secrets::new();
    for (name, path) in plan.secret_files() {
        let secret = read_file(&name, &path).or_else(|error| fallback.get(&name).cloned().ok_or(error))?;
        secrets.insert(name, secret);
    }
    match read_variables_secret(plan) {
        Ok(variables) => secrets.extend(variables),
        Err(error) => {
            let (name, json) = fallback.iter().find(|(name, _)| name.as_str() == VARIABLES_SECRET).ok_or(error)?;
            let variables: BTreeMap<EnvironmentName, String> = serde_json::from_slice(json)?;
            check_required_variables(plan, &variables)?;
            secrets.insert(name.clone(), json.clone());
        }
    }
    Ok(secrets)
}

/// Like [`read`], but omits each file that is unreadable or invalid.
pub(crate) fn read_valid(plan: &Plan) -> Secrets {
    let mut secrets = Secrets::new();
    for (name, path) in plan.secret_files() {
        if let Ok(secret) = read_file(&name, &path) {
            secrets.insert(name, secret);
        }
    }
    secrets.extend(read_variables_secret(plan).unwrap_or_default());
    secrets
}

fn read_variables_secret(plan: &Plan) -> io::Result<Option<(EnvironmentName, Vec<u8>)>> {
    let Some(variables) = read_variables(plan)? else { return Ok(None) };
    let name = VARIABLES_SECRET.parse().expect("the constant is a valid variable name");
    Ok(Some((name, serde_json::to_vec(&variables)?)))
}

/// Returns the file from which [`read`] takes a secret.
pub(crate) fn source(plan: &Plan, name: &EnvironmentName) -> Option<AbsolutePath> {
    if name.as_str() == VARIABLES_SECRET {
        plan.binding().workload.environment_file.clone()
    } else {
        plan.secret_files().remove(name)
    }
}

pub(super) fn read_file(name: &EnvironmentName, path: &AbsolutePath) -> io::Result<Vec<u8>> {
    fs::read(path.as_path())
        .map_err(|error| io::Error::new(error.kind(), format!("cannot read the secret {name} in {path}: {error}")))
}

/// Reads the binding's `environment_file`, if it has one, and checks that the program gets its required variables.
pub(crate) fn read_variables(plan: &Plan) -> io::Result<Option<BTreeMap<EnvironmentName, String>>> {
    let Some(path) = &plan.binding().workload.environment_file else { return Ok(None) };
    let mut variables = EnvironmentFile::read(path.as_path())?.variables();
    variables.retain(|name, _| !is_set_by_idunn(name));
    check_required_variables(plan, &variables)?;
    Ok(Some(variables))
}

fn check_required_variables(plan: &Plan, variables: &BTreeMap<EnvironmentName, String>) -> io::Result<()> {
    let workload = &plan.binding().workload;
    let is_missing = |name: &&EnvironmentName| {
        !variables.contains_key(*name)
            && !workload.environment.contains_key(*name)
            && !workload.secret_files.contains_key(*name)
    };
    let mut required = plan.recipe().program.iter().flat_map(|program| &program.required_environment);
    if let Some(name) = required.find(|name| is_missing(name) && !is_set_by_idunn(name)) {
        return Err(io::Error::other(format!(
            "the recipe requires {name}: run `idunn env set {} {name}`",
            plan.target()
        )));
    }
    Ok(())
}

/// Returns whether Idunn sets a variable itself, so that a file of variables cannot.
pub(crate) fn is_set_by_idunn(name: &EnvironmentName) -> bool {
    let name = name.as_str();
    VARIABLES.contains(&name) || [TRIAL_VARIABLE, SERVICE_KEY_ENV].contains(&name) || name.starts_with(RESERVED_PREFIX)
}
