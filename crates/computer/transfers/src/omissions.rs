//! Remembers which files the recent backups lack, until their clients ask.
//!
//! The list is complete only at the end of a download, and the copy in the archive is encrypted. A client therefore
//! names its backup with a random ID, and makes a second request.

use backup::server::Omission;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

const MAX_BACKUPS: usize = 16;

type Lists = VecDeque<(String, Vec<Omission>)>;

/// Clones share the same state.
#[derive(Clone, Default)]
pub(super) struct RecentOmissions(Arc<Mutex<Lists>>);

impl RecentOmissions {
    /// Starts an empty list, and returns the function that adds to it.
    pub(super) fn start(&self, id: &str) -> impl FnMut(Omission) + Send + use<> {
        let mut lists = self.0.lock();
        lists.truncate(MAX_BACKUPS - 1);
        lists.push_front((id.to_owned(), Vec::new()));
        let (shared, id) = (self.0.clone(), id.to_owned());
        move |omission| {
            let mut lists = shared.lock();
            if let Some((_, omissions)) = lists.iter_mut().find(|(other, _)| *other == id) {
                omissions.push(omission);
            }
        }
    }

    pub(super) fn get(&self, id: &str) -> Option<Vec<Omission>> {
        let lists = self.0.lock();
        lists.iter().find(|(other, _)| other == id).map(|(_, omissions)| omissions.clone())
    }
}
