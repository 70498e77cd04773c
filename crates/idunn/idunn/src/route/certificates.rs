//! Stores the automatic certificates of routes, and orders them from a certificate authority.
//!
//! Each authority has a directory with the account's key and, per host name, a PEM file with the chain and its key. That
//! file starts as a self-signed certificate, because nginx must already serve the host name when the authority validates
//! it.

use crate::config::binding::Binding;
use crate::config::binding::web::{Acme, PublicName};
use crate::config::document::{Document, read_bounded};
use crate::system::paths::Paths;
use crate::util::atomic_file::replace_file;
use crate::util::http::Result;
use crate::util::text::sanitize;
use acme::{AccountKey, Certificate, Client, Responder, Validity};
use durable_files::{AtomicFile, ignore_not_found, remove_if_exists};
use idunn_runtime::{Digest, Name};
use parking_lot::Mutex;
use runtime::IoContext;
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// Bounds of the delay after a failed order. Let's Encrypt allows five failed validations per name and hour.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(5 * 60);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(6 * 3600);

/// Serializes the creation of files that several targets share.
static CREATION_LOCK: Mutex<()> = Mutex::new(());

/// Returns the PEM file of the self-signed certificate for unknown host names, and creates it if necessary.
pub(super) fn default_certificate(paths: &Paths) -> std::result::Result<PathBuf, super::Error> {
    let _lock = CREATION_LOCK.lock();
    let file = paths.state.join("default-certificate.pem");
    ensure_certificate(&file, "unknown.invalid").with_context(|| format!("create {}", file.display()))?;
    Ok(file)
}

/// Writes a self-signed certificate and its key, unless the file has a readable certificate.
fn ensure_certificate(file: &Path, name: &str) -> io::Result<()> {
    if ignore_not_found(fs::read(file))?.is_some_and(|pem| Validity::of(&pem).is_ok()) {
        return Ok(());
    }
    let certificate = Certificate::self_signed(name).map_err(io::Error::other)?;
    replace_file(file, 0o600, certificate.to_pem().as_bytes())
}

/// The automatic certificate of one host name.
pub(crate) struct ManagedCertificate {
    name: String,
    authority: Acme,
    directory: PathBuf,
    challenges: PathBuf,
}

/// The latest order. It is stored before the order starts, so that a crashing daemon cannot exceed the authority's limits.
#[derive(Serialize, Deserialize)]
struct Attempt {
    /// The release that was serving. A new release is a reason to try again at once.
    release: Digest,
    started: SystemTime,
    /// The number of consecutive orders that have not succeeded.
    failures: u32,
    error: Option<String>,
}

impl Attempt {
    fn retry_time(&self) -> SystemTime {
        let doublings = self.failures.saturating_sub(1).min(16);
        self.started + (MIN_RETRY_DELAY * (1 << doublings)).min(MAX_RETRY_DELAY)
    }
}

impl ManagedCertificate {
    /// Returns the certificates of a binding with `route.acme`, in the order of its public names.
    pub(crate) fn all_of(paths: &Paths, binding: &Document<Binding>) -> Vec<Self> {
        let Some(authority) = binding.acme() else { return Vec::new() };
        let certificate = |public: PublicName| Self {
            name: public.name,
            directory: paths.state.join("certificates").join(&Digest::of(authority.directory.as_str()).hex()[..16]),
            challenges: paths.state.join("acme-challenges"),
            authority: authority.clone(),
        };
        binding.public_names().into_iter().map(certificate).collect()
    }

    /// Returns the PEM file with the chain and its key.
    pub(super) fn file(&self) -> PathBuf {
        self.path("pem")
    }

    pub(super) fn challenge_directory(&self) -> &Path {
        &self.challenges
    }

    fn path(&self, extension: &str) -> PathBuf {
        self.directory.join(format!("{}.{extension}", self.name))
    }

    /// Creates the directories, and a self-signed certificate unless there is a readable one.
    pub(super) fn prepare(&self) -> std::result::Result<(), super::Error> {
        let _lock = CREATION_LOCK.lock();
        let create = || -> io::Result<()> {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
            fs::create_dir_all(&self.challenges)?;
            fs::set_permissions(&self.challenges, Permissions::from_mode(0o711))?;
            ensure_certificate(&self.file(), &self.name)
        };
        Ok(create().with_context(|| format!("create {}", self.file().display()))?)
    }

    fn validity(&self) -> Option<Validity> {
        Validity::of(&fs::read(self.file()).ok()?).ok()
    }

