//! Moves the arguments of an app's commands into its Secret, because viewers can read a Pod template, and any argument may
//! be a password.
//!
//! Each argument becomes a variable, to which the command refers. Its key is that of a configuration file, so it belongs to
//! the release, as the rest of the command does. A run [reveals](reveal) the arguments, edits the commands, and
//! [hides](hide) them again.

use super::{CONTAINER, annotation, edit_list, escape, set_annotation};
use crate::command::RELEASE_COMMAND_ANNOTATION;
use crate::secrets::{Values, shared_name};
use crate::{Error, Settings, elements, text};
use data_encoding::BASE64;
use node_api::apps::{ARGUMENT_VARIABLE_PREFIX, argument_variable};
use serde_json::{Value, json};

/// Starts with [`CONFIG_KEY_PREFIX`](crate::secrets::CONFIG_KEY_PREFIX). The key of a file has no underscore.
pub(crate) const ARGUMENT_KEY_PREFIX: &str = ".config-_";
/// Each argument adds about 200 bytes to every copy of the Pod template.
const MAX_ARGUMENTS: usize = 512;
/// A shorter value of a secret, such as `1` or `true`, is a part of many texts by chance.
const MIN_SECRET_BYTES: usize = 6;
/// The commands of a container, each with its JSON pointer.
const COMMANDS: [(Field, &str); 3] =
    [(Field::Command, "/command"), (Field::Args, "/args"), (Field::Check, "/readinessProbe/exec/command")];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Field {
    Command,
    Args,
    Check,
    Release,
    /// The command of `app run`.
    Run,
}

impl Field {
    fn variable_prefix(self) -> String {
        let name = match self {
            Self::Command => "COMMAND",
            Self::Args => "ARGS",
            Self::Check => "CHECK",
            Self::Release => "RELEASE",
            Self::Run => "RUN",
        };
        format!("{ARGUMENT_VARIABLE_PREFIX}{name}_")
    }

    fn has_key(self, key: &str) -> bool {
        key.strip_prefix(ARGUMENT_KEY_PREFIX).is_some_and(|name| name.starts_with(&self.variable_prefix()))
    }

    /// Whether Kubernetes expands `$(NAME)` and `$$` in the words.
    fn is_expanded(self) -> bool {
        matches!(self, Self::Command | Self::Args)
    }

    /// Returns the text that the program gets, or `None` if an edit of the Deployment has made the word refer to variables.
    fn literal(self, word: &str) -> Option<String> {
        if !self.is_expanded() {
            return Some(word.to_owned());
        }
        let literal = word.replace("$$", "$");
        (escape(&literal) == word).then_some(literal)
    }
}

/// Returns the variable to which a word refers, directly or as the script of a shell.
fn referenced_variable(word: &str) -> Option<&str> {
    let in_script = word.strip_prefix("eval \"$").and_then(|rest| rest.strip_suffix('"'));
    argument_variable(word).or(in_script.filter(|name| name.starts_with(ARGUMENT_VARIABLE_PREFIX)))
}

fn key_of(variable: &str) -> String {
    format!("{ARGUMENT_KEY_PREFIX}{variable}")
}

fn decode(value: &Value) -> Option<String> {
    String::from_utf8(BASE64.decode(text(value).as_bytes()).ok()?).ok()
}

fn app_container(template: &mut Value) -> Option<&mut Value> {
    let containers = template.pointer_mut("/spec/containers")?.as_array_mut()?;
    containers.iter_mut().find(|container| container["name"] == CONTAINER)
}

/// Calls `edit` with the words of each command in a Pod template.
fn edit_commands(template: &mut Value, mut edit: impl FnMut(Field, &mut [Value])) {
    if let Ok(mut words) = serde_json::from_str::<Vec<Value>>(annotation(template, RELEASE_COMMAND_ANNOTATION)) {
        edit(Field::Release, &mut words);
        set_annotation(template, RELEASE_COMMAND_ANNOTATION, &Value::from(words).to_string());
    }
    let Some(container) = app_container(template) else { return };
    for (field, pointer) in COMMANDS {
        if let Some(words) = container.pointer_mut(pointer).and_then(Value::as_array_mut) {
            edit(field, words);
        }
    }
}

/// Puts the arguments that a Secret's `values` have back into the commands of a Pod template.
pub(crate) fn reveal(template: &mut Value, values: &Values) {
    edit_commands(template, |field, words| {
        for word in words {
            let stored = referenced_variable(text(word)).and_then(|variable| values.get(&key_of(variable)));
            if let Some(literal) = stored.and_then(decode) {
                *word = if field.is_expanded() { escape(&literal).into() } else { literal.into() };
            }
        }
    });
}

