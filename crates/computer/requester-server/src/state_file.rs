//! `requester.json`, which marks a state directory as a requester's, and lets it restart without the network.

use anyhow::{Context, Result, ensure};
use atproto::{AtIdentifier, Did, Resolver};
use durable_files::AtomicFile;
use serde::{Deserialize, Serialize};
use server_base::stores;
use std::collections::BTreeMap;
use std::path::Path;

const FILE_NAME: &str = "requester.json";
const FORMAT_VERSION: u32 = 1;

/// Returns whether a requester has used this directory. An unreadable one counts as used, so that its error is reported.
pub fn is_state_dir(directory: &Path) -> bool {
    directory.join(FILE_NAME).try_exists().unwrap_or(true)
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct StateFile {
    version: u32,
    /// The account, once a start has accepted it.
    pub(super) did: Option<Did>,
    /// The port that the issued kubeconfigs name, or 0 if none has been chosen.
    pub(super) api_port: u16,
    /// The DID that each configured handle had at its first use.
    handles: BTreeMap<String, Did>,
}

impl StateFile {
    /// Returns the initial content if no server has used the directory.
    pub(super) fn read(state_dir: &Path) -> Result<Self> {
        let path = state_dir.join(FILE_NAME);
        let bytes = durable_files::ignore_not_found(std::fs::read(&path)).with_context(|| {
            format!("cannot read {}; run this command as root or as the requester's user", path.display())
        })?;
        let Some(bytes) = bytes else {
            ensure!(
                !stores::store_path(state_dir).try_exists()?,
                "{} holds the state of another server; give the requester its own --state",
                state_dir.display()
            );
            return Ok(Self { version: FORMAT_VERSION, ..Self::default() });
        };
        let file = serde_json::from_slice::<Self>(&bytes).ok().filter(|file| file.version == FORMAT_VERSION);
        file.with_context(|| format!("{} is damaged or from a newer version; restore it, or upgrade", path.display()))
    }

    pub(super) fn save(&self, state_dir: &Path) -> Result<()> {
        Ok(AtomicFile::new(state_dir.join(FILE_NAME)).write_if_changed(serde_json::to_string_pretty(self)?)?)
    }

    /// Returns the DID of an account. Only the first use of a handle needs the network.
    pub(super) async fn resolve(&mut self, resolver: &Resolver, account: &AtIdentifier) -> Result<Did> {
        let handle = match account {
            AtIdentifier::Did(did) => return Ok(did.clone()),
            AtIdentifier::Handle(handle) => handle.to_string(),
        };
        if let Some(did) = self.handles.get(&handle) {
            return Ok(did.clone());
        }
        let did = resolver.resolve(account).await.with_context(|| format!("cannot resolve {handle}"))?.did;
        self.handles.insert(handle, did.clone());
        Ok(did)
    }
}
