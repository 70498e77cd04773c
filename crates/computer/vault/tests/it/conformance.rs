//! Runs the conformance suites.

use std::sync::Arc;
use store::{Memory, memory};
use vault::Vault;

#[tokio::test]
async fn embedded_vault() {
    let new_store = || Arc::new(Memory::new(memory::Options::default()));
    vault::conformance::run(async || Arc::new(vault::Embedded::new(new_store())) as Arc<dyn Vault>).await.unwrap();
}