/// Replaces the arguments that are still hidden in a command with an ellipsis.
pub(crate) fn abbreviate(mut words: Vec<String>) -> Vec<String> {
    if let Some(index) = words.iter().position(|word| referenced_variable(word).is_some()) {
        words.truncate(index);
        words.push("…".to_owned());
    }
    words
}

/// The variables that hold the arguments of a container, each with its value.
#[derive(Default)]
struct Variables(Vec<(String, String)>);

impl Variables {
    fn take_from(&mut self, field: Field, words: &mut [Value]) {
        // A shell reads the variable itself, so this check needs nothing of its node.
        let is_script = field == Field::Check && words.len() == 3 && words[0] == "/bin/sh" && words[1] == "-c";
        let first_index = match field {
            // The program may be the image's entrypoint.
            Field::Args => 0,
            _ if is_script => 2,
            _ => 1,
        };
        for (index, word) in words.iter_mut().enumerate().skip(first_index) {
            let Some(literal) = field.literal(text(word)) else { continue };
            let name = format!("{}{index}", field.variable_prefix());
            *word = if is_script { format!("eval \"${name}\"").into() } else { format!("$({name})").into() };
            self.0.push((name, literal));
        }
    }

    /// Adds them to a container and to the `values` of the Secret that it reads them from.
    fn store(self, container: &mut Value, secret: &str, values: &mut Values, is_optional: bool) -> Result<(), Error> {
        if self.0.len() > MAX_ARGUMENTS {
            return Err(Error::Invalid(format!(
                "the commands can have at most {MAX_ARGUMENTS} arguments together; pass a script to `sh -c` instead"
            )));
        }
        edit_list(container, "env", |list| {
            for (name, literal) in self.0 {
                let key = key_of(&name);
                let source = json!({"secretKeyRef": {"name": secret, "key": key, "optional": is_optional}});
                list.push(json!({"name": name, "valueFrom": source}));
                values.insert(key, BASE64.encode(literal.as_bytes()).into());
            }
        });
        Ok(())
    }
}

/// Edits a [revealed](reveal) Pod template and the `values` of its Secret.
pub(super) fn hide(template: &mut Value, values: &mut Values, settings: &Settings) -> Result<(), Error> {
    check_health_path(settings, values)?;
    let mut variables = Variables::default();
    let mut is_incomplete = false;
    edit_commands(template, |field, words| {
        is_incomplete |= words.iter().any(|word| referenced_variable(text(word)).is_some());
        variables.take_from(field, words);
    });
    if is_incomplete {
        return Err(Error::Invalid(format!(
            "the Secrets of {} no longer have the arguments of its commands; pass each command again",
            settings.name
        )));
    }
    let Some(container) = app_container(template) else { return Ok(()) };
    values.retain(|key, _| !key.starts_with(ARGUMENT_KEY_PREFIX));
    edit_list(container, "env", |list| {
        list.retain(|variable| !text(&variable["name"]).starts_with(ARGUMENT_VARIABLE_PREFIX));
    });
    variables.store(container, &shared_name(&settings.name), values, true)
}

/// Makes a Pod template read the arguments of `app run` from their own Secret. Returns the command and that Secret's values.
pub(crate) fn hide_run(template: &mut Value, command: &[String], secret: &str) -> Result<(Vec<String>, Values), Error> {
    let mut words: Vec<Value> = command.iter().map(|word| word.as_str().into()).collect();
    let mut variables = Variables::default();
    variables.take_from(Field::Run, &mut words);
    let mut values = Values::new();
    if let Some(container) = app_container(template) {
        variables.store(container, secret, &mut values, false)?;
    }
    Ok((words.iter().map(|word| text(word).to_owned()).collect(), values))
}

/// Kubernetes cannot read the path of a probe from a Secret.
fn check_health_path(settings: &Settings, values: &Values) -> Result<(), Error> {
    let query = settings.health_path.as_deref().and_then(|path| path.split_once('?')).map_or("", |(_, query)| query);
    let mut secrets = values.iter().filter(|(key, _)| !key.starts_with('.')).filter_map(|(_, value)| decode(value));
    if secrets.any(|secret| secret.len() >= MIN_SECRET_BYTES && query.contains(&secret)) {
        return Err(Error::Invalid(
            "the health path has the value of a secret, and viewers can read it; request it in a health command"
                .to_owned(),
        ));
    }
    Ok(())
}

