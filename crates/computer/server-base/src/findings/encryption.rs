//! Checks that the embedded store is encrypted with its primary key. A server starts without that if the disk is too
//! full to rewrite the store.

use super::{Checks, Finding};
use std::path::Path;
use vault::KeyStatus;

const CHECK: &str = "encryption";

impl Checks {
    /// Adds the check of the embedded store in `state_dir`, which must be open.
    pub fn register_encryption(&self, state_dir: &Path, key_file: Option<&Path>) {
        self.register_with(CHECK, crate::encryption::settings(state_dir, key_file), |encryption| async move {
            let read_status = async { anyhow::Ok(runtime::spawn_blocking(move || encryption.status()).await??) };
            match read_status.await {
                Ok(status) => Vec::from_iter(judge(&status)),
                Err(error) => vec![Finding::unknown(CHECK, format!("{error:#}"), "see `admin key status`")],
            }
        });
    }
}

fn judge(status: &KeyStatus) -> Option<Finding> {
    let fix = "make sure that the disk has twice the size of store.redb free, and restart the server";
    let Some(store_key) = &status.store_key else {
        return Some(Finding::error(CHECK, "the store is not encrypted", fix));
    };
    if status.keys.last() == Some(store_key) {
        return None;
    }
    Some(Finding::warning(CHECK, format!("the store is still encrypted with the earlier key {store_key}"), fix))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::findings::Severity;

    #[test]
    fn a_store_without_the_primary_key_is_reported() {
        for (store_key, expected) in
            [(None, Some(Severity::Error)), (Some("old"), Some(Severity::Warning)), (Some("new"), None)]
        {
            let keys = vec!["old".to_owned(), "new".to_owned()];
            let status = KeyStatus { store_key: store_key.map(str::to_owned), keys };
            assert_eq!(judge(&status).map(|finding| finding.severity), expected);
        }
    }
}
