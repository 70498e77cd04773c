//! The failure to get the image of a container.

use controller_runtime::ClientError;
use oci::wire_messages;
use runtime::{BoxError, error_chain};

/// An image cannot be found or pulled.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PullError {
    /// The pull can succeed later without any change.
    #[error("temporary failure: {0}")]
    Temporary(String),
    /// Any other failure.
    #[error("{0}")]
    Other(String),
}

impl PullError {
    /// Converts the message of a pull that has failed on the host.
    pub(super) fn from_host(message: &str) -> Self {
        match wire_messages::temporary_cause(message) {
            Some(cause) => Self::Temporary(cause.to_owned()),
            None => Self::Other(message.to_owned()),
        }
    }

    /// Converts an error of the image manager. It is temporary if the host's image service is unreachable or busy.
    pub(crate) fn from_manager(error: BoxError) -> Self {
        let error = match error.downcast::<Self>() {
            Ok(error) => return *error,
            Err(error) => error,
        };
        let is_temporary = match error.downcast_ref::<ClientError>() {
            Some(ClientError::Transport { .. } | ClientError::Timeout { .. }) => true,
            Some(ClientError::Api(status)) => matches!(status.code, 429 | 502..=504),
            _ => false,
        };
        let cause = error_chain(&*error);
        if is_temporary { Self::Temporary(cause) } else { Self::Other(cause) }
    }

    /// The reason of the waiting container. `RegistryUnavailable` stays during the back-off, so that a release can tell
    /// it from a refusal.
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::Temporary(_) => "RegistryUnavailable",
            Self::Other(_) => "ErrImagePull",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_on_the_host_keeps_its_message_and_gets_a_reason() {
        for (message, reason) in [
            ("temporary failure: cannot talk to r.test", "RegistryUnavailable"),
            ("r.test/app:1: not found", "ErrImagePull"),
        ] {
            let error = PullError::from_manager(PullError::from_host(message).into());
            assert_eq!(error.to_string(), message);
            assert_eq!(error.reason(), reason);
        }
        assert_eq!(PullError::from_manager("temporary failure: other text".into()).reason(), "ErrImagePull");
    }
}
