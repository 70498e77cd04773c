//! Selects the vault in which a server or a bidder keeps its secrets.

use std::sync::Arc;
use store::Store;
use vault::Vault;

/// The vault driver of this process. Clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct Vaults {}

impl Vaults {
    /// Returns the process's vault. Only the embedded driver uses `store`; a replica passes its fenced store.
    pub(crate) fn vault(&self, store: &Arc<dyn Store>) -> Arc<dyn Vault> {
        Arc::new(vault::Embedded::new(store.clone()))
    }
}
