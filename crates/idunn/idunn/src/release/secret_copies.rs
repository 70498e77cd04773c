//! Encrypted copies of the variables and secrets that a process was started with.
//!
//! The copy of the process in service is the admitted one, so the state change that admits a process also admits its
//! secrets. The encryption key is derived from the service's signing key, which is outside Idunn's state directory.

use super::secrets::Secrets;
use crate::config::binding::SERVICE_KEY_ENV;
use crate::config::document::text::EnvironmentName;
use crate::config::plan::Plan;
use crate::store::changes::Changes;
use crate::system::paths::Paths;
use crate::util::atomic_file::replace_file;
use durable_files::ignore_not_found;
use idunn_promotion::TargetState;
use idunn_runtime::{Digest, Name, new_seed};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

/// The start of a copy. A nonce and the ciphertext follow.
const FORMAT: &[u8] = b"idunn.secrets.v1\n";

/// The files in the directory of a process (instance). Earlier releases of Idunn wrote only the fingerprint.
const COPY_FILE: &str = "secrets-copy";
const FINGERPRINT_FILE: &str = "secrets";
const TRIED_VERSIONS_FILE: &str = "secrets-tried";

/// The file of one copy.
pub(crate) struct SecretCopy {
    path: PathBuf,
    /// The authenticated ID of the instance or release that the copy is for.
    owner: Digest,
}

impl SecretCopy {
    /// Returns the copy that is removed with an instance.
    pub(crate) fn of_instance(paths: &Paths, target: &Name, instance: &Digest) -> Self {
        Self { path: paths.instance(target, instance).join(COPY_FILE), owner: *instance }
    }

    /// Returns the copy for the database commands of a deployment. Its undo can follow the removal of its instance.
    pub(crate) fn of_deployment(paths: &Paths, target: &Name, id: &Name, release: &Digest) -> Self {
        Self { path: Changes::of(paths, target).deployment_secrets().join(id.as_str()), owner: *release }
    }

    pub(crate) fn exists(&self) -> io::Result<bool> {
        self.path.try_exists()
    }

    pub(crate) fn write(&self, secrets: &Secrets) -> io::Result<()> {
        let mut nonce = [0; NONCE_LEN];
        nonce.copy_from_slice(&new_seed()?[..NONCE_LEN]);
        let mut content = rmp_serde::to_vec(secrets).map_err(io::Error::other)?;
        let owner = Aad::from(self.owner.as_bytes());
        encryption_key(signing_key(secrets))
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), owner, &mut content)
            .map_err(|_| io::Error::other("the secrets are too large to encrypt"))?;
        let directory = durable_files::parent_directory(&self.path);
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        durable_files::sync_parent(directory)?;
        replace_file(&self.path, 0o600, &[FORMAT, nonce.as_slice(), content.as_slice()].concat())
    }

    /// Returns `None` if there is no copy that the plan's signing key decrypts.
    pub(crate) fn read(&self, plan: &Plan) -> io::Result<Option<Secrets>> {
        let Some(file) = ignore_not_found(fs::read(&self.path))? else { return Ok(None) };
        let files = plan.secret_files();
        let Some((name, path)) = files.iter().find(|(name, _)| name.as_str() == SERVICE_KEY_ENV) else {
            return Ok(None);
        };
        Ok(self.decrypt(&file, &super::secrets::read_file(name, path)?))
    }

    fn decrypt(&self, file: &[u8], signing_key: &[u8]) -> Option<Secrets> {
        let (nonce, ciphertext) = file.strip_prefix(FORMAT)?.split_first_chunk::<NONCE_LEN>()?;
        let mut buffer = ciphertext.to_vec();
        let content = encryption_key(signing_key)
            .open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(self.owner.as_bytes()), &mut buffer)
            .ok()?;
        rmp_serde::from_slice(content).ok()
    }
}

/// Returns the admitted secrets of a service, whose current release has `plan`.
pub(crate) fn admitted(paths: &Paths, state: &TargetState, plan: &Plan) -> io::Result<Option<Secrets>> {
    let Some(current) = state.current else { return Ok(None) };
    SecretCopy::of_instance(paths, &state.target, &current.backend.instance).read(plan)
}

/// Like [`admitted`], but reads the files if there is no copy.
pub(crate) fn admitted_or_files(paths: &Paths, state: &TargetState, plan: &Plan) -> io::Result<Secrets> {
    match admitted(paths, state, plan)? {
        Some(secrets) => Ok(secrets),
        None => super::secrets::read(plan),
    }
}

/// Records the secrets of a new instance.
pub(crate) fn record(paths: &Paths, target: &Name, instance: &Digest, secrets: &Secrets) -> io::Result<()> {
    SecretCopy::of_instance(paths, target, instance).write(secrets)?;
    replace_file(&paths.instance(target, instance).join(FINGERPRINT_FILE), 0o600, fingerprint(secrets).as_bytes())
}

