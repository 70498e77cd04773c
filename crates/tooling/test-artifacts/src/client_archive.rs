//! Packs the client, `socialweb`, into one archive for each platform.

use crate::Target;
use crate::package::{LICENSE, run_tool};
use anyhow::{Result, bail};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The name of the client's package and program.
pub const CLIENT: &str = "socialweb";
/// The archive has no directory, and must not overwrite the `LICENSE` of a project in which it is unpacked.
const LICENSE_FILE: &str = "socialweb-LICENSE.txt";
/// With a fixed time, the copies of an archive in the server's packages have the checksum of the published one.
const TAR_TIME_FLAG: &str = "--mtime=2026-01-01T00:00:00Z";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum System {
    Linux,
    MacOs,
    Windows,
}

/// The client's archive for one platform.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientArchive {
    target: Target,
    system: System,
}

impl ClientArchive {
    /// The archive for Linux on `target`.
    pub fn linux(target: Target) -> Self {
        Self { target, system: System::Linux }
    }

    /// The archive for a Rust target, such as `aarch64-apple-darwin`.
    ///
    /// # Errors
    /// If the client has no archive for that platform.
    pub fn for_triple(triple: &str) -> Result<Self> {
        let (target, system_name) = match triple.split_once('-') {
            Some(("x86_64", rest)) => (Target::AMD64, rest),
            Some(("aarch64", rest)) => (Target::ARM64, rest),
            _ => bail!("{triple} is not a Rust target for x86_64 or aarch64, such as aarch64-apple-darwin"),
        };
        let system = match system_name {
            "unknown-linux-gnu" | "unknown-linux-musl" => System::Linux,
            "apple-darwin" => System::MacOs,
            "pc-windows-msvc" | "pc-windows-gnu" | "pc-windows-gnullvm" => System::Windows,
            _ => bail!("{triple} is not a Rust target for Linux, macOS or Windows, such as aarch64-apple-darwin"),
        };
        Ok(Self { target, system })
    }

    /// The name under which a gateway serves the archive. It has no version, so that the URL outlasts an upgrade.
    pub fn file_name(self) -> String {
        let suffix = match self.system {
            System::Linux => "linux.tar.gz",
            System::MacOs => "macos.tar.gz",
            System::Windows => "windows.zip",
        };
        format!("{CLIENT}-{}-{suffix}", self.target.machine)
    }

    /// The file name of the executable.
    pub fn program_name(self) -> &'static str {
        if self.system == System::Windows { "socialweb.exe" } else { CLIENT }
    }

    /// Packs `program` into an archive in `directory`, and returns its path.
    pub fn pack(self, program: &Path, gzip_level: u8, directory: &Path) -> Result<PathBuf> {
        let work_dir = tempfile::tempdir_in(directory)?;
        let executable = work_dir.path().join(self.program_name());
        fs::copy(program, &executable)?;
        fs::set_permissions(&executable, Permissions::from_mode(0o755))?;
        let license = work_dir.path().join(LICENSE_FILE);
        fs::write(&license, LICENSE)?;
        fs::set_permissions(&license, Permissions::from_mode(0o644))?;

        let temp_archive = work_dir.path().join("archive");
        if self.system == System::Windows {
            run_tool(Command::new("python3").args(["-m", "zipfile", "-c"]).args([
                &temp_archive,
                &executable,
                &license,
            ]))?;
        } else {
            let mut tar = Command::new("tar");
            tar.args([TAR_TIME_FLAG, "--owner=0", "--group=0", "--numeric-owner"]);
            tar.args(["-I", &format!("gzip -n -{gzip_level}"), "-cf"]).arg(&temp_archive);
            run_tool(tar.arg("-C").arg(work_dir.path()).args([CLIENT, LICENSE_FILE]))?;
        }
        let archive = directory.join(self.file_name());
        fs::rename(temp_archive, &archive)?;
        Ok(archive)
    }

    /// Unpacks an archive into `directory`, and returns the path of the executable.
    pub fn unpack(self, archive: &Path, directory: &Path) -> Result<PathBuf> {
        fs::create_dir_all(directory)?;
        if self.system == System::Windows {
            run_tool(Command::new("python3").args(["-m", "zipfile", "-e"]).args([archive, directory]))?;
        } else {
            run_tool(Command::new("tar").arg("-xf").arg(archive).arg("-C").arg(directory))?;
        }
        Ok(directory.join(self.program_name()))
    }
}
