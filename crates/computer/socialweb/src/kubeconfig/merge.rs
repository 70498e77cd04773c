//! Merges a generated kubeconfig into a user's kubeconfig file.

use crate::paths::private_directory;
use crate::platform;
use anyhow::{Context, Result, bail, ensure};
use durable_files::{AtomicFile, Durability};
use serde::Deserialize;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use yaml_serde::Value;

const MAX_FILE_BYTES: u64 = 16 << 20;
/// Each list of a kubeconfig, and the key under which its entries have their settings.
const LISTS: [(&str, &str); 3] = [("clusters", "cluster"), ("users", "user"), ("contexts", "context")];
/// The fields that hold a user's credential. A merge removes those that the new entry lacks, because kubectl prefers
/// even an expired certificate to an exec plugin.
const CREDENTIAL_FIELDS: [&str; 3] = ["client-certificate-data", "client-key-data", "exec"];

/// Adds the cluster, user and context of `generated` to a file and makes the context current. Returns the context's
/// name. The file is unchanged after an error.
pub(crate) fn merge_into_file(path: &Path, generated: &str) -> Result<String> {
    edit_file(path, |existing| {
        let (merged, context) = merge(existing, generated).with_context(|| {
            let path = path.display();
            format!("{path} is not a valid kubeconfig and was not changed; repair it or choose another --file")
        })?;
        Ok((Some(merged), context))
    })
}

/// Replaces a file under a lock. `edit` gets the content, which is empty for a missing file, and returns the new content,
/// if any, and the result.
pub(super) fn edit_file<T>(path: &Path, edit: impl FnOnce(&[u8]) -> Result<(Option<String>, T)>) -> Result<T> {
    // Replace the target of a symbolic link, not the link.
    let path = fs::canonicalize(path).or_else(|_| std::path::absolute(path))?;
    let directory = path.parent().context("--file must name a file")?;
    private_directory(directory)?;
    // Serializes concurrent edits, on file systems that can lock a directory.
    let _lock = platform::lock_directory(directory);
    let read_error = || format!("cannot read {}", path.display());
    let metadata = match fs::metadata(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        other => Some(other.with_context(read_error)?),
    };
    let mut existing = Vec::new();
    if let Some(metadata) = &metadata {
        ensure!(metadata.is_file(), "{} is not a regular file; omit --file to print the kubeconfig", path.display());
        ensure!(metadata.len() <= MAX_FILE_BYTES, "{} is larger than 16 MiB; choose another --file", path.display());
        existing = fs::read(&path).with_context(read_error)?;
    }
    let (content, result) = edit(&existing)?;
    let Some(content) = content else { return Ok(result) };
    AtomicFile::new(&path).durability(Durability::Content).write_if_changed(&content)?;
    if let Some(metadata) = metadata {
        platform::restore_owner(&path, &metadata);
    }
    Ok(result)
}

/// Returns the merged YAML and the name of its current context.
fn merge(existing: &[u8], generated: &str) -> Result<(String, String)> {
    let mut config = parse(&decode(existing)?)?;
    let mut new = parse(generated)?;
    if conflicts(&config, &new) {
        use_unique_name(&mut new);
    }
    for (list, key) in LISTS {
        let entry = &new[list][0];
        let entries = config[list].as_sequence_mut().expect("`parse` makes every list a sequence");
        match entries.iter_mut().find(|other| other["name"] == entry["name"]) {
            None => entries.push(entry.clone()),
            Some(old) => match (old[key].as_mapping_mut(), entry[key].as_mapping()) {
                // Keeps settings that the user added, such as the context's namespace.
                (Some(settings), Some(update)) => {
                    settings.retain(|field, _| {
                        update.contains_key(field) || !CREDENTIAL_FIELDS.iter().any(|name| field == name)
                    });
                    settings.extend(update.clone());
                }
                _ => *old = entry.clone(),
            },
        }
    }
    let context = new["contexts"][0]["name"].as_str().unwrap_or_default().to_owned();
    config["current-context"] = context.as_str().into();
    Ok((gateway_protocol::kubeconfig::to_yaml(config)?, context))
}

