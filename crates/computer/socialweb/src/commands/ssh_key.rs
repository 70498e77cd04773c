//! The `ssh-key` command, which manages the keys with which the logged-in account uses a gateway's SSH server.

use crate::arguments::ssh_key::{SshKeyCommand, SshKeyOptions};
use crate::output::{Format, table};
use crate::program::PROGRAM;
use crate::remote::{Session, printable};
use anyhow::{Context, Result, bail, ensure};
use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::process::ExitCode;

const MAX_FILE_BYTES: u64 = 16 << 10;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Key {
    rkey: String,
    name: String,
    key_id: String,
    #[serde(default)]
    fingerprint: String,
}

/// Runs `ssh-key`.
pub(crate) async fn run(output: Format, SshKeyOptions { remote, command }: SshKeyOptions) -> Result<ExitCode> {
    let session = Session::new(remote.config.login_store()?.select(remote.selected_gateway()?.as_ref())?)?;
    match command {
        SshKeyCommand::Add { file, name } => {
            let input = json!({"publicKey": read_public_key(&file)?, "name": name.unwrap_or_default()});
            let added: Value = session.request(Method::POST, "/keys", Some(&input)).await?;
            output.print(&added, || format!("added the key to {}", session.login.account()))?;
        }
        SshKeyCommand::List => {
            let keys = list(&session).await?;
            let row = |key: &Key| [&key.rkey, &key.name, &key.fingerprint].map(|cell| printable(cell)).into();
            output.print(&keys, || match keys[..] {
                [] => format!("no SSH keys; add one with `{PROGRAM} ssh-key add ~/.ssh/id_ed25519.pub`"),
                _ => table(&["ID", "NAME", "FINGERPRINT"], &keys.iter().map(row).collect::<Vec<_>>()),
            })?;
        }
        SshKeyCommand::Remove { key: selector } => {
            let mut keys = list(&session).await?;
            keys.retain(|key| [&key.rkey, &key.name, &key.fingerprint].contains(&&selector));
            let Some(key) = keys.first() else { bail!("there is no SSH key {selector}; see `ssh-key list`") };
            ensure!(
                keys.iter().all(|other| other.key_id == key.key_id),
                "several SSH keys are named {selector}; pass the ID from `ssh-key list`"
            );
            session.request::<Value>(Method::DELETE, &format!("/keys/{}", key.rkey), None).await?;
            output.print(key, || format!("removed the key {selector}"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn list(session: &Session) -> Result<Vec<Key>> {
    #[derive(Deserialize)]
    struct List {
        keys: Vec<Key>,
    }
    Ok(session.request::<List>(Method::GET, "/keys", None).await?.keys)
}

/// Returns the key in normal form. Checking it here keeps a private key from being sent to the gateway.
fn read_public_key(file: &Path) -> Result<String> {
    let read = || {
        let source: Box<dyn Read> = if file == "-" { Box::new(std::io::stdin()) } else { Box::new(File::open(file)?) };
        std::io::read_to_string(source.take(MAX_FILE_BYTES))
    };
    let text = read().with_context(|| format!("cannot read {}", file.display()))?;
    Ok(gateway_protocol::ssh_keys::parse(&text)
        .with_context(|| format!("cannot add {}", file.display()))?
        .to_openssh()?)
}
