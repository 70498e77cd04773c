//! Downloads single programs from conda-forge, without a conda client.

use crate::clients::{create_if_missing, unpack};
use crate::step::run_step;
use anyhow::Result;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const CONDA_FORGE_URL: &str = "https://conda.anaconda.org/conda-forge";

/// A pinned package, and the program that is taken from it.
pub(crate) struct Package {
    /// The file name, without `.conda`.
    pub(crate) name: &'static str,
    pub(crate) sha256: &'static str,
    pub(crate) program: &'static str,
}

impl Package {
    /// Returns the path of the program below `parent`, downloading it if necessary.
    pub(crate) fn fetch(&self, parent: &Path) -> Result<PathBuf> {
        let directory = parent.join(self.name);
        let member = format!("bin/{}", self.program);
        create_if_missing(&directory, |temp_dir| extract(self.name, self.sha256, &member, temp_dir))?;
        Ok(directory.join(member))
    }
}

/// Downloads a package, and creates `directory/MEMBER`. A package is a zip file with its content in a tar archive.
fn extract(name: &str, sha256: &str, member: &str, directory: &Path) -> Result<()> {
    let work_dir = directory.join("download");
    fs::create_dir_all(&work_dir)?;
    let package = work_dir.join("package.conda");
    let checksum_file = work_dir.join("sha256");
    let mut curl = Command::new("curl");
    curl.args(["--fail", "--silent", "--show-error", "--location", "--retry", "3", "--max-time", "600"]);
    curl.arg("--output").arg(&package).arg(format!("{CONDA_FORGE_URL}/linux-64/{name}.conda"));
    run_step(&format!("fetching {name}"), &mut curl, "This needs curl and conda-forge.")?;
    fs::write(&checksum_file, format!("{sha256}  package.conda\n"))?;
    let mut sha256sum = Command::new("sha256sum");
    sha256sum.args(["--check", "--quiet"]).arg(&checksum_file).current_dir(&work_dir);
    run_step(&format!("verifying {name}"), &mut sha256sum, "The download is not the pinned package. Try again.")?;
    unpack("zipfile", &package, &work_dir)?;
    let mut tar = Command::new("tar");
    tar.args(["--extract", "--zstd", "--file"]).arg(work_dir.join(format!("pkg-{name}.tar.zst")));
    tar.arg("--directory").arg(directory).arg(member);
    run_step(&format!("extracting {name}"), &mut tar, "This needs tar and zstd.")?;
    Ok(fs::remove_dir_all(work_dir)?)
}
