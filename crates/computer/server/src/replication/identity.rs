//! The name and address of a replica, and the values by which replicas recognize each other.

use anyhow::{Context, Result, ensure};
use data_encoding::HEXLOWER;
use durable_files::AtomicFile;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use stored_files::ClustersDirectory;
use vault::{Expected, Vault};

const NAME_FILE: &str = "replica-name";
const SECRET_PATH: &str = "replicas/secret";

/// Returns the replica's name, which is generated on first use. The caller must have locked the state directory.
pub(super) fn name(state_dir: &Path) -> Result<String> {
    let path = state_dir.join(NAME_FILE);
    if !path.exists() {
        let host = host_name().replace(|c| !is_name_character(c), "-");
        AtomicFile::new(&path).write_if_changed(format!("{host}-{}\n", random_hex::<4>()))?;
    }
    let name = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let name = name.trim();
    ensure!(
        !name.is_empty() && name.chars().all(is_name_character),
        "{} must contain a name of letters, digits, dots and hyphens",
        path.display()
    );
    Ok(name.to_owned())
}

fn is_name_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '.' | '-')
}

/// The listen address, with the host's name in place of a wildcard address.
pub(super) fn default_address(listen: SocketAddr) -> String {
    if listen.ip().is_unspecified() { format!("{}:{}", host_name(), listen.port()) } else { listen.to_string() }
}

fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Returns the ID of the directory that holds the volumes. It is generated on first use.
pub(super) fn volume_directory_id(state_dir: &Path) -> Result<String> {
    let directory = ClustersDirectory::new(state_dir);
    directory.ensure_id().with_context(|| format!("cannot read or create the ID of {}", directory.path().display()))
}

/// Returns the secret with which replicas authenticate to each other. The first replica generates it.
pub(crate) async fn shared_secret(vault: &dyn Vault) -> Result<String> {
    match vault.put(SECRET_PATH, random_hex::<32>().as_bytes(), Expected::Absent).await {
        Ok(_) | Err(vault::Error::Conflict) => {}
        Err(error) => return Err(error).context("cannot store the replicas' secret"),
    }
    let stored = vault.get(SECRET_PATH).await.context("cannot read the replicas' secret")?;
    Ok(String::from_utf8_lossy(stored.context("the replicas' secret was deleted")?.value.expose()).into_owned())
}

fn random_hex<const BYTES: usize>() -> String {
    HEXLOWER.encode(&atproto::random_bytes::<BYTES>())
}
