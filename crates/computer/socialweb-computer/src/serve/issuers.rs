//! Reads the file of `--issuers-file`, which has one TOML table for each issuer.

use crate::arguments::units;
use anyhow::{Context, Result, anyhow, ensure};
use atproto::{Secret, Url};
use gateway::{IssuerKind, IssuerSettings, Issuers};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

const MAX_FILE_BYTES: usize = 1 << 20;

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct Entry {
    url: Url,
    #[serde(rename = "type")]
    kind: Option<IssuerKind>,
    label: Option<String>,
    client_id: String,
    client_secret_file: PathBuf,
    ca_file: Option<PathBuf>,
    scopes: Option<Vec<String>>,
    groups_claim: Option<String>,
    #[serde(default)]
    allow_groups: Vec<String>,
    #[serde(default)]
    allow_domains: Vec<String>,
    #[serde(default)]
    allow_subjects: Vec<String>,
    #[serde(default)]
    allow_anyone: bool,
    #[serde(default)]
    trust_email_verified: bool,
    max_age: Option<String>,
    token_max_age: Option<String>,
}

/// Returns no issuers without a file.
pub(super) fn load(file: Option<&Path>) -> Result<Issuers> {
    let Some(file) = file else { return Ok(Issuers::default()) };
    let directory = file.parent().unwrap_or(Path::new(""));
    parse(&read(file)?, directory).with_context(|| format!("--issuers-file {} is invalid", file.display()))
}

fn read(file: &Path) -> Result<String> {
    let mut text = String::new();
    File::open(file)
        .and_then(|opened| opened.take(MAX_FILE_BYTES as u64 + 1).read_to_string(&mut text))
        .with_context(|| format!("cannot read {}", file.display()))?;
    ensure!(text.len() <= MAX_FILE_BYTES, "{} is larger than 1 MiB", file.display());
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// Relative paths start at `directory`.
fn parse(text: &str, directory: &Path) -> Result<Issuers> {
    // The parser's own display quotes the line, which can have a secret that belongs in another file.
    let entries = toml::from_str::<BTreeMap<String, Entry>>(text).map_err(|error| {
        let offset = error.span().map_or(0, |span| span.start);
        let line = text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1;
        anyhow!("line {line}: {}", error.message())
    })?;
    let mut all_settings = Vec::new();
    for (name, entry) in entries {
        let settings = to_settings(&name, entry, directory);
        all_settings.push(settings.with_context(|| format!("the issuer {name:?} is invalid"))?);
    }
    Ok(Issuers::new(all_settings)?)
}

fn to_settings(name: &str, entry: Entry, directory: &Path) -> Result<IssuerSettings> {
    let secret = read(&directory.join(&entry.client_secret_file)).context("`client-secret-file` is unusable")?;
    let mut settings = IssuerSettings::new(name, entry.url, &entry.client_id, Secret::new(secret.trim()));
    if let Some(kind) = entry.kind {
        settings.kind = kind;
    }
    if let Some(label) = entry.label {
        settings.label = label;
    }
    if let Some(file) = entry.ca_file {
        let pem = read(&directory.join(file)).context("`ca-file` is unusable")?;
        settings.ca_certificates = transport::tls::certificates(pem.as_bytes()).unwrap_or_default();
        ensure!(!settings.ca_certificates.is_empty(), "`ca-file` must contain PEM certificates");
    }
    if let Some(claim) = entry.groups_claim {
        settings.groups_claim = claim;
    }
    if let Some(text) = &entry.max_age {
        settings.max_age = duration("max-age", text)?;
    }
    if let Some(text) = &entry.token_max_age {
        settings.token_max_age = duration("token-max-age", text)?;
    }
    settings.scopes = entry.scopes;
    settings.allow_groups = entry.allow_groups;
    settings.allow_domains = entry.allow_domains;
    settings.allow_subjects = entry.allow_subjects;
    settings.allow_anyone = entry.allow_anyone;
    settings.trust_email_verified = entry.trust_email_verified;
    Ok(settings)
}

fn duration(key: &str, text: &str) -> Result<Duration> {
    let seconds = units::seconds(text).map_err(|reason| anyhow!("`{key}`: {reason}"))?;
    Ok(Duration::from_secs(seconds.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ISSUER: &str = "[corp]\nurl = 'https://id.test'\nclient-id = 'a'\nclient-secret-file = 'secret'\n";

    #[test]
    fn a_mistake_is_reported_with_its_key_or_line_and_without_a_secret() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("secret"), "value\n").unwrap();
        let parse_with = |line: &str| parse(&format!("{ISSUER}{line}\n"), directory.path());
        assert!(!parse_with("").unwrap().has_rules());
        assert!(parse_with("allow-groups = ['staff']\nmax-age = '8h'").unwrap().has_rules());
        for (line, expected) in [
            ("allow-group = ['staff']", "unknown field `allow-group`"),
            ("client-secret = 'hunter2'", "unknown field `client-secret`"),
            ("client-id = 'hunter2'", "line 5: duplicate key"),
            ("[corp]", "line 5: duplicate key"),
            ("[other]", "missing field `url`"),
            ("max-age = 'soon'", "`max-age`: expected a duration"),
            ("ca-file = 'secret'", "`ca-file` must contain PEM"),
            ("allow-domains = ['corp.test']", "trust-email-verified"),
        ] {
            let error = format!("{:#}", parse_with(line).unwrap_err());
            assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
        }
        let error = format!("{:#}", parse(ISSUER, &directory.path().join("absent")).unwrap_err());
        assert!(error.contains("`client-secret-file` is unusable"), "{error}");
    }
}
