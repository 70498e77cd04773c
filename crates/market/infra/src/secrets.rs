//! The references to a VM's secrets, and the conversion of a secret to files. Nothing here performs I/O.
//!
//! The doc comments of the fields become the descriptions in the API's schema.

use crate::declaration::{Declaration, MAX_CONTRACTS};
use crate::is_dns_label;
use crate::status::Problem;
use apimachinery::status::{FieldError, FieldErrorKind};
use rental::SecretFile;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The key that lists the files, unless the reference has a directory.
const BUNDLE_KEY: &str = "bundle";
const MAX_DIRECTORY_BYTES: usize = 255;
/// The guests of other implementations refuse more.
const MAX_FILES: usize = 256;

/// The secrets of one contract.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ContractSecrets {
    /// The name of the contract.
    pub(crate) contract: String,
    /// The source of the VM's secret files.
    pub(crate) secrets_ref: SecretsRef,
}

/// A secret in a cluster's vault (mount and path), or a Secret of this workspace (name).
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct SecretsRef {
    /// The name of the Cluster in this workspace whose vault has the secret.
    mount: Option<String>,
    /// The path of the secret in that vault.
    path: Option<String>,
    /// The name of the Secret.
    name: Option<String>,
    /// The namespace of the Secret. Defaults to default.
    namespace: Option<String>,
    /// The directory of the VM in which each key becomes a file. Without it, the key bundle must hold a JSON list of
    /// files, each with a path, a value and optionally a mode.
    directory: Option<String>,
    /// Whether a VM that cannot reach the gateway may get the files in a public record, encrypted to its key.
    sealed: Option<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source<'a> {
    Vault { cluster: &'a str, path: &'a str },
    Secret { namespace: &'a str, name: &'a str },
}

impl SecretsRef {
    /// Returns `None` unless the reference names exactly one source.
    pub(crate) fn source(&self) -> Option<Source<'_>> {
        match (&self.mount, &self.path, &self.name, self.namespace.as_deref()) {
            (Some(cluster), Some(path), None, None) => Some(Source::Vault { cluster, path }),
            (None, None, Some(name), namespace) => {
                Some(Source::Secret { namespace: namespace.unwrap_or("default"), name })
            }
            _ => None,
        }
    }

    pub(crate) fn allows_sealed(&self) -> bool {
        self.sealed == Some(true)
    }

    /// Returns the first error of the reference at the path `field`.
    pub(crate) fn validate(&self, field: &str) -> Option<FieldError> {
        let is_directory = |directory: &str| {
            let file = SecretFile { path: file_path(directory, "key"), value: String::new(), mode: None };
            (1..=MAX_DIRECTORY_BYTES).contains(&directory.len()) && SecretFile::validate_all(&[file]).is_ok()
        };
        let (suffix, detail) = match self.source() {
            None => ("", "must have either mount and path, for a cluster's vault, or the name of a Secret"),
            Some(Source::Vault { cluster, .. }) if !is_dns_label(cluster) => {
                (".mount", "must be the name of a Cluster")
            }
            Some(Source::Vault { path, .. }) if vault::clusters::validate_path(path).is_err() => {
                (".path", "must be a path in the vault, such as apps/db")
            }
            Some(Source::Secret { namespace, .. }) if !is_dns_label(namespace) => {
                (".namespace", "must be the name of a namespace")
            }
            Some(Source::Secret { name, .. }) if !apimachinery::validation::dns1123_subdomain(name).is_empty() => {
                (".name", "must be the name of a Secret")
            }
            Some(_) if self.directory.as_deref().is_none_or(is_directory) => return None,
            Some(_) => (".directory", "must be an absolute path of up to 255 bytes, without `.` or `..`"),
        };
        Some(field_error(format!("{field}{suffix}"), detail))
    }

    /// Converts the keys and values of a secret. The error quotes no part of a value.
    pub(crate) fn files(&self, data: &BTreeMap<&str, &[u8]>) -> Result<Vec<SecretFile>, Problem> {
        let files = match &self.directory {
            Some(directory) => data.iter().map(|(key, value)| file_of_key(directory, key, value)).collect(),
            None => parse_bundle(data),
        }?;
        if !(1..=MAX_FILES).contains(&files.len()) {
            return Err(invalid(format!("the secret has {} files, and must have 1 to {MAX_FILES}", files.len())));
        }
        // The rental service's message quotes paths, which are part of a bundle's value.
        if SecretFile::validate_all(&files).is_err() {
            return Err(invalid(
                "the secret's files must have distinct absolute paths, the mode 0600 or 0400, and at most 40 KiB in all",
            ));
        }
        Ok(files)
    }
}

