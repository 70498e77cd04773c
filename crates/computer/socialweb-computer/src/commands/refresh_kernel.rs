//! `host refresh-kernel`, and the flags that select the guest kernel.

use crate::output::{Format, StatusLine};
use crate::paths::Paths;
use anyhow::Result;
use clap::Args;
use microvm::{Architecture, HostOptions, KernelMirror, KernelSource};
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Guest kernel")]
pub(crate) struct KernelFlags {
    /// The architecture of the VMs, amd64 or arm64. One that is not this host's is emulated [default: this host's]
    #[arg(long, value_name = "ARCH")]
    guest_architecture: Option<Architecture>,
    /// Your own guest kernel: a .deb, or a directory with boot/vmlinuz-* and lib/modules
    #[arg(long, value_name = "PATH", value_parser = |path: &str| std::fs::canonicalize(path))]
    #[arg(conflicts_with_all = ["kernel_mirror", "kernel_suite", "kernel_keyring"])]
    kernel: Option<PathBuf>,
    /// Debian mirror from which to download the guest kernel without apt [default: Debian's security archive]
    #[arg(long, value_name = "URL")]
    kernel_mirror: Option<String>,
    /// Suite of that mirror [default: trixie-security]
    #[arg(long, value_name = "SUITE")]
    kernel_suite: Option<String>,
    /// OpenPGP keyring that verifies that mirror [default: /usr/share/keyrings/debian-archive-keyring.gpg]
    #[arg(long, value_name = "FILE")]
    kernel_keyring: Option<PathBuf>,
}

impl KernelFlags {
    pub(crate) fn architecture(&self) -> Architecture {
        self.guest_architecture.unwrap_or(Architecture::NATIVE)
    }

    pub(crate) fn source(&self) -> KernelSource {
        let default_mirror = KernelMirror::default();
        match self.clone() {
            Self { kernel: Some(path), .. } => KernelSource::Local(path),
            Self { kernel_mirror: None, kernel_suite: None, kernel_keyring: None, .. } => KernelSource::Auto,
            flags => KernelSource::Mirror(KernelMirror {
                url: flags.kernel_mirror.unwrap_or(default_mirror.url),
                suite: flags.kernel_suite.unwrap_or(default_mirror.suite),
                keyring: flags.kernel_keyring.unwrap_or(default_mirror.keyring),
            }),
        }
    }
}

/// Runs the command.
pub(crate) fn run(paths: &Paths, output: Format, flags: &KernelFlags) -> Result<ExitCode> {
    // Refreshing needs only the cache directory, so the paths of the state directory and the agent are empty.
    let mut options =
        HostOptions::new(PathBuf::new(), paths.cache()?, PathBuf::new()).with_architecture(flags.architecture());
    options.kernel_source = flags.source();
    let status = StatusLine::start("fetching the guest kernel");
    let microvm::RefreshedKernel { package, version, changed, .. } = microvm::refresh_kernel(&options)?;
    drop(status);
    output.print(&json!({"package": package, "version": version, "changed": changed}), || {
        let outcome =
            if changed { "is now the guest kernel; restart `serve` to use it for new nodes" } else { "is up to date" };
        format!("{package} {version} {outcome}\n")
    })?;
    Ok(ExitCode::SUCCESS)
}
