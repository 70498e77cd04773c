//! Checks and creates a service's signing key and its trust anchor (the public key with which Idunn verifies it).
//!
//! Both are stored in record files of the `cultcache` library. Their paths come from the binding, the operator's
//! configuration of the service.

use super::RequirementStatus;
use crate::config::binding::{Binding, SERVICE_KEY_ENV};
use crate::config::document::text::AbsolutePath;
use cultcache::{File, Options};
use idunn_runtime::{KeyFileError, Name, PublicKey, Role, SigningKey, TrustAnchor, cultlib, unix_millis};
use std::error::Error;
use std::fmt;
use std::path::Path;

/// The format of a key file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum KeyFormat {
    /// For unmodified programs and services that use idunn-runtime
    #[default]
    Idunn,
    /// For services that are built on CultLib; valid on this host only
    Cultlib,
}

impl KeyFormat {
    fn of(key_file: &[u8]) -> Self {
        if cultlib::is_key_file(key_file) { Self::Cultlib } else { Self::Idunn }
    }

    /// Generates a key in a new file.
    pub(super) fn create(self, path: &Path, role: Role) -> Result<SigningKey, Box<dyn Error>> {
        match self {
            Self::Idunn => Ok(SigningKey::create(path, role)?),
            Self::Cultlib => cultlib::create_key(path, role)
                .map_err(|error| format!("cannot create the key file {}: {error}", path.display()).into()),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) key: AbsolutePath,
    pub(super) anchor: AbsolutePath,
    /// The service's name.
    target: Name,
    /// The service's ID across hosts, which defaults to its name.
    runtime: Name,
    /// The key ID that the operator's configuration (binding) requires, if any.
    expected_key_id: Option<String>,
    /// The format that the operator asked for, if any.
    pub(super) key_format: Option<KeyFormat>,
}

impl Identity {
    pub(super) fn of(binding: &Binding) -> Self {
        let secrets = &binding.workload.secret_files;
        let configured = secrets.iter().find(|(name, _)| name.as_str() == SERVICE_KEY_ENV);
        Self {
            key: configured.map_or_else(|| binding.service_key_file(), |(_, path)| path.clone()),
            anchor: binding.trust_anchor(),
            target: binding.target.clone(),
            runtime: binding.runtime_id().clone(),
            expected_key_id: binding.runtime_identity.expected_signer_identity_id.as_ref().map(ToString::to_string),
            key_format: None,
        }
    }

    pub(super) fn check(&self) -> RequirementStatus {
        let Self { key, anchor, .. } = self;
        let is_missing = |path: &AbsolutePath| std::fs::symlink_metadata(path.as_path()).is_err();
        if is_missing(key) {
            return match (is_missing(anchor), &self.expected_key_id) {
                (false, _) => RequirementStatus::Invalid(format!(
                    "{anchor} exists, but its key is missing: restore {key}, or remove the anchor to generate a new key"
                )),
                (true, Some(id)) => RequirementStatus::Invalid(format!(
                    "the binding expects the identity {id}: install that key as {key}"
                )),
                (true, None) => RequirementStatus::Missing,
            };
        }
        if let Some(format) = self.key_format
            && std::fs::read(key.as_path()).is_ok_and(|file| KeyFormat::of(&file) != format)
        {
            return RequirementStatus::Invalid(format!(
                "the key has another format: to replace it, run `idunn down {}` and remove {key} and {anchor}",
                self.target
            ));
        }
        let key = match SigningKey::open(key.as_path(), Role::Service) {
            Ok(key) => key,
            Err(error @ KeyFileError::Exposed { .. }) => {
                return RequirementStatus::Warning(runtime::error_chain(&error));
            }
            Err(error) => return RequirementStatus::Invalid(runtime::error_chain(&error)),
        };
        if let Some(id) = self.expected_key_id.as_ref().filter(|id| **id != key.id().to_string()) {
            return RequirementStatus::Invalid(format!(
                "the key has the identity {}, and the binding expects {id}",
                key.id()
            ));
        }
        if is_missing(anchor) {
            return RequirementStatus::Missing;
        }
        match self.read_anchor() {
            Ok(stored) if stored == self.anchor_for(key.public_key(), stored.bound_at) => RequirementStatus::Present,
            Ok(_) => RequirementStatus::Invalid(format!(
                "{anchor} is for another key or service: remove it if it is outdated"
            )),
            Err(error) => RequirementStatus::Invalid(runtime::error_chain(&*error)),
        }
    }

    pub(super) fn create(&self) -> Result<(), Box<dyn Error>> {
        let key = match self.key.as_path().exists() {
            true => SigningKey::open(self.key.as_path(), Role::Service)?,
            false => self.key_format.unwrap_or_default().create(self.key.as_path(), Role::Service)?,
        };
        write_anchor(self.anchor.as_path(), &self.anchor_for(key.public_key(), unix_millis()))
    }

    fn read_anchor(&self) -> Result<TrustAnchor, Box<dyn Error + Send + Sync>> {
        let snapshot = File::new(self.anchor.as_path(), Options::default()).read()?;
        let mut anchors: Vec<TrustAnchor> = snapshot.list::<TrustAnchor>().records.into_values().collect();
        anchors.extend(cultlib::parse_service_anchor(&snapshot, self.target.clone(), self.runtime.clone()));
        match anchors.as_slice() {
            [anchor] => Ok(anchor.clone()),
            _ if snapshot.file_exists() => {
                Err(format!("{} does not hold exactly one trust anchor", self.anchor).into())
            }
            _ => Err(format!("{} has no trust anchor: `idunn-provision target` creates it", self.anchor).into()),
        }
    }

    fn anchor_for(&self, key: PublicKey, created_at: u64) -> TrustAnchor {
        TrustAnchor::for_service(self.target.clone(), self.runtime.clone(), key, created_at)
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "signing key {} and its anchor {}", self.key, self.anchor)
    }
}

/// Reads a service's trust anchor, which may have Idunn's format or CultLib's.
pub(crate) fn read_trust_anchor(binding: &Binding) -> Result<TrustAnchor, Box<dyn Error + Send + Sync>> {
    Identity::of(binding).read_anchor()
}

/// Writes the daemon's public key to a new, world-readable file in CultLib's format.
pub(super) fn write_daemon_anchor(key_file: &Path, path: &Path) -> std::io::Result<()> {
    let anchor = cultlib::anchor_file(&std::fs::read(key_file)?, Role::Idunn)?;
    let staged = durable_files::AtomicFile::new(path).mode(0o644).stage()?;
    staged.append(&anchor)?;
    staged.commit_new().map(drop)
}

/// Writes a trust anchor to a new, world-readable file.
pub(super) fn write_anchor(path: &Path, anchor: &TrustAnchor) -> Result<(), Box<dyn Error>> {
    let file = File::new(path, Options { mode: 0o644, ..Options::default() });
    let snapshot = file.read()?;
    if snapshot.file_exists() {
        return Err(format!("{} already exists; refusing to overwrite a trust anchor", path.display()).into());
    }
    let mut change = snapshot.change();
    change.put(&anchor.id, anchor)?;
    file.commit(change)?;
    Ok(())
}
