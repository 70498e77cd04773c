//! Finds the variables that a service refers to. The server then refuses a default in place of a deployed value, and the
//! client refuses a secret in a field that viewers can read.

use super::Findings;
use super::files::{Entry, file_name, relative};
use super::model::strings;
use super::translate::Input;
use deploy::project::Service;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;

/// The variables in these keys select a version or a port of the host, and each run may choose another.
const KEYS_WITHOUT_VALUES: [&str; 3] = ["build", "image", "ports"];
/// A variable whose name ends with one of these words holds a secret.
const SECRET_WORDS: [&str; 7] = ["CREDENTIALS", "KEY", "PASS", "PASSWORD", "PWD", "SECRET", "TOKEN"];
/// A shorter value is a part of many texts by chance.
const MIN_SECRET_BYTES: usize = 6;

/// Returns the names after each `$` or `${` of a text that Compose has not interpolated.
pub(super) fn names_in(text: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for part in text.split("$$").flat_map(|part| part.split('$').skip(1)) {
        let rest = part.strip_prefix('{').unwrap_or(part);
        let name = rest.split(|character: char| !character.is_ascii_alphanumeric() && character != '_').next();
        let name = name.unwrap_or_default();
        if name.starts_with(|character: char| !character.is_ascii_digit()) {
            names.insert(name.to_owned());
        }
    }
    names
}

/// `written` is the service without interpolation, or null if that is unknown. It may then use any variable of the file.
pub(super) fn record(input: &Input, written: &Value, service: &mut Service) {
    let mut names = input.referenced.clone();
    if let Some(fields) = written.as_object() {
        let fields = fields.iter().filter(|(key, _)| !KEYS_WITHOUT_VALUES.contains(&key.as_str()));
        names = fields.flat_map(|(_, value)| names_in(&value.to_string())).collect();
    }
    let assignments = strings(&written["environment"]);
    for name in names {
        match input.variables.get(&name) {
            Some(value) if value.is_empty() => {}
            Some(_) => {
                service.given_variables.insert(name);
            }
            None if written.is_null() => {
                let empty = service.variables.iter().filter(|(_, value)| value.as_deref() == Some(""));
                service.unset_variables.insert(name, empty.map(|(key, _)| key.clone()).collect());
            }
            None => {
                let pairs = assignments.iter().filter_map(|assignment| assignment.split_once('='));
                let keys =
                    pairs.filter(|(_, text)| names_in(text).contains(&name)).map(|(key, _)| key.to_owned()).collect();
                service.unset_variables.insert(name, keys);
            }
        }
    }
}

/// Records which of the service's optional dotenv files this computer has. An empty one is neither given nor missing.
pub(super) fn record_env_files(input: &Input, name: &str, service: &mut Service) {
    let entries = input.with_env_files["services"][name]["env_file"].as_array().into_iter().flatten();
    for path in entries.filter(|entry| entry["required"] == false).filter_map(|entry| entry["path"].as_str()) {
        let path = input.directory.join(path);
        let label = env_file_label(&path, input.directory);
        if input.files.entry(&path) == Entry::Absent {
            service.missing_env_files.insert(label);
        } else if !input.files.read_file(&path).is_ok_and(|file| file.content.is_empty()) {
            service.given_variables.insert(label);
        }
    }
}

/// The label is the same in every checkout, and differs from the name of any variable.
fn env_file_label(path: &Path, directory: &Path) -> String {
    match relative(path, directory) {
        Some(inside) => format!("./{inside}"),
        None => format!(".../{}", file_name(path)),
    }
}

/// Refuses the values that may be secret, in the fields that Kubernetes cannot read from a Secret.
pub(super) fn check_visible_fields(input: &Input, written: &Value, service: &Service, findings: &mut Findings) {
    let variables_in = |field: &Value, value: Option<&str>| -> BTreeSet<String> {
        if !written.is_null() {
            let mut names = names_in(&field.to_string());
            names.retain(|name| input.variables.get(name).is_some_and(|value| !value.is_empty()));
            return names;
        }
        let value = value.unwrap_or_default().to_lowercase();
        let is_part = |part: &str| part.len() >= MIN_SECRET_BYTES && value.contains(&part.to_lowercase());
        let used = input.variables.iter().filter(|(name, part)| input.referenced.contains(*name) && is_part(part));
        used.map(|(name, _)| name.clone()).collect()
    };
    for name in variables_in(&written["x-socialweb"]["health_path"], service.health_path.as_deref()) {
        findings.refuse(format!(
            "viewers can read x-socialweb.health_path, which has the value of {name}; write the path itself, or request \
             it in a `healthcheck`, which is stored as a secret"
        ));
    }
    for (key, value) in [("user", &service.user), ("hostname", &service.hostname)] {
        for name in variables_in(&written[key], value.as_deref()) {
            if SECRET_WORDS.iter().any(|word| name.to_uppercase().ends_with(word)) {
                findings.refuse(format!(
                    "viewers can read `{key}`, which has the value of {name}; if that is no secret, write the value itself"
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compose::tests::Fixture;
    use serde_json::json;

    #[test]
    fn a_doubled_dollar_names_no_variable() {
        assert_eq!(Vec::from_iter(names_in("$A-${B:-${C_1}} $$D $$$E $1 $")), ["A", "B", "C_1", "E"]);
    }

    #[test]
    fn a_service_names_its_given_and_its_unset_variables() {
        let Some(fixture) = Fixture::new() else { return };
        fixture.write(".env", "GIVEN_=1\nEMPTY_=\n");
        let keys =
            "image: 'app:${TAG_:-1}', command: 'run ${FLAG_:-}', environment: {A: '${UNSET_:-}', B: '$GIVEN_$EMPTY_'}";
        let (service, _) = fixture.service(keys).unwrap();
        assert_eq!(json!(service.given_variables), json!(["GIVEN_"]));
        assert_eq!(json!(service.unset_variables), json!({"FLAG_": [], "UNSET_": ["A"]}));
    }

    #[test]
    fn no_secret_reaches_a_field_that_viewers_read() {
        let Some(fixture) = Fixture::new() else { return };
        fixture.write(".env", "API_TOKEN=correct-horse\nCHECK_=battery-staple\nID_=1000\nVALKEY_UID=999\n");
        for (keys, is_refused) in [
            ("x-socialweb: {health_path: '/up/${CHECK_}'}", true),
            ("user: '${VALKEY_UID}', x-socialweb: {health_path: '${BASE_:-}/up'}", false),
            ("user: '${API_TOKEN}'", true),
            ("hostname: 'web-${API_TOKEN}'", true),
            ("user: '${ID_}', hostname: 'web-${ID_}', x-socialweb: {health_path: /up}", false),
        ] {
            let error = fixture.service(&format!("image: app, {keys}")).err().map(|error| format!("{error:#}"));
            assert_eq!(error.is_some(), is_refused, "{keys}: {error:?}");
            assert!(error.is_none_or(|error| error.contains("viewers can read") && !error.contains("horse")), "{keys}");
        }
    }
}
