//! Locates the state and cache directories according to the XDG specification, and writes private files.

use anyhow::{Context, Result};
use clap::Args;
use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

#[derive(Args, Clone)]
pub(crate) struct Paths {
    /// State directory [default: socialweb-computer in the user's state directory]
    #[arg(long, global = true, value_name = "DIR", env = "SOCIALWEB_STATE")]
    state: Option<PathBuf>,
    /// Cache directory: kernels and guest images [default: socialweb-computer in the user's cache]
    #[arg(long, global = true, value_name = "DIR", env = "SOCIALWEB_CACHE")]
    cache: Option<PathBuf>,
}

impl Paths {
    /// The state directory.
    pub(crate) fn state(&self) -> Result<PathBuf> {
        resolve(self.state.as_deref(), "XDG_STATE_HOME", ".local/state", "--state")
    }

    /// The value of `--state` or `SOCIALWEB_STATE`.
    pub(crate) fn explicit_state(&self) -> Option<&Path> {
        self.state.as_deref()
    }

    /// The value of `--cache` or `SOCIALWEB_CACHE`.
    pub(crate) fn explicit_cache(&self) -> Option<&Path> {
        self.cache.as_deref()
    }

    /// These paths, resolved so that they no longer depend on the working directory.
    pub(crate) fn to_absolute(&self) -> Result<Self> {
        Ok(Self { state: Some(self.state()?), cache: Some(self.cache()?) })
    }

    /// These paths with another state directory.
    pub(crate) fn with_state(&self, state: PathBuf) -> Self {
        Self { state: Some(state), ..self.clone() }
    }

    /// The cache directory.
    pub(crate) fn cache(&self) -> Result<PathBuf> {
        resolve(self.cache.as_deref(), "XDG_CACHE_HOME", ".cache", "--cache")
    }

    /// The default directory of the image that general-purpose VMs boot.
    pub(crate) fn guest_image(&self) -> Result<PathBuf> {
        Ok(self.cache()?.join("guest-image"))
    }

    /// The file with the address of the running server.
    pub(crate) fn address(&self) -> Result<PathBuf> {
        Ok(self.state()?.join("address"))
    }

    /// The file with the URL of the gateway, the server's public API and web console.
    pub(crate) fn gateway_url(&self) -> Result<PathBuf> {
        Ok(self.state()?.join("gateway-url"))
    }

    /// The file in which a server with an external store lists its replicas.
    pub(crate) fn replicas(&self) -> Result<PathBuf> {
        Ok(self.state()?.join("replicas.json"))
    }

    /// The administrator's kubeconfig.
    pub(crate) fn admin_kubeconfig(&self) -> Result<PathBuf> {
        Ok(self.state()?.join("admin.kubeconfig"))
    }
}

/// Returns `explicit`, or else this program's directory in the XDG base directory that `variable` names.
pub(crate) fn resolve(explicit: Option<&Path>, variable: &str, below_home: &str, flag: &str) -> Result<PathBuf> {
    if let Some(explicit) = explicit {
        return std::path::absolute(explicit).with_context(|| format!("{}", explicit.display()));
    }
    let base = std::env::var_os(variable)
        .map(PathBuf::from)
        .filter(|path| path.is_absolute())
        .or_else(|| Some(Path::new(&std::env::var_os("HOME")?).join(below_home)))
        .with_context(|| format!("neither {variable} nor HOME is set; pass {flag}"))?;
    Ok(base.join("socialweb-computer"))
}

/// Creates a directory and its parents with mode 0700.
pub(crate) fn private_directory(path: &Path) -> Result<()> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .with_context(|| format!("cannot create the directory {}", path.display()))
}

/// Atomically replaces a file, with mode 0600. An unchanged file is not rewritten, so this also works on a full disk.
pub(crate) fn write_private(path: &Path, content: &str) -> Result<()> {
    if is_private(path) && fs::read(path).is_ok_and(|existing| existing == content.as_bytes()) {
        return Ok(());
    }
    let error_context = || format!("cannot write {}", path.display());
    let mut name = path.file_name().with_context(error_context)?.to_owned();
    name.push(format!(".{}.new", std::process::id()));
    let temp_path = path.with_file_name(name);
    let mut file = fs::OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&temp_path)
        .with_context(error_context)?;
    let write_result = file.write_all(content.as_bytes()).and_then(|()| file.sync_all());
    let result = write_result.and_then(|()| fs::rename(&temp_path, path));
    if result.is_err() {
        // Best-effort cleanup; the original error is returned.
        let _ = fs::remove_file(&temp_path);
    }
    result.with_context(error_context)
}

fn is_private(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|file| file.permissions().mode() & 0o077 == 0)
}

/// Whether the error was caused by a full disk or an exceeded disk quota.
pub(crate) fn is_disk_full(error: &anyhow::Error) -> bool {
    let causes = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
    causes.into_iter().any(|cause| matches!(cause.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt as _;

    #[test]
    fn an_unchanged_file_is_not_rewritten() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let write = |content: &str| {
            write_private(&path, content).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
            fs::metadata(&path).unwrap().ino()
        };
        let first_inode = write("a");
        assert_eq!(write("a"), first_inode);
        assert_ne!(write("b"), first_inode);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        write("b");
        assert!(is_private(&path), "the file should be private again");
    }

    #[test]
    fn a_failed_write_leaves_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("taken");
        fs::create_dir(&path).unwrap();
        assert!(!is_disk_full(&write_private(&path, "a").unwrap_err()));
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
        let full = io::Error::from(ErrorKind::StorageFull);
        assert!(is_disk_full(&anyhow::Error::from(full).context("cannot write")));
    }
}
