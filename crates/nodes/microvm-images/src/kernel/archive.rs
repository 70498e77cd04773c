//! Downloads the kernel package with the host's apt, and verifies it against the signed package index.

use crate::{Architecture, CacheOptions, Error, files, program};
use std::path::{Path, PathBuf};
use std::process::Command;

const LOG_TARGET: &str = "microvm::kernel::archive";

/// The prefixes of the packages into which Debian splits a kernel since Linux 7.
const PART_PREFIXES: [&str; 3] = ["linux-base-", "linux-binary-", "linux-modules-"];

/// A downloaded kernel package.
#[derive(Debug)]
pub(crate) struct Package {
    pub name: String,
    pub version: String,
    /// The package's own file, and those of its parts.
    pub files: Vec<PathBuf>,
}

/// The apt options that select package lists: the host's, or a fresh private copy. The host's are never modified.
struct PackageLists(Vec<String>);

impl PackageLists {
    fn host() -> Self {
        Self(Vec::new())
    }

    fn fresh(options: &CacheOptions, work_dir: &Path) -> Result<Self, Error> {
        let root = work_dir.join("apt");
        for dir in ["lists/partial", "cache/archives/partial"] {
            files::create_dir(&root.join(dir))?;
        }
        let mut lists = Self(vec![
            "-o".to_owned(),
            format!("Dir::State::lists={}", root.join("lists").display()),
            "-o".to_owned(),
            format!("Dir::Cache={}", root.join("cache").display()),
        ]);
        let architecture = options.architecture();
        if architecture != Architecture::NATIVE {
            lists.0.extend(
                ["APT::Architecture", "APT::Architectures"].map(|key| format!("--option={key}={architecture}")),
            );
        }
        tracing::info!(target: LOG_TARGET, "fetching package lists");
        program::run(lists.command("apt-get").arg("update"), work_dir, options.fetch_timeout)?;
        Ok(lists)
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.args(&self.0);
        command
    }
}

/// Downloads the newest kernel package into `work_dir`.
pub(crate) fn fetch(options: &CacheOptions, work_dir: &Path) -> Result<Package, Error> {
    match fetch_with(&PackageLists::host(), options, work_dir) {
        Ok(package) => Ok(package),
        Err(error @ Error::Program { .. }) => Err(error),
        Err(first_error) => {
            tracing::debug!(target: LOG_TARGET, error = %first_error, "retrying with fresh package lists");
            fetch_latest(options, work_dir)
        }
    }
}

/// Like [`fetch`], but ignores the host's package lists, which may be stale.
pub(super) fn fetch_latest(options: &CacheOptions, work_dir: &Path) -> Result<Package, Error> {
    fetch_with(&PackageLists::fresh(options, work_dir)?, options, work_dir)
}

/// Returns the kernel package's name if the host's package lists have it. Downloads nothing.
pub fn find_package_name(options: &CacheOptions, work_dir: &Path) -> Result<String, Error> {
    Ok(resolve_with(&PackageLists::host(), options, work_dir)?.image.name)
}

fn fetch_with(lists: &PackageLists, options: &CacheOptions, work_dir: &Path) -> Result<Package, Error> {
    resolve_with(lists, options, work_dir)?.download(|entry| download(lists, entry, options, work_dir))
}

fn download(
    lists: &PackageLists,
    index_entry: &IndexEntry,
    options: &CacheOptions,
    work_dir: &Path,
) -> Result<PathBuf, Error> {
    let dir = files::temp_path(work_dir);
    files::create_dir(&dir)?;
    let versioned_name = format!("{}={}", index_entry.name, index_entry.version);
    let mut download = lists.command("apt-get");
    download.args(["download", "--quiet", &versioned_name]).current_dir(&dir);
    program::run(&mut download, work_dir, options.fetch_timeout)?;
    let file = std::fs::read_dir(&dir)
        .map_err(Error::file("read", &dir))?
        .filter_map(Result::ok)
        .map(|entry| entry.path())
        .find(|path| path.extension().is_some_and(|extension| extension == "deb"))
        .ok_or_else(|| Error::Kernel(format!("apt-get downloaded no file for {versioned_name}")))?;
    let hash = files::sha256_file(&file)?;
    if hash != index_entry.sha256 {
        return Err(Error::Kernel(format!(
            "{versioned_name} has SHA-256 {hash}, but its index lists {}",
            index_entry.sha256
        )));
    }
    Ok(file)
}

/// Unpacks a package's files below `target_dir`.
pub(crate) fn unpack(package: &Path, target_dir: &Path, work_dir: &Path, options: &CacheOptions) -> Result<(), Error> {
    let mut command = Command::new("dpkg-deb");
    command.arg("--extract").arg(package).arg(target_dir);
    program::run(&mut command, work_dir, options.fetch_timeout).map(drop)
}

