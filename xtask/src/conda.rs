//! Downloads single programs from conda-forge, without a conda client.

use crate::clients::{create_if_missing, unpack};
use crate::step::run_step;
use anyhow::Result;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const CONDA_FORGE_URL: &str = "https://conda.anaconda.org/conda-forge/linux-64";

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
        create_if_missing(&directory, |temp_dir| self.download(temp_dir))?;
        Ok(directory.join("bin").join(self.program))
    }

    /// Creates `directory/bin/PROGRAM`. A package is a zip file with the programs in a tar archive.
    fn download(&self, directory: &Path) -> Result<()> {
        let Self { name, sha256, program } = self;
        let work_dir = directory.join("download");
        fs::create_dir_all(&work_dir)?;
        let (package, checksum_file) = (work_dir.join("package.conda"), work_dir.join("sha256"));
        let mut curl = Command::new("curl");
        curl.args(["--fail", "--silent", "--show-error", "--location", "--retry", "3", "--max-time", "600"]);
        curl.arg("--output").arg(&package).arg(format!("{CONDA_FORGE_URL}/{name}.conda"));
        run_step(&format!("fetching {program}"), &mut curl, "This needs curl and conda-forge.")?;
        fs::write(&checksum_file, format!("{sha256}  package.conda\n"))?;
        let mut sha256sum = Command::new("sha256sum");
        sha256sum.args(["--check", "--quiet"]).arg(&checksum_file).current_dir(&work_dir);
        run_step(
            &format!("verifying {program}"),
            &mut sha256sum,
            "The download is not the pinned package. Try again.",
        )?;
        unpack("zipfile", &package, &work_dir)?;
        let mut tar = Command::new("tar");
        tar.args(["--extract", "--zstd", "--file"]).arg(work_dir.join(format!("pkg-{name}.tar.zst")));
        tar.arg("--directory").arg(directory).arg(format!("bin/{program}"));
        run_step(&format!("extracting {program}"), &mut tar, "This needs tar and zstd.")?;
        Ok(fs::remove_dir_all(work_dir)?)
    }
}
