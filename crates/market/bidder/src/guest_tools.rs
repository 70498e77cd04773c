//! Verifies the programs that the operator has pinned, and serves them to guests.
//!
//! The files stay open, so replacing or deleting one has no effect before a restart. A guest downloads a tool in
//! chunks, because the guest control plane limits the duration of a connection.

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use data_encoding::HEXLOWER;
use market_protocol::guest_tools::{CHUNK_BYTES, CLI, DOWNLOAD_PATH, Download, is_name};
use ring::digest::{Context, SHA256};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::SystemTime;

/// Every VM gets these programs from the bidder's own executable.
const RESERVED_NAMES: [&str; 2] = ["socialweb-guest-agent", "dumbpipe"];

/// The reason that a guest tool cannot be pinned or served.
#[derive(Debug, thiserror::Error)]
pub enum GuestToolError {
    /// The text of a pin is malformed.
    #[error("{0}")]
    Syntax(&'static str),
    /// Two pins have the same name.
    #[error("the guest tool {0} is pinned twice")]
    Duplicate(String),
    /// The file cannot be read.
    #[error("cannot read {0}")]
    Unreadable(PathBuf, #[source] io::Error),
    /// The file has another digest.
    #[error("{0} has the SHA-256 digest {1}; check the file, and correct its pin")]
    Mismatch(PathBuf, String),
    /// A request names a tool without a pin.
    #[error("this bidder has no guest tool \"{0:.64}\"; its operator can pin one (CLI: --guest-tool)")]
    NotPinned(String),
    /// Another implementation's nested requester needs that implementation's program.
    #[error(
        "this nested requester needs its own implementation's {CLI}; the bidder's operator can pin it (CLI: \
         --guest-tool)"
    )]
    ForeignCli,
    /// The file was written after its verification.
    #[error("the guest tool {0} has changed since this bidder verified it; its operator must restart the bidder")]
    Modified(String),
}

/// The pin of a program, which is parsed from `NAME=PATH#SHA256`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuestTool {
    name: String,
    path: PathBuf,
    sha256: String,
}

impl FromStr for GuestTool {
    type Err = GuestToolError;

    fn from_str(text: &str) -> Result<Self, GuestToolError> {
        use GuestToolError::Syntax;
        let (name, source) = text.split_once('=').ok_or(Syntax("expected NAME=PATH#SHA256"))?;
        let (path, digest) = source.rsplit_once('#').ok_or(Syntax("append # and the file's SHA-256 digest"))?;
        let sha256 = digest.trim_start_matches("sha256:").to_ascii_lowercase();
        if !is_name(name) {
            return Err(Syntax("the name must be 1 to 63 lower-case letters, digits and hyphens"));
        }
        if RESERVED_NAMES.contains(&name) {
            return Err(Syntax("every VM already has a program of this name"));
        }
        // An installed service has another working directory.
        if !path.starts_with('/') {
            return Err(Syntax("the path must be absolute"));
        }
        if !HEXLOWER.decode(sha256.as_bytes()).is_ok_and(|bytes| bytes.len() == SHA256.output_len()) {
            return Err(Syntax("the digest must be 64 hexadecimal digits, as sha256sum prints them"));
        }
        Ok(Self { name: name.into(), path: path.into(), sha256 })
    }
}

#[derive(Debug)]
struct OpenTool {
    download: Download,
    file: File,
    modified: SystemTime,
}

impl OpenTool {
    /// Opens the file, and computes its actual digest.
    fn open(pin: &GuestTool) -> io::Result<Self> {
        // Opening a FIFO would block.
        if !pin.path.metadata()?.is_file() {
            return Err(io::Error::other("it is not a regular file"));
        }
        let file = File::open(&pin.path)?;
        let metadata = file.metadata()?;
        let mut digest = Context::new(&SHA256);
        for offset in (0..metadata.len()).step_by(CHUNK_BYTES) {
            digest.update(&read_chunk(&file, metadata.len(), offset)?);
        }
        let download = Download::new(pin.name.clone(), HEXLOWER.encode(digest.finish().as_ref()), metadata.len());
        Ok(Self { download, file, modified: metadata.modified()? })
    }

