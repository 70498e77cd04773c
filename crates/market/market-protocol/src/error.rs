//! The protocol's errors and their XRPC form.

use crate::wire_messages;
use serde::{Deserialize, Serialize};

/// Messages can quote a peer's input and are stored, so they are truncated.
const MAX_MESSAGE_CHARS: usize = 512;

/// A result with a protocol [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The category of an [`Error`]. Serializes as the XRPC error name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErrorKind {
    /// A message or record is malformed, too large, missing or incorrectly signed.
    InvalidRequest,
    /// The message's author is not a party to the contract, or a policy denies the contract.
    Forbidden,
    /// The RFP or the bid has expired or is already decided.
    #[serde(rename = "RFPClosed")]
    RfpClosed,
    /// The bidder has too little free capacity.
    CapacityExceeded,
    /// The bidder cannot run this kind of VM.
    Unservable,
    /// The bidder's operator has suspended bidding.
    Suspended,
    /// A server could not be reached. This is the only retryable kind.
    Unavailable,
}

impl ErrorKind {
    /// Creates an error of this kind.
    pub fn error(self, message: impl ToString) -> Error {
        Error { kind: self, message: message.to_string().chars().take(MAX_MESSAGE_CHARS).collect() }
    }

    /// Returns the HTTP status code.
    pub fn status(self) -> u16 {
        match self {
            Self::InvalidRequest | Self::Unservable => 400,
            Self::Forbidden => 403,
            Self::RfpClosed | Self::CapacityExceeded => 409,
            Self::Suspended | Self::Unavailable => 503,
        }
    }
}

/// A rejection or failure. Serializes as an XRPC error body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// The category.
    #[serde(rename = "error")]
    pub kind: ErrorKind,
    /// The cause.
    pub message: String,
}

impl Error {
    /// Creates the retryable error of a call that failed on the caller's side, for example at its own PDS.
    pub fn unsent(cause: impl std::fmt::Display) -> Self {
        ErrorKind::Unavailable.error(wire_messages::unsent(cause))
    }

    /// Returns whether a call failed on the caller's side, so that the peer is not at fault.
    pub fn is_unsent(&self) -> bool {
        self.is_retryable() && wire_messages::is_unsent(&self.message)
    }

    /// Returns whether the same operation may succeed later.
    pub fn is_retryable(&self) -> bool {
        self.kind == ErrorKind::Unavailable
    }
}

pub(crate) fn invalid(message: impl ToString) -> Error {
    ErrorKind::InvalidRequest.error(message)
}

/// Returns early with an error of the given kind unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $kind:ident, $($message:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err($crate::ErrorKind::$kind.error(format!($($message)+)));
        }
    };
}
pub(crate) use ensure;
