//! Builds the general guest image from Debian packages with mmdebstrap.

use super::GuestImage;
use super::build::{self, Parts, ROOTFS_FREE_MIB};
use crate::{Architecture, Error, file_system, files, kernel};
use compute_api::vm_image::ROOTFS_FILE;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const PACKAGES: &str = "busybox-static,ca-certificates,cloud-init,curl,dbus,dbus-user-session,e2fsprogs,iproute2,\
                        iptables,jq,kmod,less,libpam-systemd,netbase,openssh-client,openssh-server,sudo,systemd-sysv,\
                        tzdata,xz-utils";

/// The last word of the marker. Increase it when guests need something that earlier images lack. Revision 2 has added
/// user sessions, and the marker of revision 1 does not name it.
const REVISION: u32 = 2;
const MARKER_PREFIX: &str = "socialweb-computer debian-";

/// The space for the root file system and the other parts, which mmdebstrap copies out of its temporary directory.
const MIN_FREE_MIB: u64 = 1024;

/// The options of [`GuestImage::build_debian`].
#[derive(Clone, Debug, Default)]
pub struct DebianImageOptions {
    /// Mirror URLs or `sources.list` lines from which to build. If empty, mmdebstrap uses Debian's own archives.
    pub mirrors: Vec<String>,
    /// The names of additional packages.
    pub packages: Vec<String>,
    /// Whether to replace an image that is already in the directory.
    pub replace: bool,
}

impl DebianImageOptions {
    /// The Debian release. The image's boot configuration depends on its versions of systemd and cloud-init.
    pub const SUITE: &str = "bookworm";
}

impl GuestImage {
    /// Returns a warning if an earlier release has built this Debian image, so that it lacks features. It still boots.
    pub fn outdated_warning(&self) -> Option<&'static str> {
        is_outdated(self.marker()).then_some(
            "the guest image is outdated, so its VMs cannot start systemd user sessions; build it again \
             with `socialweb-computer bidder image build --replace`",
        )
    }

    /// Builds the Debian image in `dir`. Blocks for a few minutes, and writes mmdebstrap's progress to stderr.
    ///
    /// # Errors
    /// When `dir` contains files that must be kept, or mmdebstrap is missing or fails.
    pub fn build_debian(dir: &Path, options: &DebianImageOptions) -> Result<Self, Error> {
        if let Some(name) = options.packages.iter().find(|name| !is_package_name(name)) {
            return Err(Error::Request(format!("{name:?} is not the name of a Debian package")));
        }
        build::build(dir, options.replace, |work_dir| {
            files::require_free_space(work_dir, MIN_FREE_MIB)?;
            run_mmdebstrap(work_dir, options)?;
            let modules_dir = work_dir.join("modules");
            let mut modules: Vec<PathBuf> = fs::read_dir(&modules_dir)
                .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect())
                .map_err(Error::file("read", &modules_dir))?;
            modules.sort();
            let vmlinuz = build::read(&work_dir.join("vmlinuz"))?;
            Ok(Parts {
                marker: build::read_marker(&work_dir.join("swc-image"))?,
                kernel: kernel::unpack_image(vmlinuz),
                modules,
                busybox: work_dir.join("busybox"),
                rootfs: work_dir.join(ROOTFS_FILE),
            })
        })
    }
}

fn run_mmdebstrap(work_dir: &Path, options: &DebianImageOptions) -> Result<(), Error> {
    let program = "mmdebstrap".to_owned();
    let status = Command::new(&program)
        .args(["--variant=apt", "--format=null", "--include", PACKAGES])
        .arg(format!("--architectures={}", Architecture::NATIVE))
        .args(options.packages.iter().map(|name| format!("--include={name}")))
        .args(["--customize-hook", include_str!("debian.sh"), "--customize-hook=sync-out /parts ."])
        .args(["--", DebianImageOptions::SUITE, "/dev/null"])
        .args(&options.mirrors)
        .env("KERNEL_PACKAGE", kernel::default_package(Architecture::NATIVE))
        .env("MKE2FS_OPTIONS", file_system::MKE2FS_OPTIONS)
        .env("REVISION", REVISION.to_string())
        .env("ROOTFS_FREE_MIB", ROOTFS_FREE_MIB.to_string())
        .env("SUITE", DebianImageOptions::SUITE)
        .current_dir(work_dir)
        .stdin(Stdio::null())
        .stdout(std::io::stderr())
        .status()
        .map_err(|source| Error::Program { program: program.clone(), source })?;
    if status.success() {
        return Ok(());
    }
    Err(Error::ProgramFailed { program, detail: format!("{status}; see its output above") })
}

pub(super) fn is_outdated(marker: &str) -> bool {
    let revision = marker.rsplit_once(" r").and_then(|(_, number)| number.parse::<u32>().ok());
    marker.starts_with(MARKER_PREFIX) && revision.unwrap_or(1) < REVISION
}

fn is_package_name(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "+-.".contains(c))
}
