//! Translates `app.json`, the manifest of Dokku and Heroku, and names each part that has no equivalent.

use super::procfile::{chain, parse_command};
use super::recipe::{DetectedProject, read_manifest};
use super::{Result, toml_array, toml_string};
use crate::config::declarations::DESCRIPTIVE_FIELDS;
use crate::config::document::text::{EnvironmentName, ScheduleText, UrlPath};
use crate::release::secrets::is_set_by_idunn;
use crate::util::text::sanitize;
use serde_json::Value;
use std::path::Path;

const NO_EQUIVALENT: &str = "Idunn has no equivalent";

/// The recipe's settings for an `app.json`.
#[derive(Debug, Default)]
pub(super) struct AppJson {
    predeploy: Option<Vec<String>>,
    jobs: Vec<(ScheduleText, Vec<String>)>,
    health_path: Option<UrlPath>,
    health_command: Option<Vec<String>>,
    variables: Vec<(String, String)>,
    required_variables: Vec<String>,
    notes: Vec<String>,
}

impl AppJson {
    /// Reads the file in `directory`. A missing one has no settings.
    pub(super) fn read(directory: &Path) -> Result<Self> {
        let manifest = read_manifest(&directory.join("app.json"), |text| serde_json::from_str(text))?;
        Ok(Self::translate(&manifest))
    }

    fn translate(manifest: &Value) -> Self {
        let mut app = Self::default();
        for (field, value) in entries(manifest) {
            match (field, value) {
                ("scripts", Value::Object(_)) => app.add_scripts(value),
                ("cron", Value::Array(tasks)) => app.add_jobs(tasks),
                ("healthchecks", Value::Object(_)) => app.add_health_checks(value),
                ("env", Value::Object(_)) => app.add_variables(value),
                ("formation", _) => app.omit(field, "the program and each of `program.workers` run once"),
                ("addons", _) => {
                    app.omit(field, "set up those services yourself, and pass their addresses with `idunn env set`");
                }
                ("buildpacks" | "stack" | "image", _) => {
                    app.omit(field, "`program.build` in the recipe builds with the host's programs");
                }
                _ if DESCRIPTIVE_FIELDS.contains(&field) => {}
                _ => app.omit(field, NO_EQUIVALENT),
            }
        }
        app
    }

    fn omit(&mut self, field: &str, advice: &str) {
        self.notes.push(format!("the recipe leaves out `{}` of app.json: {advice}", sanitize(field)));
    }

    fn omit_other_fields(&mut self, path: &str, object: &Value, translated: &[&str], advice: &str) {
        for (field, _) in entries(object).filter(|(field, _)| !translated.contains(field)) {
            self.omit(&format!("{path}.{field}"), advice);
        }
    }

    fn add_scripts(&mut self, scripts: &Value) {
        const ADVICE: &str = "run it once with `idunn run`, or add it to `program.before_release` in the recipe";
        self.predeploy = scripts["dokku"]["predeploy"].as_str().map(parse_command);
        let translated: &[&str] = if self.predeploy.is_some() { &["predeploy"] } else { &[] };
        self.omit_other_fields("scripts.dokku", &scripts["dokku"], translated, ADVICE);
        self.omit_other_fields("scripts", scripts, &["dokku"], ADVICE);
    }

    fn add_jobs(&mut self, tasks: &[Value]) {
        for (index, task) in tasks.iter().enumerate() {
            let path = format!("cron.{index}");
            let schedule = task["schedule"].as_str().and_then(|text| text.parse::<ScheduleText>().ok());
            let (Some(command), Some(schedule)) = (task["command"].as_str(), schedule) else {
                self.omit(&path, "it needs a `command`, and a `schedule` such as `30 3 * * *` or `@daily`");
                continue;
            };
            self.jobs.push((schedule, parse_command(command)));
            self.omit_other_fields(&path, task, &["command", "schedule"], NO_EQUIVALENT);
        }
    }

