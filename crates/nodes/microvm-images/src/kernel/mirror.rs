//! Downloads the kernel package from a Debian mirror without apt.
//!
//! The chain of trust is apt's: the keyring verifies `InRelease`, which has the SHA-256 of the package index, which has
//! the SHA-256 of the package. No file is decompressed or parsed before it is verified.

use super::archive::{self, KernelPackages, Package, field};
use super::signature::Keyring;
use super::{KernelMirror, download};
use crate::{CacheOptions, Error, files, program};
use jiff::Timestamp;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const MAX_RELEASE_BYTES: u64 = 4 << 20;
const MAX_INDEX_BYTES: u64 = 64 << 20;
const MAX_PACKAGE_BYTES: u64 = 256 << 20;

/// Downloads the kernel package into `work_dir`.
pub(super) fn fetch(mirror: &KernelMirror, options: &CacheOptions, work_dir: &Path) -> Result<Package, Error> {
    let client = MirrorClient { mirror, options, work_dir };
    let index = client.fetch_index(&client.fetch_release()?)?;
    KernelPackages::resolve(&options.kernel_package, |name| find_newest(&index, name))?.download(|entry| {
        let path = entry.filename.as_deref();
        let path = path.ok_or_else(|| Error::Kernel(format!("the mirror's index names no file for {}", entry.name)))?;
        let file = client.download(path, MAX_PACKAGE_BYTES)?;
        verify_sha256(&file, path, &entry.sha256).map(|()| file)
    })
}

struct MirrorClient<'a> {
    mirror: &'a KernelMirror,
    options: &'a CacheOptions,
    work_dir: &'a Path,
}

impl MirrorClient<'_> {
    /// Returns the signed part of `InRelease`.
    fn fetch_release(&self) -> Result<String, Error> {
        let keyring = Keyring::find(self.mirror)?;
        let signed = self.download(&format!("dists/{}/InRelease", self.mirror.suite), MAX_RELEASE_BYTES)?;
        let release = keyring.verify(&signed, self.work_dir, self.options.fetch_timeout)?;
        check_release(&release, &self.mirror.suite, Timestamp::now()).map_err(Error::Kernel)?;
        Ok(release)
    }

    fn fetch_index(&self, release: &str) -> Result<String, Error> {
        let index_path = format!("main/binary-{}/Packages.xz", self.options.architecture());
        let hashes = release.lines().skip_while(|line| line.trim_end() != "SHA256:").skip(1);
        let sha256 = hashes
            .take_while(|line| line.starts_with(' '))
            .find(|line| line.split_whitespace().nth(2) == Some(&index_path))
            .and_then(|line| line.split_whitespace().next())
            .ok_or_else(|| Error::Kernel(format!("the mirror's InRelease has no SHA-256 for {index_path}")))?;
        let file = self.download(&format!("dists/{}/{index_path}", self.mirror.suite), MAX_INDEX_BYTES)?;
        verify_sha256(&file, &index_path, sha256)?;
        let compressed = self.work_dir.join("Packages.xz");
        fs::rename(&file, &compressed).map_err(Error::file("rename", &file))?;
        program::run(Command::new("xz").arg("-d").arg(&compressed), self.work_dir, self.options.fetch_timeout)?;
        let file = compressed.with_extension("");
        fs::read_to_string(&file).map_err(Error::file("read", &file))
    }

    fn download(&self, path: &str, max_bytes: u64) -> Result<PathBuf, Error> {
        let url = format!("{}/{path}", self.mirror.url.trim_end_matches('/'));
        let file = files::temp_path(self.work_dir);
        download::to_file(download::client(), &url, &file, max_bytes, self.options.fetch_timeout).map_err(|error| {
            Error::Kernel(format!("cannot download {path} from the mirror: {}", runtime::error_chain(&error)))
        })?;
        Ok(file)
    }
}

/// Rejects an `InRelease` file that has expired or is for another suite. A mirror could replay such a file, which is
/// correctly signed, to withhold security fixes.
fn check_release(release: &str, suite: &str, now: Timestamp) -> Result<(), String> {
    if ![field(release, "Suite"), field(release, "Codename")].contains(&Some(suite)) {
        return Err(format!("the mirror's InRelease is not for the suite {suite}"));
    }
    let Some(valid_until) = field(release, "Valid-Until") else { return Ok(()) };
    match jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(valid_until.replace("UTC", "+0000")) {
        Ok(expiry) if now <= expiry => Ok(()),
        Ok(_) => Err(format!("the mirror's InRelease expired on {valid_until}; check the clock or use another mirror")),
        Err(error) => Err(format!("the mirror's InRelease has an invalid Valid-Until: {error}")),
    }
}

fn verify_sha256(file: &Path, name: &str, expected: &str) -> Result<(), Error> {
    let actual = files::sha256_file(file)?;
    if actual == expected {
        return Ok(());
    }
    Err(Error::Kernel(format!("{name} has SHA-256 {actual} instead of {expected}; retry or use another mirror")))
}

/// Finds the highest version of a package. The numbers alone order the kernel versions within one suite.
fn find_newest(index: &str, name: &str) -> Result<archive::IndexEntry, Error> {
    let version_numbers = |version: &str| -> Vec<u64> {
        version.split(|c: char| !c.is_ascii_digit()).filter_map(|digits| digits.parse().ok()).collect()
    };
    index
        .split("\n\n")
        .filter(|stanza| field(stanza, "Package") == Some(name))
        .filter_map(archive::parse_stanza)
        .max_by_key(|entry| version_numbers(&entry.version))
        .ok_or_else(|| Error::Kernel(format!("the mirror has no package {name}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_must_be_current_and_for_the_suite() {
        let release = "Suite: stable\nCodename: one\nValid-Until: Sat, 03 Jan 2026 10:00:00 UTC\n";
        let check = |suite, now: &str| check_release(release, suite, now.parse().unwrap());
        assert_eq!(check("stable", "2026-01-03T09:00:00Z"), Ok(()));
        assert!(check("one", "2026-01-03T11:00:00Z").unwrap_err().contains("expired"));
        assert!(check("two", "2026-01-03T09:00:00Z").unwrap_err().contains("not for the suite"));
    }

    #[test]
    fn the_highest_version_is_selected() {
        let stanzas = ["6.1.99-1", "6.1.100-2", "6.1.100-1"].map(|v| format!("Package: k\nVersion: {v}\nSHA256: 0\n"));
        assert_eq!(find_newest(&stanzas.join("\n"), "k").unwrap().version, "6.1.100-2");
        assert!(find_newest(&stanzas[0], "other").unwrap_err().to_string().contains("no package other"));
    }
}