/// Decodes UTF-8, or the UTF-16 that Windows PowerShell writes.
pub(super) fn decode(bytes: &[u8]) -> Result<String> {
    let (rest, decode_unit): (_, fn([u8; 2]) -> u16) = match bytes {
        [0xff, 0xfe, rest @ ..] => (rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => (rest, u16::from_be_bytes),
        _ => return Ok(str::from_utf8(bytes).context("it is not UTF-8")?.trim_start_matches('\u{feff}').to_owned()),
    };
    let code_units: Vec<u16> = rest.as_chunks().0.iter().copied().map(decode_unit).collect();
    Ok(String::from_utf16(&code_units)?)
}

fn parse_single_document(text: &str) -> Result<Value> {
    let mut config = Value::Null;
    for document in yaml_serde::Deserializer::from_str(text) {
        let document = Value::deserialize(document)?;
        if !document.is_null() {
            ensure!(config.is_null(), "it has more than one YAML document");
            config = document;
        }
    }
    Ok(config)
}

/// Parses a kubeconfig and adds the top-level fields that it omits.
pub(super) fn parse(text: &str) -> Result<Value> {
    // The YAML parser rejects the surrogate pairs that JSON encoders write.
    let mut config = serde_json::from_str(text).or_else(|_| parse_single_document(text))?;
    ensure!(config.is_null() || config.is_mapping(), "it is not a YAML mapping");
    config.apply_merge()?;
    let is_empty = config.as_mapping().is_none_or(|fields| fields.is_empty());
    let known_fields = ["apiVersion", "kind", "clusters", "users", "contexts", "current-context", "preferences"];
    ensure!(is_empty || known_fields.iter().any(|field| config.get(field).is_some()), "it has no kubeconfig fields");
    for (field, expected) in [("apiVersion", "v1"), ("kind", "Config")] {
        ensure!(config[field].is_null() || config[field] == expected, "`{field}` is not {expected}");
        config[field] = expected.into();
    }
    for (list, _) in LISTS {
        match &config[list] {
            Value::Null => config[list] = Value::Sequence(Vec::new()),
            Value::Sequence(entries) if entries.iter().all(Value::is_mapping) => {}
            _ => bail!("`{list}` is not a list of named entries"),
        }
    }
    Ok(config)
}

/// Whether `config` uses one of the names in `new` for something else. The CA identifies a server, because its address
/// can change.
fn conflicts(config: &Value, new: &Value) -> bool {
    let existing = |list: &str| config[list].as_sequence()?.iter().find(|entry| entry["name"] == new[list][0]["name"]);
    let differs = |list: &str, key: &str, field: &str| {
        existing(list).is_some_and(|entry| entry[key][field] != new[list][0][key][field])
    };
    differs("clusters", "cluster", "certificate-authority-data")
        || differs("contexts", "context", "cluster")
        || differs("contexts", "context", "user")
        || (existing("users").is_some() && existing("clusters").is_none())
}

/// Renames the new entries to avoid a conflict. The name depends on the form of the server URL.
///
/// Without a path, or with one that starts with `/clusters/root:` and so can be the same on several servers, the name is
/// `CONTEXT@HOST`. Any other path ends in a unique ID such as `dev-0123abcd`, which becomes the name.
fn use_unique_name(new: &mut Value) {
    let server = new["clusters"][0]["cluster"]["server"].as_str().unwrap_or_default();
    let address = server.trim_start_matches("https://");
    let (host, path) = address.split_once("/clusters/").unwrap_or((address, ""));
    let name = if path.is_empty() || path.starts_with("root:") {
        format!("{}@{host}", new["contexts"][0]["name"].as_str().unwrap_or_default())
    } else {
        path.to_owned()
    };
    let user = Value::from(format!("admin@{name}"));
    let name = Value::from(name.as_str());
    new["clusters"][0]["name"] = name.clone();
    new["users"][0]["name"] = user.clone();
    new["contexts"][0]["name"] = name.clone();
    new["contexts"][0]["context"]["cluster"] = name;
    new["contexts"][0]["context"]["user"] = user;
}

#[cfg(test)]
mod tests;
