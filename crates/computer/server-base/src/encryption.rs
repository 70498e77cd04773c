//! Opens the store with encryption at rest.

use anyhow::{Context, Result, anyhow};
use runtime::BackoffOptions;
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use store::Store;
use store::keys::{self, KeyKind};
use vault::{Encryption, EncryptionError, SharedEncryption, WrappedKeys};
use vault_openbao::transit::TransitWrapper;

/// The prefix of the only objects that are encrypted.
const SECRETS_PREFIX: &str = "r/core/secrets/";
const DEFAULT_KEY_FILE: &str = "encryption.key";
/// How long to retry while the store is locked.
pub(crate) const STORE_LOCK_TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) const STORE_LOCK_BACKOFF: BackoffOptions = BackoffOptions::constant(Duration::from_millis(100));

/// Reads and writes key files that OpenBao has wrapped.
pub static KEY_WRAPPER: LazyLock<Arc<TransitWrapper>> = LazyLock::new(Arc::default);

/// Reads the keys of a plain or wrapped key file. The last one is the primary key.
pub fn read_keys(key_file: &Path) -> Result<Vec<vault::Key>, EncryptionError> {
    vault::read_key_file(key_file, Some(&**KEY_WRAPPER))
}

/// If the key file is wrapped, waits up to `timeout` for OpenBao to decrypt it. Later reads then need no request.
pub(crate) async fn prefetch_key(state_dir: &Path, key_file: Option<&Path>, timeout: Duration) -> Result<()> {
    let path = settings(state_dir, key_file).key_file;
    // Opening the store reports an unusable file.
    let Ok(Some(wrapped)) = WrappedKeys::read(&path) else { return Ok(()) };
    let result = KEY_WRAPPER.prefetch(&wrapped, timeout).await;
    result.with_context(|| format!("cannot use the wrapped key file {}", path.display()))
}

/// Opens or creates the store in `state_dir`. Without `key_file`, the key is kept in `state_dir` too.
pub async fn open_store(
    state_dir: &Path,
    key_file: Option<&Path>,
    options: store::embedded::Options,
) -> Result<Arc<dyn Store>> {
    let mut encryption = settings(state_dir, key_file);
    encryption.store_options = options;
    let store = runtime::spawn_blocking(move || retry_while_locked(|| encryption.open()))
        .await?
        .map_err(with_hint)
        .with_context(|| format!("cannot open the store in {}", state_dir.display()))?;
    if let (Some(key_file), Ok(default_key_file)) = (key_file, state_dir.join(DEFAULT_KEY_FILE).canonicalize())
        && key_file.canonicalize().is_ok_and(|key_file| key_file != default_key_file)
    {
        tracing::warn!(file = %default_key_file.display(), "an unused key file remains in the state directory; move it out");
    }
    Ok(store)
}

/// Returns the prefixes of the encrypted values. The store records this list, and encrypts its values again if the list
/// grows, so it has no prefix that another one covers.
fn encrypted_prefixes() -> Vec<&'static str> {
    let kinds = KeyKind::ALL.iter().filter(|kind| kind.declaration().encryption == keys::Encryption::Encrypted);
    let mut prefixes: Vec<&str> = kinds.map(|kind| kind.prefix()).chain([SECRETS_PREFIX]).collect();
    prefixes.sort_unstable();
    prefixes.dedup_by(|longer, shorter| longer.starts_with(*shorter));
    prefixes
}

/// Returns the encryption settings of the store in `state_dir`.
pub fn settings(state_dir: &Path, key_file: Option<&Path>) -> Encryption {
    let path = key_file.map_or_else(|| state_dir.join(DEFAULT_KEY_FILE), Path::to_owned);
    let mut encryption = Encryption::new(state_dir.join("store"), path, &encrypted_prefixes());
    // Generate a key only at the default path. A missing explicit path may be a typo or an unmounted volume, where a
    // new key could get lost.
    encryption.generate_key = key_file.is_none();
    encryption.key_wrapper = Some(KEY_WRAPPER.clone());
    encryption
}

