//! The `secret` commands, which manage the versioned secrets in a cluster's vault.

mod sources;

use super::cluster::Backend;
use super::target::{Change, connect};
use crate::arguments::secret::{SecretCommand, SecretName, SecretOptions, VersionSelection};
use crate::output::{Format, table};
use crate::paths::Paths;
use crate::remote::{gateway_nsid, printable};
use anyhow::{Context, Result};
use atproto::xrpc::Call;
use serde_json::{Value, json};
use std::io::{ErrorKind, Write};
use std::process::ExitCode;
use vault_protocol::clusters::{Data, validate_path};
use vault_protocol::encoding::{decode_data, encode_data};

/// Runs one of the commands.
pub(crate) async fn run(paths: &Paths, output: Format, options: SecretOptions) -> Result<ExitCode> {
    let (cluster, path, is_write) = target(&options.command);
    path.map(validate_path).transpose()?;
    let change = if is_write { Change::Cluster(cluster) } else { Change::None };
    let backend = Backend::new(connect(paths, &options.target, change).await?);
    // This request has a better error for a missing cluster.
    backend.get(cluster).await?;
    let vault = VaultClient { backend, cluster, path };
    let path = path.unwrap_or_default();
    match &options.command {
        SecretCommand::Put { sources, merge, cas, .. } => {
            let added = put(&vault, sources::read(sources)?, *merge, *cas).await?;
            output.print(&added, || format!("wrote version {} of secret {path}", text(&added["version"])))?;
        }
        SecretCommand::Get { version, key, .. } => {
            print_secret(output, vault.call("getSecret", json!({"version": version})).await?, key.as_deref())?;
        }
        SecretCommand::List { prefix, .. } => {
            let secrets = &vault.call("listSecrets", json!({"prefix": prefix})).await?["secrets"];
            let fields = ["path", "version", "state", "keyCount", "createdAt"];
            output.print(secrets, || match rows(secrets, &fields).as_slice() {
                [] => "no secrets".to_owned(),
                rows => table(&["PATH", "VERSION", "STATE", "KEYS", "UPDATED"], rows),
            })?;
        }
        SecretCommand::History(_) => {
            let versions = &vault.call("getSecretHistory", json!({})).await?["versions"];
            let rows = rows(versions, &["version", "state", "createdAt", "keys"]);
            output.print(versions, || table(&["VERSION", "STATE", "CREATED", "KEYS"], &rows))?;
        }
        SecretCommand::Rollback { version, .. } => {
            let added = vault.call("rollbackSecret", json!({"version": version})).await?;
            output.print(&added, || {
                format!(
                    "wrote version {} of secret {path}, with the values of version {version}",
                    text(&added["version"])
                )
            })?;
        }
        SecretCommand::Delete(VersionSelection { versions, .. }) => {
            output.print(&vault.call("deleteSecret", json!({"versions": versions})).await?, || {
                format!(
                    "deleted {} of secret {path}\n`secret undelete` reverts this, and `secret purge` erases the secret",
                    describe_versions(versions)
                )
            })?;
        }
        SecretCommand::Undelete(VersionSelection { versions, .. }) => {
            let result = vault.call("undeleteSecret", json!({"versions": versions})).await?;
            output.print(&result, || format!("restored {} of secret {path}", describe_versions(versions)))?;
        }
        SecretCommand::Destroy { versions, .. } => {
            let result = vault.call("destroySecret", json!({"versions": versions})).await?;
            output.print(&result, || format!("destroyed {} of secret {path}", describe_versions(versions)))?;
        }
        SecretCommand::Purge(_) => {
            let result = vault.call("purgeSecret", json!({})).await?;
            output.print(&result, || format!("erased secret {path} with all its versions"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the cluster and the path that a command names, and whether it changes the vault.
fn target(command: &SecretCommand) -> (&str, Option<&str>, bool) {
    let (SecretName { cluster, path }, is_write) = match command {
        SecretCommand::List { cluster, .. } => return (cluster, None, false),
        SecretCommand::Get { secret, .. } | SecretCommand::History(secret) => (secret, false),
        SecretCommand::Put { secret, .. }
        | SecretCommand::Rollback { secret, .. }
        | SecretCommand::Delete(VersionSelection { secret, .. })
        | SecretCommand::Undelete(VersionSelection { secret, .. })
        | SecretCommand::Destroy { secret, .. }
        | SecretCommand::Purge(secret) => (secret, true),
    };
    (cluster, Some(path), is_write)
}

/// Calls the methods of one cluster's vault.
struct VaultClient<'a> {
    backend: Backend,
    cluster: &'a str,
    /// The secret that all calls refer to.
    path: Option<&'a str>,
}

impl VaultClient<'_> {
    /// Calls a method. The cluster and the path are added to `input`, and its null fields are omitted.
    async fn call(&self, method: &str, mut input: Value) -> Result<Value> {
        input["cluster"] = self.cluster.into();
        input["path"] = self.path.into();
        let fields = input.as_object_mut().context("the input is not an object")?;
        fields.retain(|_, value| !value.is_null());
        let call = if method.starts_with("get") || method.starts_with("list") {
            fields.iter().fold(Call::query(&gateway_nsid(method)), |call, (name, value)| {
                call.param(name, value.as_str().map_or_else(|| value.to_string(), str::to_owned))
            })
        } else {
            Call::procedure(&gateway_nsid(method)).json(&input)
        };
        self.backend.session.call(&call).await
    }
}

async fn put(vault: &VaultClient<'_>, mut data: Data, merge: bool, mut cas: Option<u64>) -> Result<Value> {
    if merge {
        let newest = vault.call("getSecret", json!({})).await.context("cannot read the version to merge with")?;
        // The check fails the write if another client has added a version meanwhile.
        cas = cas.or(newest["version"].as_u64());
        data = values(&newest)?.into_iter().chain(data).collect();
    }
    let mut input = encode_data(&data);
    input["cas"] = cas.into();
    vault.call("putSecret", input).await
}

fn values(secret: &Value) -> Result<Data> {
    decode_data(&secret["data"], &secret["binaryData"]).context("the response is invalid")
}

fn print_secret(output: Format, mut secret: Value, key: Option<&str>) -> Result<()> {
    let mut data = values(&secret)?;
    if let Some(key) = key {
        let keys = printable(&data.keys().cloned().collect::<Vec<_>>().join(", "));
        let value = data.remove(key).with_context(|| format!("the secret has no key {key:?}; its keys are: {keys}"))?;
        if output == Format::Human {
            let mut stdout = std::io::stdout().lock();
            return match stdout.write_all(value.expose()).and_then(|()| stdout.flush()) {
                Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
                result => Ok(result?),
            };
        }
        let mut selected = encode_data(&Data::from([(key.to_owned(), value)]));
        for field in ["data", "binaryData"] {
            secret[field] = selected[field].take();
        }
    }
    output.print(&secret, || {
        let rows: Vec<_> = data.iter().map(|(key, value)| vec![printable(key), show_value(value.expose())]).collect();
        let version = text(&secret["version"]);
        let created = text(&secret["createdAt"]);
        format!("version {version}, created {created}\n{}", table(&["KEY", "VALUE"], &rows))
    })
}

/// Formats a value for a table. It is quoted and escaped if it has characters that would be invisible.
fn show_value(value: &[u8]) -> String {
    match str::from_utf8(value) {
        Ok(text) if text.is_empty() || text.trim() != text || text.contains(char::is_control) => format!("{text:?}"),
        Ok(text) => text.to_owned(),
        Err(_) => format!("({} bytes of binary data; use --key)", value.len()),
    }
}

fn rows(items: &Value, fields: &[&str]) -> Vec<Vec<String>> {
    let items = items.as_array().into_iter().flatten();
    items.map(|item| fields.iter().map(|field| text(&item[field])).collect()).collect()
}

/// Formats a field of a response for the terminal.
fn text(value: &Value) -> String {
    match value {
        Value::String(string) => printable(string),
        Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

fn describe_versions(versions: &[u64]) -> String {
    match versions {
        [] => "the newest version".to_owned(),
        [version] => format!("version {version}"),
        _ => format!("versions {}", text(&json!(versions))),
    }
}
