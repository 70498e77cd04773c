//! Moves the words of an app's commands that may hold a password into its Secret, because viewers can read a Pod template.
//!
//! Each such word becomes a variable, to which the command refers. Its key is that of a configuration file, so it belongs to
//! the release, as the rest of the command does.

use super::{CONTAINER, annotation, edit_list, escape, find_container, passwords, set_annotation, upsert};
use crate::command::RELEASE_COMMAND_ANNOTATION;
use crate::secrets::{Values, shared_name};
use crate::{Error, Settings, elements, text};
use data_encoding::BASE64;
use node_api::apps::ARGUMENT_VARIABLE_PREFIX;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Starts with [`CONFIG_KEY_PREFIX`](crate::secrets::CONFIG_KEY_PREFIX). The key of a file has no underscore.
pub(crate) const ARGUMENT_KEY_PREFIX: &str = ".config-_";
/// A shorter value of a secret, such as `1` or `true`, is a part of many words by chance.
const MIN_SECRET_BYTES: usize = 6;
const MAX_HIDDEN_WORDS: usize = 64;
/// The commands of a container, each with its JSON pointer.
const COMMANDS: [(Field, &str); 3] =
    [(Field::Command, "/command"), (Field::Args, "/args"), (Field::Check, "/readinessProbe/exec/command")];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Field {
    Command,
    Args,
    Check,
    Release,
}

impl Field {
    fn name(self) -> &'static str {
        match self {
            Self::Command => "COMMAND",
            Self::Args => "ARGS",
            Self::Check => "CHECK",
            Self::Release => "RELEASE",
        }
    }

    /// Returns the text that the program gets, or `None` if the user's word refers to variables.
    fn literal(self, word: &str) -> Option<String> {
        if matches!(self, Self::Check | Self::Release) {
            return Some(word.to_owned());
        }
        let literal = word.replace("$$", "$");
        (escape(&literal) == word).then_some(literal)
    }
}

struct Hider<'a> {
    marked_words: Option<&'a BTreeSet<String>>,
    secret_values: Vec<String>,
    /// The word of each variable, or `None` if the Secret has it from an earlier run.
    variables: BTreeMap<String, Option<String>>,
}

impl Hider<'_> {
    fn is_secret(&self, word: &str) -> bool {
        self.marked_words.is_some_and(|words| words.contains(word))
            || self.secret_values.iter().any(|value| word.contains(value.as_str()))
    }

    fn hide(&mut self, field: Field, command: &mut Value) {
        let Some(words) = command.as_array_mut() else { return };
        // A shell reads the variable itself, so this check needs nothing of its node.
        let is_script = field == Field::Check && words.len() == 3 && words[0] == "/bin/sh" && words[1] == "-c";
        let first_index = if is_script { 2 } else { 0 };
        for (index, word) in words.iter_mut().enumerate().skip(first_index) {
            let variable = format!("{ARGUMENT_VARIABLE_PREFIX}{}_{index}", field.name());
            let reference = if is_script { format!("eval \"${variable}\"") } else { format!("$({variable})") };
            if *word == reference.as_str() {
                self.variables.insert(variable, None);
            } else if let Some(literal) = field.literal(text(word)).filter(|literal| self.is_secret(literal)) {
                self.variables.insert(variable, Some(literal));
                *word = reference.into();
            }
        }
    }
}

/// Edits a Pod template and the `values` of its Secret.
pub(super) fn hide(template: &mut Value, values: &mut Values, settings: &Settings) -> Result<(), Error> {
    let decode = |value: &Value| String::from_utf8(BASE64.decode(text(value).as_bytes()).ok()?).ok();
    let variables = values.iter().filter(|(key, _)| !key.starts_with('.')).filter_map(|(_, value)| decode(value));
    let mut hider = Hider {
        marked_words: settings.service.as_ref().map(|service| &service.secret_words),
        secret_values: variables.filter(|value| value.len() >= MIN_SECRET_BYTES).collect(),
        variables: BTreeMap::new(),
    };
    let release_command = serde_json::from_str::<Value>(annotation(template, RELEASE_COMMAND_ANNOTATION)).ok();
    let container = find_container(&template["spec"]["containers"]);
    let commands = COMMANDS.iter().filter_map(|(_, pointer)| container.pointer(pointer)).chain(&release_command);
    hider.secret_values.extend(passwords::find(commands.flat_map(elements).map(text)));
    if let Some(mut command) = release_command {
        hider.hide(Field::Release, &mut command);
        set_annotation(template, RELEASE_COMMAND_ANNOTATION, &command.to_string());
    }
    let containers = elements(&template["spec"]["containers"]);
    let Some(index) = containers.iter().position(|container| container["name"] == CONTAINER) else { return Ok(()) };
    let query = settings.health_path.as_deref().and_then(|path| path.split_once('?')).map_or("", |(_, query)| query);
    if hider.secret_values.iter().any(|value| query.contains(value.as_str())) {
        return Err(Error::Invalid(
            "the health path has the value of a secret, and viewers can read it; request it in a health command"
                .to_owned(),
        ));
    }
    let container = &mut template["spec"]["containers"][index];
    for (field, pointer) in COMMANDS {
        if let Some(command) = container.pointer_mut(pointer) {
            hider.hide(field, command);
        }
    }
    if hider.variables.len() > MAX_HIDDEN_WORDS {
        return Err(Error::Invalid(format!(
            "at most {MAX_HIDDEN_WORDS} words of its commands can have the value of a variable; pass the values in variables"
        )));
    }
    store(container, values, &hider.variables, &settings.name);
    Ok(())
}

