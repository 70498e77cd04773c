//! Guest tools: the programs that a bidder installs in a VM at the requester's demand.

use serde::{Deserialize, Serialize};

/// An empty file in this directory of the user data asks for the tool of the same name.
pub const REQUEST_DIRECTORY: &str = "/etc/socialweb-computer/guest-tools/";
/// The tool that every bidder has: the command line program of its own implementation.
pub const CLI: &str = "socialweb-computer";
/// The route of the guest control plane below which `SHA256/OFFSET` returns one chunk of a tool.
pub const DOWNLOAD_PATH: &str = "/v1/tools";
/// The size of every chunk but the last.
pub const CHUNK_BYTES: usize = 1 << 20;

const MAX_NAME_BYTES: usize = 63;

/// A tool that the guest downloads from its bidder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Download {
    /// The name in `/usr/local/bin`.
    pub name: String,
    /// The digest in lower-case hexadecimal.
    pub sha256: String,
    /// The size in bytes.
    pub size: u64,
}

impl Download {
    /// Describes a download.
    pub fn new(name: String, sha256: String, size: u64) -> Self {
        Self { name, sha256, size }
    }
}

/// Returns whether `name` has 1 to 63 lower-case letters, digits and hyphens, and does not start with a hyphen.
pub fn is_name(name: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&name.len())
        && !name.starts_with('-')
        && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
}