/// Names the command of which a Secret's key has an argument.
pub(crate) fn describe_key(key: &str) -> &'static str {
    if Field::Check.has_key(key) {
        "health check"
    } else if Field::Release.has_key(key) {
        "release command"
    } else {
        "command"
    }
}

/// Whether a Secret's key has an argument of a command that is in the settings.
pub(super) fn is_given(key: &str, settings: &Settings) -> bool {
    (Field::Command.has_key(key) && settings.command.is_some())
        || (Field::Check.has_key(key) && settings.health_check.is_some())
        || (Field::Release.has_key(key) && settings.release_command.is_some())
}

/// Returns the Secret from which the containers of a template read their arguments.
pub(crate) fn secret_of(template: &Value) -> Option<&str> {
    let containers = elements(&template["spec"]["containers"]).iter();
    let mut variables = containers.flat_map(|container| elements(&container["env"]));
    let variable = variables.find(|variable| text(&variable["name"]).starts_with(ARGUMENT_VARIABLE_PREFIX))?;
    variable["valueFrom"]["secretKeyRef"]["name"].as_str()
}

/// Keeps the containers of a manifest from starting without the arguments that it omits. They would otherwise get the
/// variable's name as a password.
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

#[cfg(test)]
mod tests {
    use super::*;

    fn template(mut container: Value) -> Value {
        container["name"] = CONTAINER.into();
        json!({"spec": {"containers": [container]}})
    }

    fn hidden(template: &Value) -> Result<(Value, Values), Error> {
        let mut template = template.clone();
        let mut values = Values::new();
        hide(&mut template, &mut values, &Settings::default())?;
        Ok((template, values))
    }

    #[test]
    fn every_argument_is_hidden_and_returns_as_it_was() {
        let probe = |words: &[&str]| json!({"readinessProbe": {"exec": {"command": words}}});
        for container in [
            json!({"command": ["mysql", "-phorse", "", "$$(horse) $$$$"]}),
            json!({"args": ["horse", "-u", "user:horse"]}),
            probe(&["redis-cli", "-a", "horse", "$(A) $$"]),
            probe(&["/bin/sh", "-c", "redis-cli -a horse ping"]),
        ] {
            let original = template(container);
            let (mut template, values) = hidden(&original).unwrap();
            assert!(!template.to_string().contains("horse"), "{template}");
            reveal(&mut template, &values);
            edit_list(&mut template["spec"]["containers"][0], "env", Vec::clear);
            assert_eq!(template, original);
        }
    }

    #[test]
    fn an_edit_of_the_deployment_can_move_an_argument_and_refer_to_a_variable() {
        let (mut edited, values) = hidden(&template(json!({"command": ["serve", "horse"]}))).unwrap();
        let words = edited["spec"]["containers"][0]["command"].as_array_mut().unwrap();
        words.insert(1, json!("--port"));
        words.insert(2, json!("$(PORT)"));
        assert!(hidden(&edited).unwrap_err().to_string().contains("pass each command again"));
        reveal(&mut edited, &values);
        let (mut edited, values) = hidden(&edited).unwrap();
        assert_eq!(values.len(), 2);
        reveal(&mut edited, &values);
        assert_eq!(edited["spec"]["containers"][0]["command"], json!(["serve", "--port", "$(PORT)", "horse"]));
    }

    #[test]
    fn the_number_of_arguments_is_limited() {
        for (count, is_accepted) in [(MAX_ARGUMENTS, true), (MAX_ARGUMENTS + 1, false)] {
            assert_eq!(hidden(&template(json!({"args": vec!["a"; count]}))).is_ok(), is_accepted);
        }
    }

    #[test]
    fn a_health_path_with_a_secret_is_refused() {
        let values = Values::from_iter([("TOKEN".to_owned(), json!(BASE64.encode(b"status")))]);
        for (path, is_accepted) in [("/status?full=1", true), ("/up?token=status", false)] {
            let settings = Settings { health_path: Some(path.to_owned()), ..Settings::default() };
            assert_eq!(check_health_path(&settings, &values).is_ok(), is_accepted, "{path}");
        }
    }

    #[test]
    fn a_manifest_does_not_start_without_its_arguments() {
        let (template, _) = hidden(&template(json!({"args": ["horse"]}))).unwrap();
        let mut deployment = json!({"spec": {"template": template}});
        require_values(&mut deployment);
        let variable = &deployment["spec"]["template"]["spec"]["containers"][0]["env"][0];
        assert_eq!(variable["valueFrom"]["secretKeyRef"]["optional"], false);
    }
}
