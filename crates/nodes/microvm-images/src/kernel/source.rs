//! Selects the source of the guest kernel.

use super::archive;
use super::signature::Keyring;
use crate::{CacheOptions, Error, program};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The source of the guest kernel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum KernelSource {
    /// The host's apt sources if they provide the kernel package, otherwise the default [`KernelMirror`].
    #[default]
    Auto,
    /// A Debian mirror, read without apt.
    Mirror(KernelMirror),
    /// A kernel `.deb`, or a directory with one `boot/vmlinuz-*` and its `lib/modules`.
    Local(PathBuf),
}

/// A Debian package repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KernelMirror {
    /// The HTTP or HTTPS URL that contains `dists` and `pool`.
    pub url: String,
    /// The directory below `dists`.
    pub suite: String,
    /// The binary OpenPGP keyring that verifies the suite's `InRelease` file. With the default one, which may be
    /// missing or outdated, built-in keys of Debian's security archive are accepted too.
    pub keyring: PathBuf,
}

impl Default for KernelMirror {
    fn default() -> Self {
        Self {
            url: "https://deb.debian.org/debian-security".to_owned(),
            suite: "trixie-security".to_owned(),
            keyring: "/usr/share/keyrings/debian-archive-keyring.gpg".into(),
        }
    }
}

/// Replaces [`KernelSource::Auto`] with the default mirror on a host whose apt cannot provide the kernel.
pub(super) fn select(options: &CacheOptions, work_dir: &Path) -> KernelSource {
    // Debian's package lists may be missing or stale; `archive::fetch` then downloads new ones.
    let is_debian =
        || std::fs::read_to_string("/etc/os-release").is_ok_and(|text| text.lines().any(|line| line == "ID=debian"));
    let has_apt = || {
        is_debian() && Path::new("/usr/bin/apt-get").exists() || archive::find_package_name(options, work_dir).is_ok()
    };
    match &options.kernel_source {
        KernelSource::Auto if !has_apt() => KernelSource::Mirror(KernelMirror::default()),
        source => source.clone(),
    }
}

/// Checks the prerequisites of the source without downloading, and describes it. `None` means that apt is the source.
pub fn check_source(options: &CacheOptions, work_dir: &Path) -> Result<Option<String>, Error> {
    let check_tool = |tool| program::run(Command::new(tool).arg("--version"), work_dir, options.fetch_timeout);
    match select(options, work_dir) {
        KernelSource::Auto => {
            // Only Debian 12's kernel has uncompressed modules.
            if archive::find_package_name(options, work_dir).is_ok_and(|name| !name.starts_with("linux-image-6.1.")) {
                check_tool("xz")?;
            }
            Ok(None)
        }
        KernelSource::Local(path) => Ok(Some(format!("it will be read from {}", path.display()))),
        KernelSource::Mirror(mirror) => {
            for tool in ["gpgv", "tar", "xz"] {
                check_tool(tool)?;
            }
            Keyring::find(&mirror)?;
            Ok(Some(format!("it will be downloaded from {}", mirror.url)))
        }
    }
}

/// The fix for an error of [`check_source`].
pub fn install_hint() -> &'static str {
    "install gpgv, tar and xz-utils (on Fedora: gnupg2, tar and xz), or pass --kernel"
}
