//! Opens the store with encryption at rest.

use anyhow::{Context, Result, anyhow};
use runtime::BackoffOptions;
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use store::Store;
use vault::{Encryption, EncryptionError, SharedEncryption, WrappedKeys};
use vault_openbao::transit::TransitWrapper;

/// Values are encrypted if their store key has one of these prefixes. If a prefix is added, the next start encrypts its
/// existing values.
const ENCRYPTED_PREFIXES: &[&str] = &[
    "r/core/secrets/",
    // The API server's record of each hosted cluster contains its CA key.
    "lc/",
    "pki/",
    vault::Embedded::KEY_PREFIX,
    atproto_server::SECRET_KEY_PREFIX,
];
const DEFAULT_KEY_FILE: &str = "encryption.key";
/// How long to retry while the store is locked.
pub(crate) const STORE_LOCK_TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) const STORE_LOCK_BACKOFF: BackoffOptions = BackoffOptions::constant(Duration::from_millis(100));

/// Reads and writes key files that OpenBao has wrapped.
pub static KEY_WRAPPER: LazyLock<Arc<TransitWrapper>> = LazyLock::new(Arc::default);

/// Reads the keys of a plain or wrapped key file. The last one is the primary key.
pub fn read_keys(key_file: &Path) -> Result<Vec<vault::Key>, EncryptionError> {
    vault::read_key_file_with(key_file, &**KEY_WRAPPER)
}

/// If the key file is wrapped, waits up to `timeout` for OpenBao to decrypt it. Later reads then need no request.
pub async fn prefetch_key(state_dir: &Path, key_file: Option<&Path>, timeout: Duration) -> Result<()> {
    let path = settings(state_dir, key_file).key_file;
    // Opening the store reports an unusable file.
    let Ok(Some(wrapped)) = WrappedKeys::read(&path) else { return Ok(()) };
    let result = KEY_WRAPPER.prefetch(&wrapped, timeout).await;
    result.with_context(|| format!("cannot use the wrapped key file {}", path.display()))
}

/// Opens or creates the store in `state_dir`. Without `key_file`, the key is kept in `state_dir` too.
pub async fn open_store(state_dir: &Path, key_file: Option<&Path>) -> Result<Arc<dyn Store>> {
    open_store_with(state_dir, key_file, store::embedded::Options::default()).await
}

/// Like [`open_store`], with other limits.
pub async fn open_store_with(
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

/// Returns the encryption settings of the store in `state_dir`.
pub fn settings(state_dir: &Path, key_file: Option<&Path>) -> Encryption {
    let path = key_file.map_or_else(|| state_dir.join(DEFAULT_KEY_FILE), Path::to_owned);
    let mut encryption = Encryption::new(state_dir.join("store"), path, ENCRYPTED_PREFIXES);
    // Generate a key only at the default path. A missing explicit path may be a typo or an unmounted volume, where a
    // new key could get lost.
    encryption.generate_key = key_file.is_none();
    encryption.key_wrapper = Some(KEY_WRAPPER.clone());
    encryption
}

/// Returns the encryption settings of a store in etcd or PostgreSQL.
pub fn shared_settings(state_dir: &Path, key_file: Option<&Path>) -> SharedEncryption {
    let embedded = settings(state_dir, key_file);
    let mut encryption = SharedEncryption::new(embedded.key_file, ENCRYPTED_PREFIXES);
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
