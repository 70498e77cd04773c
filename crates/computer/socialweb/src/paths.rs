//! Locates the state and cache directories according to the XDG specification.

use crate::platform::{self, HOME_VARIABLE};
use anyhow::{Context, Result};
use clap::Args;
use gateway_protocol::files;
use std::path::{Path, PathBuf};

pub use gateway_protocol::files::private_directory;

#[derive(Args, Clone, Default)]
pub struct Paths {
    /// State directory [default: socialweb-computer in the user's state directory]
    #[arg(long, global = true, value_name = "DIR", env = "SOCIALWEB_STATE")]
    state: Option<PathBuf>,
    /// Cache directory: kernels and guest images [default: socialweb-computer in the user's cache]
    #[arg(long, global = true, value_name = "DIR", env = "SOCIALWEB_CACHE")]
    cache: Option<PathBuf>,
}

impl Paths {
    /// The state directory.
    pub fn state(&self) -> Result<PathBuf> {
        resolve(self.state.as_deref(), BaseDirectory::State, "--state")
    }

    /// The value of `--state` or `SOCIALWEB_STATE`.
    pub fn explicit_state(&self) -> Option<&Path> {
        self.state.as_deref()
    }

    /// The value of `--cache` or `SOCIALWEB_CACHE`.
    pub fn explicit_cache(&self) -> Option<&Path> {
        self.cache.as_deref()
    }

    /// These paths, resolved so that they no longer depend on the working directory.
    pub fn to_absolute(&self) -> Result<Self> {
        Ok(Self { state: Some(self.state()?), cache: Some(self.cache()?) })
    }

    /// These paths with another state directory.
    pub fn with_state(&self, state: PathBuf) -> Self {
        Self { state: Some(state), ..self.clone() }
    }

    /// These paths with another cache directory.
    pub fn with_cache(&self, cache: PathBuf) -> Self {
        Self { cache: Some(cache), ..self.clone() }
    }

    /// The cache directory.
    pub fn cache(&self) -> Result<PathBuf> {
        resolve(self.cache.as_deref(), BaseDirectory::Cache, "--cache")
    }

    /// The default directory of the image that plain VMs boot.
    pub fn guest_image(&self) -> Result<PathBuf> {
        Ok(self.cache()?.join("guest-image"))
    }

    /// The file with the address of the running server.
    pub fn address(&self) -> Result<PathBuf> {
        Ok(self.state()?.join(files::ADDRESS))
    }

    /// The file with the URL of the gateway, the server's public API and web console.
    pub fn gateway_url(&self) -> Result<PathBuf> {
        Ok(self.state()?.join(files::GATEWAY_URL))
    }

    /// The file in which a server with an external store lists its replicas.
    pub fn replicas(&self) -> Result<PathBuf> {
        Ok(self.state()?.join(files::REPLICAS))
    }

    /// The administrator's kubeconfig.
    pub fn admin_kubeconfig(&self) -> Result<PathBuf> {
        Ok(self.state()?.join(files::ADMIN_KUBECONFIG))
    }
}

pub(crate) fn home() -> Option<PathBuf> {
    std::env::var_os(HOME_VARIABLE).map(PathBuf::from)
}

/// Expands a leading `~` on Windows, where cmd and Windows PowerShell pass it on unchanged.
pub(crate) fn expand_home(path: PathBuf) -> Result<PathBuf> {
    match path.strip_prefix("~") {
        Ok(rest) if cfg!(windows) => {
            let mut expanded = home().with_context(|| format!("{HOME_VARIABLE} is not set; replace ~ with a path"))?;
            expanded.extend(rest);
            Ok(expanded)
        }
        _ => Ok(path),
    }
}

/// A kind of the user's base directories.
#[derive(Clone, Copy)]
pub(crate) enum BaseDirectory {
    Cache,
    Config,
    State,
}

/// Returns `explicit`, or else this program's directory in one of the user's base directories.
pub(crate) fn resolve(explicit: Option<&Path>, kind: BaseDirectory, flag: &str) -> Result<PathBuf> {
    if let Some(explicit) = explicit {
        let explicit = expand_home(explicit.to_owned())?;
        return std::path::absolute(&explicit).with_context(|| format!("{}", explicit.display()));
    }
    let base = platform::base_directory(kind).with_context(|| format!("{HOME_VARIABLE} is not set; pass {flag}"))?;
    Ok(base.join("socialweb-computer"))
}
