//! Reads key files and replaces them atomically.
//!
//! A key file holds the store's encryption keys. `Keyring` is its parsed content, and the primary key is the newest.

use crate::EncryptionError as Error;
use crate::keyring::Keyring;
use crate::wrapping::{KeyWrapper, WrappedKeys, wrapper_error};
use durable_files::AtomicFile;
use serde_json::Value;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// Group write access and all access by other users. Group read access is allowed because secret managers use it.
const FORBIDDEN_MODE_BITS: u32 = 0o027;

/// The location of a key file, and the means to read it if it is wrapped.
#[derive(Clone, Copy)]
pub(crate) struct KeyFile<'a> {
    pub(crate) path: &'a Path,
    pub(crate) wrapper: Option<&'a dyn KeyWrapper>,
}

impl<'a> KeyFile<'a> {
    pub(crate) fn wrapper(self) -> Result<&'a dyn KeyWrapper, Error> {
        self.wrapper.ok_or_else(|| wrapper_error(self.path)("this program reads only plain key files".to_owned()))
    }
}

/// Creates a key file with one random key and mode 0600, and returns the key's ID.
///
/// # Errors
/// [`Error::KeyFileExists`] if `path` exists, or [`Error::Io`] if it cannot be written.
pub fn generate_key_file(path: &Path) -> Result<String, Error> {
    let keyring = Keyring::generate().map_err(invalid(path))?;
    create_new(path, &keyring)?;
    Ok(keyring.primary().id())
}

/// Writes a plain key file, which must not exist.
pub(crate) fn create_new(path: &Path, keyring: &Keyring) -> Result<(), Error> {
    let writer = Writer::lock(KeyFile { path, wrapper: None })?;
    if path.symlink_metadata().is_ok() {
        return Err(Error::KeyFileExists { path: path.to_owned() });
    }
    writer.write_as(keyring, None)
}

/// Reads a key file. Returns `None` if it does not exist.
pub(crate) fn read(file: KeyFile<'_>) -> Result<Option<Keyring>, Error> {
    let Some(bytes) = read_bytes(file.path)? else { return Ok(None) };
    let keyring = match WrappedKeys::parse(file.path, &bytes)? {
        Some(wrapped) => Keyring::parse(wrapped.decrypt(file)?.expose()),
        None => Keyring::parse(&bytes),
    };
    keyring.map(Some).map_err(invalid(file.path))
}

pub(crate) fn read_existing(file: KeyFile<'_>) -> Result<Keyring, Error> {
    read(file)?.ok_or_else(|| Error::NoKeyFile { path: file.path.to_owned() })
}

pub(crate) fn read_bytes(path: &Path) -> Result<Option<Zeroizing<Vec<u8>>>, Error> {
    let metadata = match fs::metadata(path) {
        Err(cause) if cause.kind() == ErrorKind::NotFound => return Ok(None),
        result => result.map_err(io_error("read", path))?,
    };
    if !metadata.is_file() {
        return Err(invalid(path)("it is not a regular file".to_owned()));
    }
    if metadata.mode() & FORBIDDEN_MODE_BITS != 0 {
        return Err(Error::InsecureKeyFile { path: path.to_owned(), mode: metadata.mode() & 0o777 });
    }
    let mut bytes = Zeroizing::new(Vec::with_capacity(Keyring::READ_LIMIT));
    File::open(path)
        .and_then(|file| file.take(Keyring::READ_LIMIT as u64).read_to_end(&mut bytes))
        .map_err(io_error("read", path))?;
    Ok(Some(bytes))
}

/// Fsyncs a key file that another program may just have written, before the store starts to depend on it.
pub(crate) fn sync(path: &Path) -> Result<(), Error> {
    let target = fs::canonicalize(path).map_err(io_error("read", path))?;
    match target.ancestors().take(2).try_for_each(durable_files::sync) {
        // Read-only file systems may not support fsync, and the directory may not be readable.
        Err(cause)
            if matches!(
                cause.kind(),
                ErrorKind::InvalidInput | ErrorKind::ReadOnlyFilesystem | ErrorKind::PermissionDenied
            ) =>
        {
            Ok(())
        }
        result => result.map_err(io_error("fsync", path)),
    }
}

/// Exclusive write access to a key file. Take it before reading the file, so that concurrent edits cannot lose a key.
pub(crate) struct Writer<'a> {
    path: PathBuf,
    wrapper: Option<&'a dyn KeyWrapper>,
    /// Holds the lock. The file itself cannot, because each write replaces it.
    _directory: File,
}

impl<'a> Writer<'a> {
    pub(crate) fn lock(KeyFile { path, wrapper }: KeyFile<'a>) -> Result<Self, Error> {
        let lock = || {
            // Replace the target of a symbolic link, not the link.
            let path = fs::canonicalize(path).or_else(|_| std::path::absolute(path))?;
            let directory = File::open(path.parent().unwrap_or(&path))?;
            directory.lock()?;
            Ok(Self { path, wrapper, _directory: directory })
        };
        lock().map_err(io_error("open the directory of", path))
    }

    /// Replaces the file durably, keeping its owner, its mode and its wrapping.
    pub(crate) fn write(self, keyring: &Keyring) -> Result<(), Error> {
        let settings = WrappedKeys::read(&self.path)?.map(|wrapped| wrapped.wrapper);
        self.write_as(keyring, settings.as_ref())
    }

    /// Like [`Self::write`], but wraps the keys according to `settings`, or not at all.
    pub(crate) fn write_as(self, keyring: &Keyring, settings: Option<&Value>) -> Result<(), Error> {
        let Some(settings) = settings else { return self.replace(keyring.text()) };
        let file = KeyFile { path: &self.path, wrapper: self.wrapper };
        let wrapped = WrappedKeys::encrypt(file, settings, keyring.text())?;
        let text = serde_json::to_string_pretty(&wrapped).expect("the fields are JSON values") + "\n";
        if text.len() >= Keyring::READ_LIMIT {
            return Err(wrapper_error(&self.path)("it would be too large; retire unused keys".to_owned()));
        }
        self.replace(&text)
    }

    fn replace(self, text: &str) -> Result<(), Error> {
        let mut file = AtomicFile::new(&self.path).temporary_extension("socialweb-tmp");
        if let Ok(original) = fs::metadata(&self.path) {
            file = file.inherit(&original);
        }
        file.write(text).map_err(io_error("write", &self.path))
    }
}

pub(crate) fn invalid(path: &Path) -> impl FnOnce(String) -> Error {
    move |reason| Error::InvalidKeyFile { path: path.to_owned(), reason }
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |source| Error::Io { action, path: path.to_owned(), source }
}
