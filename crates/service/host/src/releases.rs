//! The executables of an installation. Each is in a directory that is named after its SHA-256.

use crate::error::{Error, Result};
use crate::layout::{PROGRAM, ServiceLayout};
use crate::{downloads, files};
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use runtime::IoContext;
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::{fmt, io};

const AGENT_PROGRAM: &str = "socialweb-node";

/// A SHA-256 digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Sha256([u8; 32]);

impl Sha256 {
    pub(crate) fn of_file(path: &Path) -> io::Result<Self> {
        supervision::digest::sha256(File::open(path)?).map(Self)
    }
}

impl FromStr for Sha256 {
    type Err = &'static str;

    fn from_str(text: &str) -> std::result::Result<Self, Self::Err> {
        let text = text.trim();
        let bytes = HEXLOWER_PERMISSIVE.decode(text.strip_prefix("sha256:").unwrap_or(text).as_bytes()).ok();
        let digest = bytes.and_then(|bytes| bytes.try_into().ok());
        digest.map(Self).ok_or("expected 64 hexadecimal digits, the first word that `sha256sum FILE` prints")
    }
}

impl TryFrom<String> for Sha256 {
    type Error = &'static str;

    fn try_from(text: String) -> std::result::Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Sha256> for String {
    fn from(digest: Sha256) -> Self {
        digest.to_string()
    }
}

impl fmt::Display for Sha256 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&HEXLOWER.encode(&self.0))
    }
}

/// The description that an executable prints for `service run --check`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BuildInfo {
    /// The version of the program.
    pub version: String,
    /// The format in which it writes the state directory. It reads this format and all earlier ones.
    pub state_format: u32,
}

/// An installed executable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// The digest of the file.
    pub sha256: Sha256,
    /// Its version and state format.
    #[serde(flatten)]
    pub build: BuildInfo,
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({:.12})", self.build.version, self.sha256)
    }
}

pub(crate) fn executable(layout: &ServiceLayout, digest: Sha256) -> PathBuf {
    layout.releases_dir().join(digest.to_string()).join(PROGRAM)
}

/// Whether a release's file exists and has its digest.
pub(crate) fn is_intact(layout: &ServiceLayout, digest: Sha256) -> bool {
    Sha256::of_file(&executable(layout, digest)).is_ok_and(|actual| actual == digest)
}

/// Copies an executable into the installation, and returns its digest. It hashes the copy, which other users cannot
/// change afterwards.
pub(crate) fn add(layout: &ServiceLayout, source: &Path, expected: Option<Sha256>) -> Result<Sha256> {
    if !source.metadata().path_context("read", source)?.is_file() {
        return Err(Error::Refused(format!("{} is not a file; pass the {PROGRAM} executable", source.display())));
    }
    files::create_directory(&layout.releases_dir(), 0o755)?;
    let staged = layout.releases_dir().join("staged");
    files::write_new(&staged, File::open(source).path_context("read", source)?, 0o755)?;
    let digest = Sha256::of_file(&staged).path_context("read", &staged)?;
    if let Some(expected) = expected.filter(|expected| *expected != digest) {
        files::remove(&staged)?;
        return Err(Error::Refused(format!(
            "{} has the SHA-256 {digest}, not {expected}. Download it again, and pass the digest of the executable, \
             not of its archive. Nothing was changed",
            source.display()
        )));
    }
    files::create_directory(&layout.releases_dir().join(digest.to_string()), 0o755)?;
    add_agent(source, &executable(layout, digest))?;
    downloads::add(source, &executable(layout, digest))?;
    files::rename(&staged, &executable(layout, digest))?;
    Ok(digest)
}

/// Copies the node agent that is beside `source`, where a build without an embedded agent looks for it.
fn add_agent(source: &Path, installed: &Path) -> Result<()> {
    let agent = source.canonicalize().map(|source| source.with_file_name(AGENT_PROGRAM));
    let Some(agent) = agent.ok().filter(|agent| agent.is_file()) else { return Ok(()) };
    let target = installed.with_file_name(AGENT_PROGRAM);
    let staged = files::staging_path(&target);
    // No digest covers the file, and the caller is root. A link could name a file that only root may read.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let Ok(content) = rustix::fs::open(&agent, flags, Mode::empty()) else { return Ok(()) };
    files::write_new(&staged, File::from(content), 0o755)?;
    files::rename(&staged, &target)
}

/// Makes a release the one that the service manager starts.
pub(crate) fn select(layout: &ServiceLayout, digest: Sha256) -> Result<()> {
    files::replace_link(&layout.current_link(), &Path::new("releases").join(digest.to_string()))
}

/// Returns the release that the service manager starts.
pub(crate) fn selected(layout: &ServiceLayout) -> Option<Sha256> {
    fs::read_link(layout.current_link()).ok()?.file_name()?.to_str()?.parse().ok()
}

/// Removes all releases except those in `keep`. A process that still runs a removed one is not affected.
pub(crate) fn prune(layout: &ServiceLayout, keep: &[Sha256]) -> Result<()> {
    let directory = layout.releases_dir();
    for entry in fs::read_dir(&directory).path_context("list", &directory)? {
        let entry = entry.path_context("list", &directory)?;
        if !keep.iter().any(|digest| entry.file_name() == digest.to_string().as_str()) {
            files::remove(&entry.path())?;
        }
    }
    Ok(())
}