    fn last_attempt(&self) -> Option<Attempt> {
        serde_json::from_slice(&fs::read(self.path("attempt")).ok()?).ok()
    }

    /// Whether an order should start while `release` serves.
    pub(crate) fn is_due(&self, release: &Digest) -> bool {
        let now = SystemTime::now();
        self.validity().is_none_or(|validity| validity.renewal_time() <= now)
            && self.last_attempt().is_none_or(|attempt| attempt.release != *release || attempt.retry_time() <= now)
    }

    /// Orders and stores a new certificate. The old one stays if that fails. Blocks for up to five minutes.
    pub(crate) fn renew(&self, release: Digest) -> Result<()> {
        let save = |attempt: &Attempt| replace_file(&self.path("attempt"), 0o600, &serde_json::to_vec(attempt)?);
        let failures = self.last_attempt().map_or(0, |attempt| attempt.failures).saturating_add(1);
        let mut attempt = Attempt { release, started: SystemTime::now(), failures, error: None };
        self.prepare()?;
        save(&attempt)?;
        let result = self.order();
        match &result {
            Ok(()) => attempt.failures = 0,
            Err(error) => attempt.error = Some(runtime::error_chain(&**error)),
        }
        save(&attempt)?;
        result
    }

    fn order(&self) -> Result<()> {
        let mut client = Client::new(self.authority.directory.as_str(), self.account_key()?);
        if let Some(path) = &self.authority.ca_file {
            let roots = read_bounded(path.as_path()).with_context(|| format!("read `route.acme.ca_file`, {path}"))?;
            client = client.with_roots(&roots)?;
        }
        let executor = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let certificate = executor.block_on(client.order(&self.name, self))?;
        // The marker comes first, so that the next daemon reloads the proxy if this one is killed.
        replace_file(&self.path("reload"), 0o600, b"")?;
        Ok(replace_file(&self.file(), 0o600, certificate.to_pem().as_bytes())?)
    }

    fn account_key(&self) -> Result<AccountKey> {
        let (_lock, path) = (CREATION_LOCK.lock(), self.directory.join("account.key"));
        if let Some(der) = ignore_not_found(fs::read(&path))? {
            return Ok(AccountKey::from_der(der));
        }
        let key = AccountKey::generate()?;
        replace_file(&path, 0o600, key.as_der())?;
        Ok(key)
    }

    /// Whether the proxy may still use an earlier certificate.
    pub(crate) fn needs_reload(&self) -> bool {
        self.path("reload").exists()
    }

    /// Records that the proxy has been told to read the certificate.
    pub(crate) fn mark_reloaded(&self) -> io::Result<()> {
        remove_if_exists(&self.path("reload"))
    }

    /// Describes a certificate that is missing, or whose renewal has failed.
    pub(crate) fn problem(&self, target: &Name) -> Option<String> {
        let name = &self.name;
        let issued = self.validity().filter(|validity| !validity.is_self_signed);
        let expiry = issued.and_then(|validity| jiff::Timestamp::try_from(validity.not_after).ok());
        let status = match expiry {
            Some(expiry) => format!("the certificate of {name} is valid until {expiry}, and was not renewed"),
            None => format!("{name} has no trusted certificate yet"),
        };
        match self.last_attempt().and_then(|attempt| attempt.error) {
            Some(error) => Some(format!(
                "{status}: {:.500}; check that the name's DNS records and port 80 lead to this host. The daemon retries, \
                 and `idunn up {target} --again` does so at once",
                sanitize(&error)
            )),
            None => expiry
                .is_none()
                .then(|| format!("{status}: the daemon orders it, and `idunn doctor` reports if that fails")),
        }
    }
}

impl Responder for ManagedCertificate {
    fn publish(&self, token: &str, response: &str) -> io::Result<()> {
        AtomicFile::new(self.challenges.join(token)).mode(0o644).write(response)
    }

    fn withdraw(&self, token: &str) {
        // A leftover response reveals only the account key's public fingerprint.
        let _ = remove_if_exists(&self.challenges.join(token));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_stay_within_five_failures_an_hour() {
        let delay_minutes = |failures| {
            let attempt = Attempt { release: Digest::of(""), started: SystemTime::UNIX_EPOCH, failures, error: None };
            attempt.retry_time().duration_since(attempt.started).unwrap().as_secs() / 60
        };
        assert_eq!([0, 1, 2, 3, 4, 8, u32::MAX].map(delay_minutes), [5, 5, 10, 20, 40, 360, 360]);
    }
}
