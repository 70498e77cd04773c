//! Container images that are built from Debian packages.

use crate::{Registry, debian_sources, program};
use anyhow::{Context, Result};
use serde_json::json;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const BUILD_TIMEOUT: Duration = Duration::from_secs(1200);

/// A single-layer image with a minimal Debian system and additional packages.
#[derive(Clone, Copy, Debug)]
pub struct DebianImage {
    name: &'static str,
    packages: &'static str,
    user: &'static str,
}

impl DebianImage {
    /// A PostgreSQL server: about 450 MiB.
    pub const POSTGRES: Self = Self { name: "postgres:1", packages: "postgresql", user: "postgres" };
    /// The nginx web server.
    pub const NGINX: Self = Self { name: "nginx:1", packages: "nginx", user: "root" };
    /// A web server and the PostgreSQL client.
    pub const WEB: Self = Self { name: "web:1", packages: "busybox,postgresql-client", user: "www-data" };

    /// Pushes the image and returns its full name. Its layer is built once and kept in `cache_dir`.
    pub fn push(self, registry: &Registry, cache_dir: &Path) -> Result<String> {
        let config = json!({"User": self.user, "Env": ["PATH=/usr/bin:/bin"], "StopSignal": "SIGINT"});
        registry.push(self.name, &[&self.build_layer(cache_dir)?], &config)
    }

    fn build_layer(self, cache_dir: &Path) -> Result<PathBuf> {
        let directory = cache_dir.join("debian-layers");
        fs::create_dir_all(&directory)?;
        let layer = directory.join(format!("{}.tar", self.packages));
        let lock = File::create(layer.with_extension("lock"))?;
        lock.lock()?;
        if !layer.exists() {
            let os_release = fs::read_to_string("/etc/os-release")?;
            let codename = os_release.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME="));
            let temp_path = layer.with_extension("partial");
            let mut command = Command::new("mmdebstrap");
            command.args(["--variant=minbase", "--format=tar", "--quiet", "--include", self.packages]);
            command.arg(codename.context("/etc/os-release has no VERSION_CODENAME")?).arg(&temp_path);
            program::run(command.args(debian_sources()?.lines()), b"", BUILD_TIMEOUT)?.ok()?;
            fs::rename(temp_path, &layer)?;
        }
        Ok(layer)
    }
}
