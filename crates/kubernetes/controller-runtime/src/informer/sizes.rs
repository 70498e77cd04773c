//! Tracks how much of a cache belongs to each account, and isolates the accounts that hold much of it.
//!
//! A long reconcile needs a large input. The sizes are known before the first reconcile, also after a restart.

use crate::isolation::{ThreadLimiter, isolate};
use crate::{ObjectKey, owning_account};
use runtime::Shrink;
use std::collections::HashMap;

/// An account is isolated while its objects of one kind have this many bytes of JSON.
const ISOLATION_BYTES: usize = 1 << 20;
/// An object of this size isolates its account by itself, because work can be quadratic in the lists of an object.
const LARGE_OBJECT_BYTES: usize = 64 << 10;

/// Has no entries for the operator's clusters.
#[derive(Default)]
pub(super) struct Sizes {
    objects: HashMap<ObjectKey, usize>,
    accounts: HashMap<Box<str>, AccountSize>,
}

#[derive(Default)]
struct AccountSize {
    bytes: usize,
    isolation: Option<ThreadLimiter>,
}

impl Sizes {
    pub(super) fn is_large(&self, account: &str) -> bool {
        self.accounts.get(account).is_some_and(|size| size.isolation.is_some())
    }

    /// Records the length of an object's JSON. Zero removes the object.
    pub(super) fn set(&mut self, key: &ObjectKey, bytes: usize) {
        let Some(account) = owning_account(&key.cluster) else { return };
        let bytes = if bytes >= LARGE_OBJECT_BYTES { ISOLATION_BYTES } else { bytes };
        let previous = if bytes == 0 { self.objects.remove(key) } else { self.objects.insert(key.clone(), bytes) };
        let size = self.accounts.entry(account.into()).or_default();
        size.bytes = size.bytes + bytes - previous.unwrap_or(0);
        if size.bytes < ISOLATION_BYTES {
            size.isolation = None;
        } else if size.isolation.is_none() {
            size.isolation = Some(isolate(account));
        }
        if size.bytes == 0 {
            self.accounts.remove(account);
        }
        self.objects.shrink_if_sparse();
        self.accounts.shrink_if_sparse();
    }
}
