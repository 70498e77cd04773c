//! Refuses the growth of clients' objects while the store's disk is nearly full.
//!
//! The operator account has no limit on stored objects. Without this rule, one of its tokens could use up the space
//! that the controllers and nodes of all clusters need for their writes.

use super::Registry;
use crate::auth::author::Author;
use crate::storage::Target;
use apimachinery::status::ApiError;
use serde_json::Value;

/// An update may always add this much, so that a client can still stop a cluster, scale a workload or renew a Lease.
const SMALL_UPDATE_BYTES: usize = 4096;

impl Registry {
    /// Sets the function that tells whether the store's disk is nearly full. It is called for each write of a client.
    pub fn set_disk_check(&self, is_nearly_full: impl Fn() -> bool + Send + Sync + 'static) {
        self.storage().set_disk_check(Box::new(is_nearly_full));
    }

    /// Fails if the disk is nearly full, and a client creates an object or makes one much larger.
    pub(super) fn check_growth(
        &self,
        target: &Target<'_>,
        author: Author,
        old: Option<&Value>,
        new: &Value,
    ) -> Result<(), ApiError> {
        // The gateway creates its clients' clusters with the identity of a controller.
        let resource = target.kind.resource();
        let is_new_cluster = old.is_none() && resource.group == api::GROUP && resource.resource == "clusters";
        if !is_new_cluster && !matches!(author, Author::Outside | Author::Pod) {
            return Ok(());
        }
        let Err(refusal) = self.check_disk_reserve() else { return Ok(()) };
        let json_bytes = |object: &Value| object.to_string().len();
        match old {
            Some(old) if json_bytes(new) <= json_bytes(old) + SMALL_UPDATE_BYTES => Ok(()),
            _ => Err(refusal),
        }
    }

    /// Fails if the disk is nearly full.
    pub(super) fn check_disk_reserve(&self) -> Result<(), ApiError> {
        if self.storage().is_disk_nearly_full() {
            let message = "the server's disk is nearly full, so it stores no new objects; delete a cluster, a volume \
                           or an image, or ask the operator to free space";
            return Err(ApiError::new(507, "InsufficientStorage", message));
        }
        Ok(())
    }
}
