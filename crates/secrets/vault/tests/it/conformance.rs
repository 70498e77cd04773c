//! Runs the conformance suites of `Vault` (secret storage) and `Store` (key-value storage) on an in-memory store that
//! encrypts the values under the given key prefixes.

use std::sync::Arc;
use std::time::Duration;
use store::{Memory, Store, WatchOptions, memory};
use vault::{Embedded, EncryptedStore, KEY_BYTES, Key, Vault};

fn encrypted_store(prefixes: &[&str]) -> Arc<dyn Store> {
    // The store's suite requires small watch buffers and frequent progress notifications.
    let watch = WatchOptions {
        ring_transactions: 100,
        buffer_transactions: 700,
        progress_interval: Duration::from_millis(50),
        ..WatchOptions::default()
    };
    let inner = Arc::new(Memory::new(memory::Options { watch, ..memory::Options::default() }));
    Arc::new(EncryptedStore::new(inner, Key::new(&[1; KEY_BYTES]), prefixes.iter().map(ToString::to_string).collect()))
}

#[tokio::test]
async fn embedded_vault() {
    let new_vault = async || Arc::new(Embedded::new(encrypted_store(&[Embedded::KEY_PREFIX]))) as Arc<dyn Vault>;
    vault::conformance::run(new_vault).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_with_all_values_encrypted() {
    store::conformance::run(|| async { encrypted_store(&[""]) }).await;
}

/// These prefixes cover only some of the keys that the suite writes, so ranges mix encrypted and plaintext values.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_with_some_values_encrypted() {
    store::conformance::run(|| async { encrypted_store(&["a/1", "b", "k/0"]) }).await;
}
