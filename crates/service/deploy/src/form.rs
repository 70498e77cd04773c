//! Converts the text of the console's forms to settings.

use crate::objects::DEFAULT_CPU_MILLIS;
use crate::syntax::{self, DECIMAL_BASE, SyntaxError, dotenv};
use crate::{Error, Settings};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

/// The words or variables of a text need at most this multiple of its size.
const BYTES_PER_TEXT_BYTE: usize = 48;
/// The copies of the values that substitution can make from a short text.
const SUBSTITUTION_BYTES: usize = 6 * dotenv::MAX_BYTES;

/// The fields that the user has edited, as they were typed. An empty field restores its default.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Form {
    port: Option<String>,
    replicas: Option<String>,
    memory: Option<String>,
    cpu: Option<String>,
    timeout: Option<String>,
    command: Option<String>,
    env: String,
    secrets: String,
    volumes: String,
    domains: String,
    unset: String,
    /// The secrets that the user has agreed to replace with visible variables.
    exposed_secrets: BTreeSet<String>,
}

impl Form {
    /// The memory that [`Self::apply`] may need.
    pub fn max_bytes(&self) -> u64 {
        let lists = [&self.env, &self.secrets, &self.volumes, &self.domains, &self.unset];
        let text_bytes: usize = lists.into_iter().chain(&self.command).map(String::len).sum();
        let has_references = self.env.contains('$') || self.secrets.contains('$');
        (text_bytes * BYTES_PER_TEXT_BYTE + if has_references { SUBSTITUTION_BYTES } else { 0 }) as u64
    }

    /// Adds the fields to `settings`, which the caller validates afterwards.
    pub fn apply(self, mut settings: Settings) -> Result<Settings, Error> {
        settings.is_from_form = true;
        settings.exposed_secrets = self.exposed_secrets;
        if let Some(text) = &self.port {
            settings.port = Some(number("the port", text)?);
        }
        match self.replicas.as_deref().map(str::trim) {
            Some("") => settings.replicas = Some(1),
            Some(text) => settings.replicas = Some(number("the number of replicas", text)?),
            None => {}
        }
        match self.memory.as_deref().map(str::trim) {
            Some("") => settings.resets_memory = true,
            Some(text) => settings.memory_mib = Some(in_field("the memory", syntax::size_mib(text, DECIMAL_BASE))?),
            None => {}
        }
        match self.cpu.as_deref().map(str::trim) {
            Some("") => settings.cpu_millis = Some(DEFAULT_CPU_MILLIS),
            Some(text) => settings.cpu_millis = Some(in_field("the CPUs", syntax::cpu_millis(text))?),
            None => {}
        }
        if let Some(text) = self.timeout.as_deref().filter(|text| !text.trim().is_empty()) {
            settings.timeout_seconds = Some(number("the timeout", text)?);
        }
        if let Some(text) = &self.command {
            settings.command = Some(in_field("the command", syntax::command(text))?);
        }
        settings.env.extend(variables("the variables", &self.env)?);
        settings.secrets.extend(variables("the secret variables", &self.secrets)?);
        settings.volumes.extend(in_field("the volumes", syntax::volumes(&self.volumes))?);
        settings.domains.extend(syntax::list(&self.domains).map(str::to_owned));
        settings.unset.extend(syntax::list(&self.unset).map(str::to_owned));
        Ok(settings)
    }
}

fn in_field<T>(field: &str, parsed: Result<T, SyntaxError>) -> Result<T, Error> {
    parsed.map_err(|error| Error::Invalid(format!("check {field}: {error}")))
}

fn variables(field: &str, text: &str) -> Result<BTreeMap<String, String>, Error> {
    in_field(field, dotenv::parse(text.as_bytes(), None))
}

/// A number that is too large becomes the largest one, so that the validation names its range.
fn number(field: &str, text: &str) -> Result<u32, Error> {
    let digits = text.trim();
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(Error::Invalid(format!("{field} must be a whole number")));
    }
    Ok(digits.parse().unwrap_or(u32::MAX))
}
