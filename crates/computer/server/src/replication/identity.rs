//! The name and address of a replica, and the values by which replicas recognize each other.

use anyhow::{Context, Result, ensure};
use data_encoding::HEXLOWER;
use durable_files::AtomicFile;
use server_base::files::private_directory;
use std::fs;
use std::io::{ErrorKind, Write as _};
use std::net::SocketAddr;
use std::path::Path;
use vault::{Expected, Vault};

const NAME_FILE: &str = "replica-name";
/// In the directory of volumes. Replicas that read the same content have mounted the same file system.
const VOLUME_DIRECTORY_ID_FILE: &str = ".directory-id";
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
    let directory = state_dir.join("clusters");
    private_directory(&directory)?;
    let path = directory.join(VOLUME_DIRECTORY_ID_FILE);
    if !path.exists() {
        let staged = AtomicFile::new(&path).mode_with_umask(0o666).stage();
        let id = random_hex::<16>();
        // The commit fails if another replica was faster.
        match staged.and_then(|staged| staged.file().write_all(id.as_bytes()).and_then(|()| staged.commit_new())) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                return Err(error).with_context(|| format!("cannot create {}", path.display()));
            }
            _ => {}
        }
    }
    fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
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