/// Validates `spec.secrets` of an Infra or EphemeralInfra. The schema rejects two entries for one contract.
pub(crate) fn validate(secrets: &[ContractSecrets], declaration: &Declaration) -> Vec<FieldError> {
    if secrets.len() > MAX_CONTRACTS {
        return vec![field_error("secrets".into(), "must have at most one entry for each contract")];
    }
    let mut errors = Vec::new();
    for (index, entry) in secrets.iter().enumerate() {
        if declaration.contracts.iter().all(|contract| contract.name != entry.contract) {
            errors.push(field_error(format!("secrets[{index}].contract"), "must be a name in spec.contracts"));
        }
        errors.extend(entry.secrets_ref.validate(&format!("secrets[{index}].secretsRef")));
    }
    errors
}

fn file_path(directory: &str, key: &str) -> String {
    format!("{}/{key}", directory.trim_end_matches('/'))
}

fn file_of_key(directory: &str, key: &str, value: &[u8]) -> Result<SecretFile, Problem> {
    let Ok(value) = std::str::from_utf8(value) else {
        return Err(invalid(format!("the secret's key {key} is not UTF-8 text; encode its value, such as in base64")));
    };
    Ok(SecretFile { path: file_path(directory, key), value: value.into(), mode: None })
}

fn parse_bundle(data: &BTreeMap<&str, &[u8]>) -> Result<Vec<SecretFile>, Problem> {
    let Some(bundle) = data.get(BUNDLE_KEY) else {
        return Err(invalid("the secret has no key bundle; set secretsRef.directory to write each key as a file"));
    };
    let without_byte_order_mark = bundle.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bundle);
    serde_json::from_slice(without_byte_order_mark).map_err(|error| {
        let example = r#"[{"path": "/etc/token", "value": "TEXT", "mode": "0400"}]"#;
        invalid(format!("line {} of the key bundle is invalid; write JSON in UTF-8, such as {example}", error.line()))
    })
}

fn invalid(message: impl AsRef<str>) -> Problem {
    Problem::new("InvalidSecret", message)
}

fn field_error(field: String, detail: &str) -> FieldError {
    FieldError { kind: FieldErrorKind::Invalid, field, value: None, detail: detail.into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn errors_name_the_field() {
        for (reference, expected) in [
            (json!({"mount": "requester", "path": "contracts/a/secrets"}), None),
            (json!({"name": "app.env", "directory": "/etc/app/"}), None),
            (json!({"mount": "dev", "path": "a", "name": "a"}), Some("ref")),
            (json!({"mount": "../dev", "path": "a"}), Some("ref.mount")),
            (json!({"mount": "dev", "path": "../a"}), Some("ref.path")),
            (json!({"name": "a/b"}), Some("ref.name")),
            (json!({"name": "a", "namespace": ""}), Some("ref.namespace")),
            (json!({"name": "a", "directory": "etc"}), Some("ref.directory")),
        ] {
            let error = SecretsRef::deserialize(&reference).unwrap().validate("ref");
            assert_eq!(error.map(|error| error.field).as_deref(), expected, "{reference}");
        }
    }

    #[test]
    fn an_invalid_secret_is_not_quoted() {
        for (directory, key, value, expected) in [
            (None, "token", &b"hunter2"[..], "no key bundle"),
            (None, "bundle", br#"["hunter2"]"#, "line 1"),
            (None, "bundle", b"\xef\xbb\xbf[]", "0 files"),
            (None, "bundle", br#"[{"path": "hunter2", "value": "/a"}]"#, "absolute paths"),
            (Some("/etc"), "token", b"hunter2\xff", "not UTF-8"),
        ] {
            let reference = SecretsRef::deserialize(json!({"name": "a", "directory": directory})).unwrap();
            let message = reference.files(&[(key, value)].into()).unwrap_err().message;
            assert!(message.contains(expected) && !message.contains("hunter2"), "{message}");
        }
    }
}