    fn is_unmodified(&self) -> bool {
        self.file.metadata().is_ok_and(|metadata| {
            metadata.len() == self.download.size && metadata.modified().ok() == Some(self.modified)
        })
    }
}

fn read_chunk(file: &File, size: u64, offset: u64) -> io::Result<Vec<u8>> {
    let remaining = usize::try_from(size.saturating_sub(offset)).unwrap_or(usize::MAX);
    let mut chunk = vec![0; remaining.min(CHUNK_BYTES)];
    file.read_exact_at(&mut chunk, offset)?;
    Ok(chunk)
}

/// The verified guest tools of a bidder.
#[derive(Clone, Debug, Default)]
pub struct GuestTools(BTreeMap<String, Arc<OpenTool>>);

impl GuestTools {
    /// Reads each file, and compares it with its pin. This function blocks.
    pub fn verify(pins: &[GuestTool]) -> Result<Self, GuestToolError> {
        let mut tools = BTreeMap::new();
        for pin in pins {
            if tools.contains_key(&pin.name) {
                return Err(GuestToolError::Duplicate(pin.name.clone()));
            }
            let tool = OpenTool::open(pin).map_err(|error| GuestToolError::Unreadable(pin.path.clone(), error))?;
            if tool.download.sha256 != pin.sha256 {
                return Err(GuestToolError::Mismatch(pin.path.clone(), tool.download.sha256));
            }
            tools.insert(pin.name.clone(), Arc::new(tool));
        }
        Ok(Self(tools))
    }

    /// Describes a tool for a guest. The error is sent to the requester, so it names no path.
    pub(crate) fn find(&self, name: &str) -> Result<Download, GuestToolError> {
        match self.0.get(name) {
            Some(tool) if tool.is_unmodified() => Ok(tool.download.clone()),
            Some(_) => Err(GuestToolError::Modified(name.into())),
            None if name == CLI => Err(GuestToolError::ForeignCli),
            None => Err(GuestToolError::NotPinned(name.into())),
        }
    }

    /// Returns the route for downloads. It needs no login, because every guest may ask for every tool.
    pub(crate) fn router(&self) -> Router {
        Router::new().route(&format!("{DOWNLOAD_PATH}/{{sha256}}/{{offset}}"), get(serve)).with_state(self.clone())
    }
}

async fn serve(
    State(tools): State<GuestTools>,
    Path((sha256, offset)): Path<(String, u64)>,
) -> Result<Vec<u8>, (StatusCode, &'static str)> {
    let tool = tools.0.into_values().find(|tool| tool.download.sha256 == sha256);
    let tool = tool.ok_or((StatusCode::NOT_FOUND, "no guest tool has this digest"))?;
    match runtime::spawn_blocking(move || read_chunk(&tool.file, tool.download.size, offset)).await {
        Ok(Ok(chunk)) => Ok(chunk),
        _ => Err((StatusCode::SERVICE_UNAVAILABLE, "cannot read the guest tool")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tool_is_offered_only_while_it_matches_its_pin() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "program").unwrap();
        let path = file.path().display();
        let digest = HEXLOWER.encode(&atproto::sha256("program"));
        let verify = |text: &str| GuestTools::verify(&text.split(' ').map(str::parse).collect::<Result<Vec<_>, _>>()?);
        for (text, expected) in [
            (format!("{path}#{digest}"), "expected NAME="),
            (format!("gh={path}"), "append #"),
            (format!("../gh={path}#{digest}"), "the name must be"),
            (format!("dumbpipe={path}#{digest}"), "already has"),
            (format!("gh=gh#{digest}"), "must be absolute"),
            (format!("gh={path}#abcd"), "64 hexadecimal digits"),
            (format!("gh={path}.missing#{digest}"), "cannot read"),
            (format!("gh={path}#{}", "0".repeat(64)), digest.as_str()),
            (format!("gh={path}#{digest} gh={path}#{digest}"), "pinned twice"),
        ] {
            let error = verify(&text).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }

        let tools = verify(&format!("gh={path}#sha256:{}", digest.to_uppercase())).unwrap();
        assert_eq!(tools.find("gh").unwrap(), Download::new("gh".into(), digest, 7));
        std::fs::write(&file, "another program").unwrap();
        assert!(matches!(tools.find("gh"), Err(GuestToolError::Modified(_))));
    }
}
