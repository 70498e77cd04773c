//! Builds the release tarball and Debian package. `cargo xtask dist` and the installation tests share this code.

use crate::{CLIENT, ClientArchive, Target};
use anyhow::{Context, Result, ensure};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

const NAME: &str = "socialweb-computer";
const VERSION: &str = env!("CARGO_PKG_VERSION");
const KERNEL_FETCH_DEPENDENCIES: &str = "ca-certificates, debian-archive-keyring, gpgv, xz-utils";
pub(crate) const LICENSE: &str = include_str!("../../../../LICENSE");
/// The directory below the prefix in which the server looks for the client's archives.
const DOWNLOADS_DIR: &str = "share/socialweb-computer/downloads";
const DOCUMENTS: [(&str, &str); 2] =
    [("copyright", LICENSE), ("install.md", include_str!("../../../../docs/operations/install.md"))];
const MAINTAINER_SCRIPTS: [(&str, &str); 2] =
    [("postinst", include_str!("package/postinst")), ("postrm", include_str!("package/postrm"))];
const TOOL_TIMEOUT: &str = "600s";

/// The format of a package.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PackageFormat {
    /// A `.tar.gz` with one top-level directory that contains `bin` and `share`.
    Tarball,
    /// A `.deb` that installs below `/usr`.
    Deb,
}

impl PackageFormat {
    /// The file name of this release's package for this host.
    pub fn file_name(self) -> String {
        self.file_name_for(Target::NATIVE)
    }

    /// The file name of this release's package for `target`.
    pub fn file_name_for(self, target: Target) -> String {
        match self {
            Self::Tarball => format!("{NAME}-{VERSION}-{}-linux.tar.gz", target.machine),
            Self::Deb => format!("{NAME}_{VERSION}_{}.deb", target.architecture),
        }
    }

    /// Packs `programs`, without their debug information, into a package in `directory`, and returns its path. If
    /// the client is among them, the package also has its archive, which a gateway offers for download.
    pub fn pack(self, programs: &[PathBuf], gzip_level: u8, directory: &Path) -> Result<PathBuf> {
        self.pack_for(Target::NATIVE, programs, gzip_level, directory)
    }

    /// Like [`Self::pack`], for programs that were built for `target`.
    pub fn pack_for(self, target: Target, programs: &[PathBuf], gzip_level: u8, directory: &Path) -> Result<PathBuf> {
        let work_dir = tempfile::tempdir_in(directory)?;
        let (root, temp_package) = (work_dir.path().join("root"), work_dir.path().join("package"));
        let prefix = root.join(self.prefix());
        let mut installed_bytes = copy_contents(&prefix, programs)?;
        if let Some(client) = programs.iter().find(|program| program.ends_with(CLIENT)) {
            let downloads = prefix.join(DOWNLOADS_DIR);
            fs::create_dir_all(&downloads)?;
            let archive = ClientArchive::linux(target).pack(client, gzip_level, &downloads)?;
            installed_bytes += fs::metadata(archive)?.len();
        }
        if self == Self::Deb {
            fs::create_dir(root.join("DEBIAN"))?;
            fs::write(root.join("DEBIAN/control"), debian_control_file(installed_bytes, target)?)?;
            for (name, text) in MAINTAINER_SCRIPTS {
                let script = root.join("DEBIAN").join(name);
                fs::write(&script, text)?;
                fs::set_permissions(&script, Permissions::from_mode(0o755))?;
            }
        }
        // Makes the modes independent of the umask.
        run_tool(Command::new("chmod").args(["-R", "u=rwX,go=rX,a-s"]).arg(&root))?;
        match self {
            Self::Tarball => run_tool(
                Command::new("tar")
                    .args(["--sort=name", "--owner=0", "--group=0", "--numeric-owner"])
                    .args(["-I", &format!("gzip -{gzip_level}"), "-cf"])
                    .args([&temp_package, Path::new("-C"), &root, &self.prefix()]),
            )?,
            Self::Deb => run_tool(
                Command::new("dpkg-deb")
                    .args(["--root-owner-group", "-Zgzip", &format!("-z{gzip_level}"), "--build"])
                    .args([&root, &temp_package]),
            )?,
        };
        let package = directory.join(self.file_name_for(target));
        fs::rename(temp_package, &package)?;
        Ok(package)
    }

    /// Unpacks a package into `directory`, and returns the path of `socialweb-computer`.
    pub fn unpack(self, package: &Path, directory: &Path) -> Result<PathBuf> {
        fs::create_dir_all(directory)?;
        match self {
            Self::Tarball => run_tool(Command::new("tar").arg("-xf").arg(package).arg("-C").arg(directory))?,
            Self::Deb => run_tool(Command::new("dpkg-deb").arg("--extract").args([package, directory]))?,
        };
        Ok(directory.join(self.prefix()).join("bin").join(NAME))
    }

    fn prefix(self) -> PathBuf {
        match self {
            Self::Tarball => format!("{NAME}-{VERSION}").into(),
            Self::Deb => "usr".into(),
        }
    }
}

/// Copies the programs and documents below `prefix`, and returns the size of the programs.
fn copy_contents(prefix: &Path, programs: &[PathBuf]) -> Result<u64> {
    let (bin_dir, doc_dir) = (prefix.join("bin"), prefix.join("share/doc").join(NAME));
    fs::create_dir_all(&bin_dir)?;
    fs::create_dir_all(&doc_dir)?;
    for (name, text) in DOCUMENTS {
        fs::write(doc_dir.join(name), text)?;
    }
    let mut total_bytes = 0;
    for program in programs {
        let destination = bin_dir.join(program.file_name().context("a program has no file name")?);
        fs::copy(program, &destination)?;
        fs::set_permissions(&destination, Permissions::from_mode(0o755))?;
        total_bytes += fs::metadata(&destination)?.len();
    }
    Ok(total_bytes)
}

fn debian_control_file(installed_bytes: u64, target: Target) -> Result<String> {
    let Target { architecture, qemu_package, .. } = target;
    // The programs link against the glibc of the build host. Its cross toolchain has the same version.
    let glibc = run_tool(Command::new("getconf").arg("GNU_LIBC_VERSION"))?;
    let glibc = glibc.split_whitespace().nth(1).context("getconf printed no glibc version")?;
    let installed_kib = installed_bytes.div_ceil(1024);
    Ok(format!(
        "Package: {NAME}
Version: {VERSION}
Architecture: {architecture}
Maintainer: The {NAME} project
Section: admin
Priority: optional
Installed-Size: {installed_kib}
Depends: libc6 (>= {glibc}), libgcc-s1, {qemu_package}, e2fsprogs, {KERNEL_FETCH_DEPENDENCIES}
Suggests: bubblewrap, git, nginx
Description: virtual Kubernetes clusters whose nodes scale to zero
 Serves many Kubernetes clusters from one process and runs their Pods in
 microVMs that start on demand. Includes the client socialweb and the
 deployment tool Idunn.
"
    ))
}

pub(crate) fn run_tool(command: &Command) -> Result<String> {
    let mut bounded = Command::new("timeout");
    bounded.args(["--foreground", TOOL_TIMEOUT]).arg(command.get_program()).args(command.get_args());
    let output = bounded.output().with_context(|| format!("{command:?} cannot be started"))?;
    ensure!(
        output.status.success(),
        "{command:?} failed ({}): {}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}
