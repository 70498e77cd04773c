//! The message texts of the image service that node agents read. An agent can be of another release than its server,
//! so the texts must not change.

/// Starts the message of a failed pull that can succeed later without any change.
pub const TEMPORARY_FAILURE_PREFIX: &str = "temporary failure: ";

/// Returns the cause in the message of a failed pull, if the failure is temporary.
pub fn temporary_cause(message: &str) -> Option<&str> {
    message.strip_prefix(TEMPORARY_FAILURE_PREFIX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Error;
    use node_api::wire_messages::{ImageFailure, image_failure};

    #[test]
    fn a_temporary_failure_keeps_its_prefix() {
        assert_eq!(temporary_cause("temporary failure: cannot talk to r.test"), Some("cannot talk to r.test"));
        assert_eq!(temporary_cause("r.test/app:1: not found"), None);
    }

    #[test]
    fn the_server_recognises_each_permanent_failure() {
        for (error, expected) in [
            (Error::Reference("A".into()), Some(ImageFailure::InvalidName)),
            (Error::NotFound { reference: "app:1".into() }, Some(ImageFailure::NotFound)),
            (Error::Denied { host: "r.test".into() }, Some(ImageFailure::Denied)),
            (Error::NotPresent("app:1".into()), Some(ImageFailure::NotPresent)),
            (Error::Forbidden { host: "r.test".into() }, Some(ImageFailure::ForbiddenRegistry)),
            (Error::Status { host: "r.test".into(), status: 503 }, None),
        ] {
            assert_eq!(image_failure(&error.to_string()), expected, "{error}");
        }
    }
}