/// One package as an index describes it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct IndexEntry {
    pub name: String,
    pub version: String,
    pub sha256: String,
    pub depends: Vec<String>,
    /// The path of the package's file on a mirror.
    pub filename: Option<String>,
}

/// The packages that hold a kernel.
#[derive(Debug)]
pub(super) struct KernelPackages {
    image: IndexEntry,
    parts: Vec<IndexEntry>,
}

impl KernelPackages {
    /// Follows the package `name`, which may be a meta package, to the kernel's packages.
    pub(super) fn resolve(name: &str, find: impl Fn(&str) -> Result<IndexEntry, Error>) -> Result<Self, Error> {
        let mut image = find(name)?;
        if let Some(versioned) = image.depends.iter().find(|name| name.starts_with("linux-image-")) {
            image = find(versioned)?;
        }
        let parts = image.depends.iter().filter(|name| PART_PREFIXES.iter().any(|prefix| name.starts_with(prefix)));
        let parts = parts.map(|name| find(name)).collect::<Result<_, _>>()?;
        Ok(Self { image, parts })
    }

    /// Downloads each package with `download`, which verifies it and returns its file.
    pub(super) fn download(self, download: impl Fn(&IndexEntry) -> Result<PathBuf, Error>) -> Result<Package, Error> {
        let files = std::iter::once(&self.image).chain(&self.parts).map(download).collect::<Result<_, _>>()?;
        Ok(Package { name: self.image.name, version: self.image.version, files })
    }
}

fn resolve_with(lists: &PackageLists, options: &CacheOptions, work_dir: &Path) -> Result<KernelPackages, Error> {
    KernelPackages::resolve(&options.kernel_package, |name| query_package(lists, name, options, work_dir))
}

fn query_package(
    lists: &PackageLists,
    name: &str,
    options: &CacheOptions,
    work_dir: &Path,
) -> Result<IndexEntry, Error> {
    let mut command = lists.command("apt-cache");
    command.args(["show", "--no-all-versions", name]);
    let text = program::run(&mut command, work_dir, options.fetch_timeout)?;
    parse_stanza(&text).ok_or_else(|| Error::Kernel(format!("the package lists do not describe {name}")))
}

/// The value of a single-line field in a Debian control stanza.
pub(super) fn field<'a>(stanza: &'a str, name: &str) -> Option<&'a str> {
    stanza.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::trim)
}

/// The first stanza of a package index.
pub(super) fn parse_stanza(text: &str) -> Option<IndexEntry> {
    let stanza = text.split("\n\n").next()?;
    let field = |name| field(stanza, name).map(str::to_owned);
    let depends = field("Depends").unwrap_or_default();
    Some(IndexEntry {
        name: field("Package")?,
        version: field("Version")?,
        sha256: field("SHA256")?,
        filename: field("Filename"),
        depends: depends
            .split(',')
            .filter_map(|dependency| dependency.split_whitespace().next())
            .map(str::to_owned)
            .collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_meta_package_names_its_kernel() {
        let text =
            "Package: meta\nVersion: 1\nDepends: linux-image-6 (= 1), kmod | other\nSHA256: ab\n\nPackage: old\n";
        let entry = parse_stanza(text).expect("a stanza");
        assert_eq!(entry.depends, ["linux-image-6", "kmod"]);
        assert_eq!((entry.name.as_str(), entry.version.as_str(), entry.sha256.as_str()), ("meta", "1", "ab"));
        assert_eq!(parse_stanza("Package: x\nVersion: 1\n"), None, "without a hash there is nothing to check");
        assert_eq!(parse_stanza(""), None);
    }

    #[test]
    fn a_split_kernel_is_resolved_to_its_parts() {
        let find = |name: &str| {
            let depends = match name {
                "meta" => "linux-base-meta (= 1), linux-image-7 (= 1), linux-modules-meta (= 1)",
                "linux-image-7" => "dracut | other, linux-base (>= 4), linux-base-7, linux-binary-7, linux-modules-7",
                _ => "",
            };
            Ok(parse_stanza(&format!("Package: {name}\nVersion: 1\nDepends: {depends}\nSHA256: 0")).expect("a stanza"))
        };
        let package =
            KernelPackages::resolve("meta", find).unwrap().download(|entry| Ok((&entry.name).into())).unwrap();
        assert_eq!(package.name, "linux-image-7");
        assert_eq!(
            package.files,
            ["linux-image-7", "linux-base-7", "linux-binary-7", "linux-modules-7"].map(Path::new)
        );
    }
}
