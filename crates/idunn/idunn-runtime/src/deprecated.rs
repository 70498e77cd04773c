//! Deprecated aliases of renamed items.

use crate::{AnswerError, AskError, Challenge, Disagreement, Evidence, Name, Presence, Service};
use std::io;
use std::os::unix::net::UnixStream;
use std::time::Duration;

/// The former name of [`MAX_REQUEST_BYTES`](crate::MAX_REQUEST_BYTES).
#[deprecated(note = "renamed to `MAX_REQUEST_BYTES`")]
pub const MOST_REQUEST_BYTES: usize = crate::MAX_REQUEST_BYTES;

/// The former name of [`MAX_RESPONSE_BYTES`](crate::MAX_RESPONSE_BYTES).
#[deprecated(note = "renamed to `MAX_RESPONSE_BYTES`")]
pub const MOST_ANSWER_BYTES: usize = crate::MAX_RESPONSE_BYTES;

#[doc(hidden)]
#[deprecated(note = "renamed to `request_presence`")]
pub fn ask(endpoint: &str, target: &Name, challenge: &Challenge, timeout: Duration) -> Result<Presence, AskError> {
    crate::request_presence(endpoint, target, challenge, timeout)
}

#[doc(hidden)]
#[deprecated(note = "renamed to `request_presence_over`")]
pub fn ask_over(
    connection: UnixStream,
    target: &Name,
    challenge: &Challenge,
    timeout: Duration,
) -> Result<Presence, AskError> {
    crate::request_presence_over(connection, target, challenge, timeout)
}

#[doc(hidden)]
#[deprecated(note = "renamed to `parse_response`")]
pub fn presence_of(target: &Name, nonce: &str, response: &[u8]) -> Result<Presence, AnswerError> {
    crate::parse_response(target, nonce, response)
}

impl Evidence<'_> {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `failed_checks`")]
    #[must_use]
    pub fn against(&self, presence: &Presence) -> Vec<Disagreement> {
        self.failed_checks(presence)
    }
}

impl Service {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `standalone`")]
    #[must_use]
    pub fn alone() -> Self {
        Self::standalone()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `serve_presence_socket`")]
    pub fn attend(&self) -> io::Result<()> {
        self.serve_presence_socket()
    }
}