    fn add_health_checks(&mut self, processes: &Value) {
        const ONE_CHECK: &str = "`program.health` in the recipe is one path or command, for the `web` process";
        let Some(checks) = processes["web"].as_array() else {
            self.omit("healthchecks", ONE_CHECK);
            return;
        };
        self.omit_other_fields("healthchecks", processes, &["web"], ONE_CHECK);
        for (index, check) in checks.iter().enumerate() {
            let field = format!("healthchecks.web.{index}");
            let path = check["path"].as_str().and_then(|path| path.parse::<UrlPath>().ok());
            let words = check["command"].as_array().into_iter().flatten().filter_map(Value::as_str);
            let command: Vec<String> = words.map(str::to_owned).collect();
            let has_check = self.health_path.is_some() || self.health_command.is_some();
            if has_check || path.is_none() && command.is_empty() {
                self.omit(&field, ONE_CHECK);
                continue;
            }
            let translated = if path.is_some() { "path" } else { "command" };
            if path.is_some() {
                self.health_path = path;
            } else {
                self.health_command = Some(command);
            }
            let advice = "`program.health` in the recipe has `start_seconds`, `interval_seconds` and `timeout_seconds`";
            self.omit_other_fields(&field, check, &[translated, "name", "description", "type"], advice);
        }
    }

    fn add_variables(&mut self, variables: &Value) {
        for (name, variable) in entries(variables) {
            let field = format!("env.{name}");
            let value = if variable.is_object() { &variable["value"] } else { variable };
            match name.parse::<EnvironmentName>() {
                Err(_) => self.omit(&field, "that is not the name of a variable"),
                Ok(parsed) if is_set_by_idunn(&parsed) => self.omit(&field, "Idunn sets it"),
                Ok(_) if value.is_null() || !variable["generator"].is_null() => {
                    if variable["required"].as_bool() == Some(false) {
                        self.omit(&field, "it is optional, and `idunn env set` sets it");
                    } else {
                        self.required_variables.push(name.to_owned());
                        self.notes
                            .push(format!("app.json requires {name}: set it with `idunn env set` before you deploy"));
                    }
                }
                Ok(_) => {
                    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                    self.variables.push((name.to_owned(), text));
                }
            }
        }
    }

    /// Whether there are commands, which name files relative to the project.
    pub(super) fn has_commands(&self) -> bool {
        self.predeploy.is_some() || !self.jobs.is_empty() || self.health_command.is_some()
    }

    /// Adds the settings to a recipe, and prints the notes.
    pub(super) fn apply(mut self, project: &mut DetectedProject) {
        if let Some(predeploy) = self.predeploy.take() {
            eprintln!(
                "note: `scripts.dokku.predeploy` of app.json becomes `program.before_release`; if it generates files of \
                 the release, move it to `program.build`"
            );
            project.reason_to_skip_trial = Some("app.json has a `predeploy` script".to_owned());
            project.before_release = Some(match project.before_release.take() {
                Some(release) => chain(&predeploy, &release),
                None => predeploy,
            });
        }
        for (name, value) in std::mem::take(&mut self.variables) {
            match project.environment.iter().find(|(detected, _)| *detected == name) {
                None => project.declared_environment.push((name, value)),
                Some((_, detected)) if *detected == value => {}
                Some(_) => self.omit(&format!("env.{name}"), "`program.environment` in the recipe has another value"),
            }
        }
        let lines = &mut project.extra_lines;
        if !self.required_variables.is_empty() {
            lines.push(format!("required_environment = {}", toml_array(&self.required_variables)));
        }
        for (number, (schedule, command)) in (1_usize..).zip(self.jobs) {
            let schedule = toml_string(schedule);
            lines.push(format!("jobs.cron-{number} = {{ schedule = {schedule}, command = {} }}", toml_array(&command)));
            project.task_commands.push(command);
        }
        lines.extend(self.health_path.map(|path| format!("health.http = {}", toml_string(path))));
        lines.extend(self.health_command.map(|command| format!("health.command = {}", toml_array(command))));
        self.notes.iter().for_each(|note| eprintln!("note: {note}"));
    }
}

/// Returns the fields of an object. Any other value has none.
pub(super) fn entries(object: &Value) -> impl Iterator<Item = (&str, &Value)> {
    object.as_object().into_iter().flatten().map(|(field, value)| (field.as_str(), value))
}
