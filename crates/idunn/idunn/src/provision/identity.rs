//! Who a service is: the key it signs with, and the anchor by which Idunn knows that key.

use super::Standing;
use crate::binding::{Binding, PRESENCE_IDENTITY};
use crate::document::text::AbsolutePath;
use cultcache::{File, Options};
use idunn_runtime::{KeyFileError, Name, PublicKey, Role, SigningKey, TrustAnchor, unix_millis};
use std::error::Error;
use std::fmt;
use std::path::Path;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) key: AbsolutePath,
    pub(super) anchor: AbsolutePath,
    target: Name,
    runtime: Name,
    /// What the binding expects the key to be, if it says.
    expected: Option<String>,
}

impl Identity {
    pub(super) fn of(binding: &Binding) -> Self {
        let secrets = &binding.workload.secret_files;
        let set = secrets.iter().find(|(name, _)| name.as_str() == PRESENCE_IDENTITY);
        Self {
            key: set.map_or_else(|| binding.presence_identity(), |(_, path)| path.clone()),
            anchor: binding.trust_anchor(),
            target: binding.target.clone(),
            runtime: binding.runtime_id().clone(),
            expected: binding.runtime_identity.expected_signer_identity_id.as_ref().map(ToString::to_string),
        }
    }

    pub(super) fn look(&self) -> Standing {
        let Self { key, anchor, .. } = self;
        let missing = |path: &AbsolutePath| std::fs::symlink_metadata(path.as_path()).is_err();
        if missing(key) {
            return match (missing(anchor), &self.expected) {
                (false, _) => Standing::Wrong(format!(
                    "{anchor} vouches for a key that is not there: bring {key} back, or remove the anchor to begin anew"
                )),
                (true, Some(id)) => Standing::Wrong(format!("the binding expects the identity {id}: bring {key}")),
                (true, None) => Standing::Missing,
            };
        }
        let key = match SigningKey::open(key.as_path(), Role::Service) {
            Ok(key) => key,
            Err(error @ KeyFileError::Exposed { .. }) => return Standing::Weak(runtime::error_chain(&error)),
            Err(error) => return Standing::Wrong(runtime::error_chain(&error)),
        };
        if let Some(id) = self.expected.as_ref().filter(|id| **id != key.id().to_string()) {
            return Standing::Wrong(format!("the key has the identity {}, and the binding expects {id}", key.id()));
        }
        if missing(anchor) {
            return Standing::Missing;
        }
        match read(anchor.as_path()) {
            Ok(found) if found == self.anchor_for(key.public_key(), found.bound_at) => Standing::There,
            Ok(_) => Standing::Wrong(format!("{anchor} vouches for another key or service: remove it if it is old")),
            Err(error) => Standing::Wrong(runtime::error_chain(&*error)),
        }
    }

    pub(super) fn make(&self) -> Result<(), Box<dyn Error>> {
        let key = match self.key.as_path().exists() {
            true => SigningKey::open(self.key.as_path(), Role::Service)?,
            false => SigningKey::create(self.key.as_path(), Role::Service)?,
        };
        write(self.anchor.as_path(), &self.anchor_for(key.public_key(), unix_millis()))
    }

    fn anchor_for(&self, key: PublicKey, bound_at: u64) -> TrustAnchor {
        TrustAnchor::for_presence(self.target.clone(), self.runtime.clone(), key, bound_at)
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "signing key {} and its anchor {}", self.key, self.anchor)
    }
}

fn read(path: &Path) -> Result<TrustAnchor, Box<dyn Error>> {
    let anchors = File::new(path, Options::default()).read()?.list::<TrustAnchor>();
    let mut records = anchors.records.into_values();
    match (records.next(), records.next()) {
        (Some(anchor), None) => Ok(anchor),
        _ => Err(format!("{} does not hold exactly one trust anchor", path.display()).into()),
    }
}

/// Writes an anchor into a new file, which everybody may read.
pub(super) fn write(path: &Path, anchor: &TrustAnchor) -> Result<(), Box<dyn Error>> {
    let file = File::new(path, Options { mode: 0o644, ..Options::default() });
    let nothing = file.read()?;
    if nothing.owner().is_some() {
        return Err(format!("{} exists, and an anchor is not written over", path.display()).into());
    }
    let mut change = nothing.change();
    change.put(&anchor.id, anchor)?;
    file.commit(change)?;
    Ok(())
}
