//! Wraps the store's key file with a key of OpenBao's transit engine.

use crate::error::optional;
use crate::{EnginePath, Error, OpenBao, Source, sync};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::time::Duration;
use vault::{KeyWrapper, Secret, WrappedKeys};
use zeroize::Zeroizing;

/// Locates a transit key. A wrapped key file records these settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TransitKey {
    /// The server.
    pub openbao: Source,
    /// The engine's mount and the key's name.
    pub transit_key: EnginePath,
}

#[derive(Deserialize)]
struct Encrypted {
    ciphertext: String,
}

#[derive(Deserialize)]
struct Decrypted {
    plaintext: String,
}

impl TransitKey {
    /// Returns the key that a server which this program runs always has.
    pub fn server_default() -> EnginePath {
        EnginePath { mount: sync::TRANSIT_MOUNT.to_owned(), path: sync::TRANSIT_KEY.to_owned() }
    }

    /// Parses the settings in a wrapped key file.
    pub fn from_settings(settings: &Value) -> Result<Self, Error> {
        Self::deserialize(settings).map_err(|error| Error::Invalid(format!("its `wrapper` field is invalid: {error}")))
    }

    async fn encrypt(&self, plaintext: &[u8]) -> Result<String, Error> {
        let backend = OpenBao::connect(&self.openbao, Duration::ZERO).await?;
        let (mount, name) = (self.transit_key.mount.as_str(), self.transit_key.path.as_str());
        // With a privileged token, encrypting would create a missing key. A token that may not read keys cannot do so.
        match optional(backend.client().read(&format!("{mount}/keys/{name}")).await) {
            Ok(None) => {
                let fix = format!("create it with `bao write -f {mount}/keys/{name}`");
                return Err(Error::Invalid(format!("the transit key does not exist; {fix}")));
            }
            Err(error) if !error.has_status(403) => return Err(error),
            _ => {}
        }
        let body = json!({"plaintext": BASE64_STANDARD.encode(plaintext)});
        let response = backend.client().write(&format!("{mount}/encrypt/{name}"), &body).await;
        let encrypted: Encrypted = response.map_err(|error| self.explain("encrypt", error))?.data()?;
        Ok(encrypted.ciphertext)
    }

    async fn decrypt(&self, ciphertext: &str, timeout: Duration) -> Result<Secret, Error> {
        // Connecting would create a new server, which cannot have the key.
        if let Source::Server(options) = &self.openbao
            && !options.directory.exists()
        {
            return Err(Error::Invalid(
                "its directory is missing; restore it, or use a plain copy of the key file".into(),
            ));
        }
        let backend = OpenBao::connect(&self.openbao, timeout).await?;
        let (mount, name) = (self.transit_key.mount.as_str(), self.transit_key.path.as_str());
        let body = json!({"ciphertext": ciphertext});
        let response = backend.client().write(&format!("{mount}/decrypt/{name}"), &body).await;
        let decrypted: Decrypted = response.map_err(|error| self.explain("decrypt", error))?.data()?;
        let encoded = Zeroizing::new(decrypted.plaintext);
        let plaintext = BASE64_STANDARD.decode(encoded.as_bytes());
        Ok(plaintext.map_err(|_| Error::Invalid("the decrypted data is not base64".to_owned()))?.into())
    }

    fn explain(&self, operation: &str, error: Error) -> Error {
        let EnginePath { mount, path } = &self.transit_key;
        if error.has_status(403) {
            return Error::Invalid(format!("the token needs the capability `update` on {mount}/{operation}/{path}"));
        }
        error
    }
}

/// A [`KeyWrapper`] whose settings are a [`TransitKey`]. It caches the last result of a decryption, because opening a
/// store reads the key file several times.
#[derive(Debug, Default)]
pub struct TransitWrapper {
    decrypted: Mutex<Option<(Value, String, Secret)>>,
}

impl TransitWrapper {
    /// Decrypts a key file into the cache. Unlike a read of the file, this waits for an unreachable or sealed server.
    ///
    /// # Errors
    /// If the keys cannot be decrypted within `timeout`.
    pub async fn prefetch(&self, wrapped: &WrappedKeys, timeout: Duration) -> Result<(), Error> {
        self.fetch(&wrapped.wrapper, &wrapped.ciphertext, timeout).await.map(drop)
    }

    async fn fetch(&self, settings: &Value, ciphertext: &str, timeout: Duration) -> Result<Secret, Error> {
        let key = TransitKey::from_settings(settings)?;
        let plaintext = key.decrypt(ciphertext, timeout).await.map_err(|error| name_server(&key, &error))?;
        *self.cache() = Some((settings.clone(), ciphertext.to_owned(), plaintext.clone()));
        Ok(plaintext)
    }

    fn cache(&self) -> MutexGuard<'_, Option<(Value, String, Secret)>> {
        self.decrypted.lock()
    }
}

impl KeyWrapper for TransitWrapper {
    fn encrypt(&self, settings: &Value, plaintext: &[u8]) -> Result<String, String> {
        block_on(async {
            let key = TransitKey::from_settings(settings)?;
            key.encrypt(plaintext).await.map_err(|error| name_server(&key, &error))
        })
    }

    fn decrypt(&self, settings: &Value, ciphertext: &str) -> Result<Secret, String> {
        let cached = self.cache().clone().filter(|cached| cached.0 == *settings && cached.1 == ciphertext);
        match cached {
            Some((_, _, plaintext)) => Ok(plaintext),
            None => block_on(self.fetch(settings, ciphertext, Duration::ZERO)),
        }
    }
}

fn name_server(key: &TransitKey, error: &Error) -> Error {
    Error::Invalid(format!("{}: {error}", key.openbao))
}

/// Runs `future` on a thread with its own runtime, because the caller may or may not be inside a runtime.
fn block_on<T: Send>(future: impl Future<Output = Result<T, Error>> + Send) -> Result<T, String> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(|error| error.to_string())?.block_on(future).map_err(|error| error.to_string())
    };
    std::thread::scope(|scope| scope.spawn(run).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