/// Keeps the containers of a manifest from starting without the hidden words, which no manifest has. They would otherwise
/// get the variable's name as a password.
pub(super) fn require_values(object: &mut Value) {
    let containers = object.pointer_mut("/spec/template/spec/containers").and_then(Value::as_array_mut);
    let variables = containers.into_iter().flatten().filter_map(|container| container.get_mut("env")?.as_array_mut());
    for variable in variables.flatten() {
        if text(&variable["name"]).starts_with(ARGUMENT_VARIABLE_PREFIX)
            && let Some(is_optional) = variable.pointer_mut("/valueFrom/secretKeyRef/optional")
        {
            *is_optional = false.into();
        }
    }
}

/// Gives a container and its Secret exactly these `variables` with arguments.
fn store(container: &mut Value, values: &mut Values, variables: &BTreeMap<String, Option<String>>, app: &str) {
    let is_obsolete = |name: &str| name.starts_with(ARGUMENT_VARIABLE_PREFIX) && !variables.contains_key(name);
    values.retain(|key, _| !key.strip_prefix(ARGUMENT_KEY_PREFIX).is_some_and(is_obsolete));
    edit_list(container, "env", |list| {
        list.retain(|variable| !is_obsolete(text(&variable["name"])));
        for (name, word) in variables {
            let Some(word) = word else { continue };
            let key = format!("{ARGUMENT_KEY_PREFIX}{name}");
            let source = json!({"secretKeyRef": {"name": shared_name(app), "key": key, "optional": true}});
            upsert(list, "name", json!({"name": name, "valueFrom": source}));
            values.insert(key, BASE64.encode(word.as_bytes()).into());
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_literal_password_is_hidden_in_each_command() {
        let probe = json!({"exec": {"command": ["/bin/sh", "-c", "redis-cli -a horse ping"]}});
        let container = json!({"name": CONTAINER, "args": ["--requirepass", "horse"], "readinessProbe": probe});
        let mut template = json!({"spec": {"containers": [container]}});
        let mut values = Values::default();
        hide(&mut template, &mut values, &Settings::default()).unwrap();
        assert!(!template.to_string().contains("horse"), "{template}");
        assert_eq!(values.len(), 2);
    }

    #[test]
    fn a_health_path_with_a_secret_is_refused() {
        let mut template = json!({"spec": {"containers": [{"name": CONTAINER}]}});
        let mut values = Values::from_iter([("TOKEN".to_owned(), json!(BASE64.encode(b"status")))]);
        for (path, is_accepted) in [("/status?full=1", true), ("/up?token=status", false)] {
            let settings = Settings { health_path: Some(path.to_owned()), ..Settings::default() };
            assert_eq!(hide(&mut template, &mut values, &settings).is_ok(), is_accepted, "{path}");
        }
    }

    #[test]
    fn a_manifest_does_not_start_without_its_hidden_words() {
        let mut container = json!({"name": "app"});
        let variables = [(format!("{ARGUMENT_VARIABLE_PREFIX}COMMAND_2"), Some("hunter22".to_owned()))].into();
        store(&mut container, &mut Values::default(), &variables, "cache");
        let mut deployment = json!({"spec": {"template": {"spec": {"containers": [container]}}}});
        require_values(&mut deployment);
        let variable = &deployment["spec"]["template"]["spec"]["containers"][0]["env"][0];
        assert_eq!(variable["valueFrom"]["secretKeyRef"]["optional"], false);
    }
}
