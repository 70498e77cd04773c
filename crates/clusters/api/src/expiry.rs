//! The time at which a temporary cluster, such as the preview of a pull request, is deleted.

use crate::Cluster;
use jiff::Timestamp;

/// The annotation of a `Cluster` with its expiry, in RFC 3339 format. A copy of the cluster does not have it.
pub const EXPIRES_AT_ANNOTATION: &str = "socialweb.computer/expires-at";
/// The annotation of a `Cluster` that a pipeline's token has created for tests, with the IDs of its rule and of itself.
pub const TEST_TOKEN_ANNOTATION: &str = "socialweb.computer/test-token";

impl Cluster {
    /// The value of [`TEST_TOKEN_ANNOTATION`].
    pub fn test_token(&self) -> Option<&str> {
        self.metadata.annotations.as_ref()?.get(TEST_TOKEN_ANNOTATION).map(String::as_str)
    }

    /// The time at which the server deletes the cluster with its data. An invalid annotation deletes nothing.
    pub fn expires_at(&self) -> Option<Timestamp> {
        self.metadata.annotations.as_ref()?.get(EXPIRES_AT_ANNOTATION)?.parse().ok()
    }

    /// Whether the cluster has an expiry or is for tests. The server keeps nothing of it after its deletion.
    pub fn is_temporary(&self) -> bool {
        self.expires_at().is_some() || self.test_token().is_some()
    }
}
