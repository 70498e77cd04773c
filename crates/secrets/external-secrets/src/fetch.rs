//! Reads all secrets that an ExternalSecret needs from one store.

use crate::failure::Failure;
use crate::provider::{Provider, RemoteSecret};
use crate::spec::{Find, RemoteRef, Spec, StoreRef, compile_pattern};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The secrets of one store. Each is read once per refresh, so that all its properties come from the same version.
#[derive(Default)]
pub(crate) struct Fetched {
    /// By key and version. `None` means that the secret does not exist.
    secrets: BTreeMap<(String, String), Option<Arc<RemoteSecret>>>,
    /// The results of each `find`, by its index in `dataFrom`.
    found: BTreeMap<usize, Vec<(String, Arc<RemoteSecret>)>>,
}

impl Fetched {
    pub(crate) async fn read_all(spec: &Spec, store: &StoreRef, provider: &mut dyn Provider) -> Result<Self, Failure> {
        let mut fetched = Self::default();
        let references: Vec<_> = spec.remote_refs().collect();
        for (source, reference) in references {
            if source == store {
                fetched.read(provider, &reference.key, &reference.version).await?;
            }
        }
        for (index, entry) in spec.data_from.iter().enumerate() {
            if let Some(find) = &entry.find
                && spec.store(&entry.source_ref) == store
            {
                let found = fetched.find(provider, find).await;
                fetched
                    .found
                    .insert(index, found.map_err(|failure| failure.context(format!("spec.dataFrom[{index}]")))?);
            }
        }
        Ok(fetched)
    }

    pub(crate) fn secret(&self, reference: &RemoteRef) -> Option<&RemoteSecret> {
        self.secrets.get(&(reference.key.clone(), reference.version.clone()))?.as_deref()
    }

    pub(crate) fn found(&self, index: usize) -> &[(String, Arc<RemoteSecret>)] {
        self.found.get(&index).map_or(&[], Vec::as_slice)
    }

    async fn read(
        &mut self,
        provider: &mut dyn Provider,
        key: &str,
        version: &str,
    ) -> Result<Option<Arc<RemoteSecret>>, Failure> {
        let id = (key.to_owned(), version.to_owned());
        if let Some(secret) = self.secrets.get(&id) {
            return Ok(secret.clone());
        }
        let number = match version {
            "" | "0" => None,
            _ => Some(
                version.parse().map_err(|_| Failure::invalid(format!("the version {version:?} is not a number")))?,
            ),
        };
        let secret =
            provider.read(key, number).await.map_err(|failure| failure.context(format!("cannot read {key:?}")))?;
        Ok(self.secrets.entry(id).or_insert(secret.map(Arc::new)).clone())
    }

    async fn find(
        &mut self,
        provider: &mut dyn Provider,
        find: &Find,
    ) -> Result<Vec<(String, Arc<RemoteSecret>)>, Failure> {
        let pattern = compile_pattern(&find.name.regexp)?;
        let mut found = Vec::new();
        for key in provider.list(&find.path).await? {
            // Matching thousands of keys must not block the thread.
            tokio::task::yield_now().await;
            // A listing includes secrets whose newest version is deleted.
            if pattern.is_match(&key)
                && let Some(secret) = self.read(provider, &key, "").await?
                && find.tags.iter().all(|(name, value)| secret.tags.get(name) == Some(value))
            {
                found.push((key, secret));
            }
        }
        Ok(found)
    }
}
