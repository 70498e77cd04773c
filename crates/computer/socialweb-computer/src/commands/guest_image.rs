//! `bidder image`, which builds and verifies the image that a bidder's plain VMs boot.

use crate::output::Format;
use crate::paths::Paths;
use anyhow::Result;
use clap::Subcommand;
use microvm::{DebianImageOptions, GuestImage};
use serde_json::json;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

/// The template with which `apt-get indextargets` prints a `sources.list` line.
const SOURCE_FORMAT: &str =
    "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $(REPO_URI) $(RELEASE) $(COMPONENT)";

#[derive(Subcommand, Debug)]
pub(crate) enum GuestImageCommand {
    /// Build the image from Debian packages. This needs mmdebstrap
    Build {
        /// A new or empty directory for the image [default: guest-image in the cache directory, where `dev up` finds it]
        #[arg(value_name = "DIR")]
        dir: Option<PathBuf>,
        /// A Debian mirror's URL or a sources.list line [default: this host's sources for Debian 12, or deb.debian.org]
        #[arg(long = "mirror", value_name = "MIRROR", help_heading = "Image")]
        mirrors: Vec<String>,
        /// Additional packages to install
        #[arg(long = "package", value_name = "NAME", value_delimiter = ',', help_heading = "Image")]
        packages: Vec<String>,
        /// Replace the image in the directory. Running VMs are not affected
        #[arg(long, help_heading = "Image")]
        replace: bool,
    },
    /// Check that an image's files match its manifest, and print the manifest's SHA-256
    Verify {
        /// The image's directory [default: guest-image in the cache directory]
        #[arg(value_name = "DIR")]
        dir: Option<PathBuf>,
        /// The SHA-256 that the manifest must have
        #[arg(long, value_name = "HEX", help_heading = "Image")]
        sha256: Option<String>,
    },
}

/// Runs the command.
pub(crate) fn run(paths: &Paths, output: Format, command: GuestImageCommand) -> Result<ExitCode> {
    let or_default = |dir: Option<PathBuf>| dir.map_or_else(|| paths.guest_image(), Ok);
    let image = match command {
        GuestImageCommand::Build { dir, mirrors, packages, replace } => {
            let options = DebianImageOptions {
                mirrors: if mirrors.is_empty() { host_sources() } else { mirrors },
                packages,
                replace,
            };
            GuestImage::build_debian(&or_default(dir)?, &options)?
        }
        GuestImageCommand::Verify { dir, sha256 } => GuestImage::load(&or_default(dir)?, sha256.as_deref())?,
    };
    let (dir, sha256, marker, mib) = (image.dir().display(), image.sha256(), image.marker(), image.min_disk_mib());
    let is_outdated = image.outdated_warning().is_some();
    let report = json!({"path": dir.to_string(), "sha256": sha256, "marker": marker, "minDiskMib": mib, "outdated": is_outdated});
    output.print(&report, || format!("image:   {dir}\nsha256:  {sha256}\nmarker:  {marker}\nsize:    {mib} MiB"))?;
    warn_if_outdated(&image);
    Ok(ExitCode::SUCCESS)
}

pub(super) fn warn_if_outdated(image: &GuestImage) {
    if let Some(warning) = image.outdated_warning() {
        eprintln!("warning: {warning}");
    }
}

/// Builds the image that `bidder image build` does without flags, in place of an earlier one.
pub(super) fn build_default(dir: &std::path::Path) -> Result<GuestImage> {
    let options = DebianImageOptions { mirrors: host_sources(), replace: true, ..DebianImageOptions::default() };
    Ok(GuestImage::build_debian(dir, &options)?)
}

/// Returns this host's apt sources for the image's Debian release. A host without apt has none.
fn host_sources() -> Vec<String> {
    let mut command = Command::new("apt-get");
    command.args(["indextargets", "--format", SOURCE_FORMAT, "Created-By: Packages", "Origin: Debian"]);
    let architecture = format!("Architecture: {}", microvm::Architecture::NATIVE);
    let listing = command.args(["Component: main", &architecture]).output().map(|output| output.stdout);
    let is_for_image = |line: &&str| line.split(' ').any(|word| word.starts_with(DebianImageOptions::SUITE));
    String::from_utf8_lossy(&listing.unwrap_or_default()).lines().filter(is_for_image).map(str::to_owned).collect()
}