/// Returns the encryption settings of a store in etcd or PostgreSQL.
pub fn shared_settings(state_dir: &Path, key_file: Option<&Path>) -> SharedEncryption {
    let embedded = settings(state_dir, key_file);
    let mut encryption = SharedEncryption::new(embedded.key_file, &encrypted_prefixes());
    encryption.generate_key = embedded.generate_key;
    encryption.key_wrapper = embedded.key_wrapper;
    encryption
}

/// Retries `operation` briefly, because a server that was just killed may still hold the store's lock.
pub fn retry_while_locked<T>(operation: impl Fn() -> Result<T, EncryptionError>) -> Result<T, EncryptionError> {
    runtime::retry_blocking(STORE_LOCK_BACKOFF, operation, |error, attempts| {
        matches!(error, EncryptionError::Store(store::Error::Locked { .. })) && attempts.elapsed < STORE_LOCK_TIMEOUT
    })
}

/// Like [`with_hint`], for a store in etcd or PostgreSQL.
pub fn with_shared_hint(error: EncryptionError) -> anyhow::Error {
    let hint = match &error {
        EncryptionError::MissingKey { .. } | EncryptionError::WrongKey { .. } => {
            "All servers of a store need the same key file: copy it from another one or from a backup, and pass it \
             with --encryption-key-file. Nothing was changed"
        }
        EncryptionError::RotationPending => {
            "Stop all servers, and finish it with `socialweb-computer admin key rotate --store URL`"
        }
        EncryptionError::Unlabelled => "Check the URL",
        _ => return with_hint(error),
    };
    anyhow!("{error}. {hint}")
}

/// Appends the command or flag that fixes the error.
pub fn with_hint(error: EncryptionError) -> anyhow::Error {
    let hint = match &error {
        EncryptionError::NoKeyFile { .. } => {
            "Check the path, or create it with `socialweb-computer admin key generate FILE`"
        }
        EncryptionError::MissingKey { .. } | EncryptionError::WrongKey { .. } => {
            "Pass the correct file with --encryption-key-file, or restore it from a backup. No file was changed"
        }
        EncryptionError::NotEncrypted(_) => {
            "Check --state, or run `socialweb-computer serve`, which encrypts the store"
        }
        EncryptionError::UnknownKey(_) => "List the keys with `socialweb-computer admin key status`",
        EncryptionError::RotationPending => "Restart the server to finish it",
        EncryptionError::Store(store::Error::Locked { .. }) => "Stop the running server first",
        EncryptionError::Store(store::Error::OutOfSpace) => "Free disk space and try again",
        _ => return error.into(),
    };
    anyhow!("{error}. {hint}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use store::{Op, Txn};

    #[test]
    fn a_store_of_an_earlier_release_needs_no_rotation() {
        assert_eq!(encrypted_prefixes(), ["atproto/secrets/", "lc/", "pki/", "r/core/secrets/", "vault/"]);
    }

    #[tokio::test]
    async fn each_kind_of_key_is_encrypted_as_declared() {
        let state = tempfile::tempdir().unwrap();
        let store = open_store(state.path(), None, store::embedded::Options::default()).await.unwrap();
        let value = |kind: &KeyKind| format!("<value of {kind:?}>");
        let put = |kind: &KeyKind| Op::Put { key: kind.example("a").into(), value: value(kind).into() };
        store.commit(Txn { conditions: Vec::new(), ops: KeyKind::ALL.iter().map(put).collect() }).await.unwrap();
        drop(store);

        let mut content = Vec::new();
        for file in fs::read_dir(state.path().join("store")).unwrap() {
            content.extend(fs::read(file.unwrap().path()).unwrap());
        }
        // The files are mostly unused space, which would slow down the search.
        content.retain(|byte| *byte != 0);
        let text = String::from_utf8_lossy(&content);
        for kind in KeyKind::ALL {
            let is_plain = kind.declaration().encryption == keys::Encryption::Plain;
            assert_eq!(text.contains(&value(kind)), is_plain, "{kind:?}");
        }
    }
}