/// Records the versions that an instance tries although no operator has applied them.
pub(crate) fn record_tried_versions(
    paths: &Paths,
    target: &Name,
    instance: &Digest,
    versions: &[Digest],
) -> io::Result<()> {
    replace_file(&paths.instance(target, instance).join(TRIED_VERSIONS_FILE), 0o600, &serde_json::to_vec(versions)?)
}

/// Returns the versions of [`record_tried_versions`], if there are any.
pub(crate) fn tried_versions(paths: &Paths, target: &Name, instance: &Digest) -> Vec<Digest> {
    let text = fs::read(paths.instance(target, instance).join(TRIED_VERSIONS_FILE)).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

/// Returns whether the process in service was started with `secrets`, if that is known.
pub(crate) fn is_admitted(paths: &Paths, state: &TargetState, secrets: &Secrets) -> Option<bool> {
    let directory = paths.instance(&state.target, &state.current?.backend.instance);
    Some(fs::read(directory.join(FINGERPRINT_FILE)).ok()? == fingerprint(secrets).as_bytes())
}

/// Returns the name and version of each secret that differs from the admitted one, except the signing key. A version
/// identifies the content, and covers that key so that it cannot be used to guess a weak secret.
pub(crate) fn changed_versions(secrets: &Secrets, admitted: Option<&Secrets>) -> Vec<(EnvironmentName, Digest)> {
    let key = Digest::of(signing_key(secrets));
    let mut changed = Vec::new();
    for (name, secret) in secrets {
        let is_changed = admitted.and_then(|admitted| admitted.get(name)) != Some(secret);
        if is_changed && name.as_str() != SERVICE_KEY_ENV {
            let version = Digest::of(format!("idunn.secret_version.v1\0{key}\0{name}\0{}", Digest::of(secret)));
            changed.push((name.clone(), version));
        }
    }
    changed
}

/// Hashes all secrets together. The service's random signing key is among them, so the fingerprint cannot be used to
/// guess a weak secret.
fn fingerprint(secrets: &Secrets) -> Digest {
    Digest::of(secrets.values().flat_map(|secret| *Digest::of(secret).as_bytes()).collect::<Vec<u8>>())
}

/// Every service has a signing key among its secrets.
fn signing_key(secrets: &Secrets) -> &[u8] {
    let key = secrets.iter().find(|(name, _)| name.as_str() == SERVICE_KEY_ENV);
    key.map(|(_, key)| key.as_slice()).unwrap_or_default()
}

fn encryption_key(signing_key: &[u8]) -> LessSafeKey {
    let key = Digest::of([FORMAT, signing_key].concat());
    LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, key.as_bytes()).expect("a digest has the length of a key"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_secrets_open_and_their_rejected_change_is_recognized() {
        let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/released-configuration");
        let directory = test_support::tempdir();
        let paths = Paths { state: directory.path().join("state"), ..Paths::below(directory.path()) };
        assert!(std::process::Command::new("cp").args(["-r", fixture]).arg(&paths.state).status().unwrap().success());
        let target = "app".parse().unwrap();
        let state = crate::store::StateStore::new(&paths.state).target(&target).unwrap().unwrap();
        let copy = SecretCopy::of_instance(&paths, &target, &state.current.unwrap().backend.instance);
        let key = fs::read(paths.state.join("presence.cc")).unwrap();
        let admitted = copy.decrypt(&fs::read(&copy.path).unwrap(), &key).unwrap();
        let variables: EnvironmentName = crate::release::secrets::VARIABLES_SECRET.parse().unwrap();
        assert_eq!(admitted[&variables], br#"{"POOL":"5"}"#);
        assert_eq!(is_admitted(&paths, &state, &admitted), Some(true));

        let mut rejected = admitted.clone();
        rejected.insert(variables, br#"{"POOL":"5x"}"#.to_vec());
        let versions = changed_versions(&rejected, Some(&admitted));
        assert!(Changes::of(&paths, &target).rejected_by(&versions[0].1).is_some());
    }

    #[test]
    fn a_copy_opens_only_with_its_key_and_for_its_owner() {
        let directory = test_support::tempdir();
        let copy_for = |owner: &str| SecretCopy { path: directory.path().join("copy"), owner: Digest::of(owner) };
        let mut secrets = Secrets::new();
        secrets.insert(SERVICE_KEY_ENV.parse().unwrap(), b"key".to_vec());
        secrets.insert("TOKEN".parse().unwrap(), b"a-plum\xff".to_vec());
        copy_for("first").write(&secrets).unwrap();

        let file = fs::read(directory.path().join("copy")).unwrap();
        assert!(!String::from_utf8_lossy(&file).contains("a-plum"));
        assert_eq!(copy_for("first").decrypt(&file, b"key"), Some(secrets));
        assert_eq!(copy_for("first").decrypt(&file, b"another key"), None);
        assert_eq!(copy_for("second").decrypt(&file, b"key"), None);
        assert_eq!(copy_for("first").decrypt(&file[..FORMAT.len() + 1], b"key"), None);
    }
}
