//! The message texts in the errors of snapshots that the controllers read back. These errors have no reason, and are
//! stored, so the texts must not change.

use node_api::volume::DRIVER;

const COPY_FAILURE_PREFIX: &str = "cannot copy the source: ";

/// Returns the message for a copy that has failed.
pub(crate) fn copy_failure(cause: &str) -> String {
    format!("{COPY_FAILURE_PREFIX}{cause}")
}

pub(crate) fn is_copy_failure(message: &str) -> bool {
    message.starts_with(COPY_FAILURE_PREFIX)
}

/// Returns the error of a VolumeSnapshot, with a prefix that distinguishes it from that of another controller.
pub(crate) fn own_error(cause: &str) -> String {
    format!("{DRIVER}: {cause}")
}

pub(crate) fn is_own_error(message: &str) -> bool {
    message.starts_with(DRIVER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_errors_keep_their_texts() {
        assert_eq!(copy_failure("no space"), "cannot copy the source: no space");
        assert_eq!(own_error("no class"), "disk.socialweb.computer: no class");
        assert!(is_copy_failure(&copy_failure("no space")) && !is_copy_failure("no space"));
        assert!(is_own_error(&own_error("no class")) && !is_own_error("no class"));
    }
}
