//! Opens the store of a control plane.

use crate::Error;
use controller_runtime::BoxError;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use store::{Closable, Store};

/// Opens or creates the store in `directory`, or creates one in memory.
pub(crate) async fn open(directory: Option<PathBuf>) -> Result<Closable, Error> {
    let store: Arc<dyn Store> = match directory {
        Some(directory) => {
            Arc::new(runtime::spawn_blocking(move || open_directory(&directory)).await.map_err(Error::internal)??)
        }
        None => Arc::new(store::Memory::default()),
    };
    Ok(Closable::new(store))
}

fn open_directory(directory: &Path) -> Result<store::Embedded, Error> {
    let storage_error = |source: BoxError| Error::Storage { directory: directory.to_owned(), source };
    let store_error = |error| match error {
        store::Error::Locked { .. } => Error::DirectoryInUse(directory.to_owned()),
        other => storage_error(other.into()),
    };
    let path = directory.join("store");
    // The store holds Secrets and private keys.
    DirBuilder::new().recursive(true).mode(0o700).create(&path).map_err(|error| storage_error(error.into()))?;
    let locked = store::embedded::Offline::lock(&path, store::embedded::Options::default()).map_err(store_error)?;
    if store::embedded::read_label(&path).map_err(store_error)?.is_some() {
        return Err(storage_error("it is the encrypted store of socialweb-computer; choose another directory".into()));
    }
    locked.open().map_err(store_error)
}
