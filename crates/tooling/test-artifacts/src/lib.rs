//! The programs, images and packages that xtask builds, and the environment variables that pass them to the end-to-end
//! tests, the demo and the benchmarks. The benchmarks return their figures through it too.

mod client_archive;
mod figure;
mod package;
mod target;

pub use client_archive::{CLIENT, ClientArchive};
pub use figure::{Bound, FIGURES_VARIABLE, Figure, MISSED_TARGET_EXIT_CODE};
pub use package::PackageFormat;
pub use target::Target;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::process::Command;

/// The name of the busybox image that the test server imports.
pub const IMAGE: &str = "localhost/busybox:1";

/// The directory in the workspace into which xtask links the artifacts, independent of cargo's target directory.
pub const BIN_DIR: &str = "target/bin";

/// The environment variable with the path of the node agent for arm64.
pub const ARM64_AGENT_VARIABLE: &str = "E2E_ARM64_AGENT";
/// The environment variable with the absolute path of an executable that the tests run instead of the built client.
pub const CLIENT_VARIABLE: &str = "E2E_CLIENT";
/// The environment variable that names the directory of the Kubernetes clients.
pub const CLIENTS_VARIABLE: &str = "E2E_CLIENTS";
/// The environment variable with the path of the original `dumbpipe`.
pub const DUMBPIPE_VARIABLE: &str = "E2E_DUMBPIPE";
/// The environment variable with the path of the original `opentunnel`.
pub const OPENTUNNEL_VARIABLE: &str = "E2E_OPENTUNNEL";
/// The environment variable with the absolute path of Firecracker, of which no registry has a build.
pub const FIRECRACKER_VARIABLE: &str = "E2E_FIRECRACKER";
/// The environment variable that names the directory of a Debian image, to use instead of the minimal one.
pub const GUEST_IMAGE_VARIABLE: &str = "E2E_GUEST_IMAGE";
/// The environment variable that names the directory of Idunn's programs.
pub const IDUNN_VARIABLE: &str = "E2E_IDUNN";
/// The environment variable with the absolute path of the program that the installation test runs.
pub const INSTALLED_PROGRAM_VARIABLE: &str = "E2E_INSTALLED_PROGRAM";
/// The environment variable that names the directory with the disk image and the kernel of the `kvm` suite's host.
pub const KVM_HOST_VARIABLE: &str = "E2E_KVM_HOST";
/// The environment variable that is set in the short run, in which tests use few rounds and fixed seeds.
pub const SHORT_RUN_VARIABLE: &str = "TEST_SHORT_RUN";
const ARTIFACTS_VARIABLE: &str = "E2E_ARTIFACTS";

/// The start of the line on standard error with which a test reports that it cannot run. The reason follows.
pub const SKIPPED_TEST_PREFIX: &str = "skipped: ";
/// Like [`SKIPPED_TEST_PREFIX`], for a test that has run without one of its checks.
pub const SKIPPED_CHECK_PREFIX: &str = "skipped a check: ";

/// The template with which `apt-get indextargets` prints a `sources.list` line.
const SOURCE_FORMAT: &str =
    "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $(REPO_URI) $(RELEASE) $(COMPONENT)";

/// Paths of the test artifacts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Artifacts {
    /// The `socialweb-computer` executable.
    pub program: PathBuf,
    /// The node agent, a static executable.
    pub agent: PathBuf,
    /// An archive of [`IMAGE`], which holds a static busybox.
    pub image: PathBuf,
    /// An unmodified kubectl.
    pub kubectl: PathBuf,
}

impl Artifacts {
    /// Reads the paths from `E2E_ARTIFACTS`.
    ///
    /// # Errors
    /// If the variable is unset or invalid. `cargo xtask e2e` sets it.
    pub fn from_environment() -> Result<Self> {
        let json = std::env::var(ARTIFACTS_VARIABLE).with_context(|| {
            format!("{ARTIFACTS_VARIABLE} is not set: run these tests with `cargo xtask e2e [filter]`")
        })?;
        serde_json::from_str(&json)
            .with_context(|| format!("{ARTIFACTS_VARIABLE} must be the output of `cargo xtask artifacts`"))
    }

    /// The client: the executable that [`CLIENT_VARIABLE`] names, or else the `socialweb` beside the program.
    pub fn client(&self) -> PathBuf {
        std::env::var_os(CLIENT_VARIABLE).map_or_else(|| self.program.with_file_name(CLIENT), PathBuf::from)
    }

    /// Returns the name and value of the variable that [`Self::from_environment`] reads.
    ///
    /// # Errors
    /// When a path is not UTF-8.
    pub fn to_variable(&self) -> Result<(&'static str, String)> {
        Ok((ARTIFACTS_VARIABLE, serde_json::to_string(self)?))
    }
}

/// This host's apt sources for Debian, one per line. Empty if it has no package lists.
pub fn debian_sources() -> Result<String> {
    let mut command = Command::new("apt-get");
    command.args(["indextargets", "--format", SOURCE_FORMAT, "Created-By: Packages", "Origin: Debian"]);
    Ok(String::from_utf8(command.output().context("cannot run apt-get")?.stdout)?)
}
