//! Finds the words of a service's commands into which Compose has put the value of a variable, which may be a password.
//!
//! It compares them with the file before interpolation. A word counts as secret unless that shows it to be literal.

use super::model::strings;
use deploy::project::Service;
use serde_json::Value;
use std::collections::BTreeSet;

/// The words that the translation puts before a script.
const SHELL: [&str; 2] = ["/bin/sh", "-c"];

/// `written` is the service without interpolation, or null if that is unknown.
pub(super) fn secret_words(service: &Service, written: &Value) -> BTreeSet<String> {
    let main_command: Vec<String> = service.entrypoint.iter().chain(&service.arguments).cloned().collect();
    let check = service.health_check.as_ref().map(|check| check.command.clone()).unwrap_or_default();
    let mut words = BTreeSet::new();
    for (command, texts) in [
        (&main_command, [strings(&written["entrypoint"]), strings(&written["command"])].concat()),
        (&check, strings(&written["healthcheck"]["test"])),
        (&service.release_command, strings(&written["x-socialweb"]["release_command"])),
    ] {
        words.extend(command.iter().filter(|word| !is_literal(word, &texts)).cloned());
    }
    words
}

fn is_literal(word: &str, texts: &[String]) -> bool {
    let is_constant = |text: &str| !text.replace("$$", "").contains('$');
    if word.is_empty() || SHELL.contains(&word) || (!texts.is_empty() && texts.iter().all(|text| is_constant(text))) {
        return true;
    }
    // Compose splits a command that is one string.
    let parts = texts.iter().flat_map(|text| text.split_whitespace().chain([text.as_str()]));
    parts.filter(|part| is_constant(part)).any(|part| part.replace("$$", "$") == word)
}

#[cfg(test)]
mod tests {
    use crate::compose::tests::Fixture;

    #[test]
    fn only_the_words_with_the_value_of_a_variable_are_secret() {
        let Some(fixture) = Fixture::new() else { return };
        fixture.write(".env", "PASSWORD=redis\nFLAGS=-a b\n");
        fixture.write("base.yaml", "services: {base: {entrypoint: [run, '${PASSWORD}']}}");
        for (keys, expected) in [
            ("command: 'redis-server --requirepass ${PASSWORD} $$HOME'", &["redis"][..]),
            ("command: 'run $FLAGS --key=${UNSET_:-default}'", &["--key=default", "-a", "b"]),
            ("command: sh -c 'echo $$PASSWORD'", &[]),
            ("extends: {file: base.yaml, service: base}", &["redis"]),
            ("healthcheck: {test: 'cli -a ${PASSWORD} ping'}", &["cli -a redis ping"]),
            ("healthcheck: {test: [CMD, cli, '-p${PASSWORD}', ping]}", &["-predis"]),
            ("x-socialweb: {release_command: 'migrate $PASSWORD'}", &["migrate redis"]),
        ] {
            let (service, _) = fixture.service(&format!("image: app, {keys}")).unwrap();
            assert_eq!(Vec::from_iter(service.secret_words), expected, "{keys}");
        }
    }
}
