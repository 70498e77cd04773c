//! Divides the capacity of a work queue between accounts.

use runtime::Shrink;
use std::collections::HashMap;

/// An account gets another key only while the free capacity is more than this multiple of the keys that it holds. One
/// account thus gets a fifth of an empty queue, and leaves room for the next.
const FREE_KEYS_PER_HELD_KEY: usize = 4;

/// The number of keys of each account. The operator's keys are under the empty name.
pub(super) struct Shares {
    free: usize,
    held: HashMap<Box<str>, usize>,
}

impl Shares {
    pub(super) fn new(capacity: usize) -> Self {
        Self { free: capacity, held: HashMap::new() }
    }

    /// Counts a new key. Returns `false` if the account has no room for it. The operator may use all free capacity.
    pub(super) fn acquire(&mut self, account: &str) -> bool {
        let held = self.held.get_mut(account);
        let held_count = held.as_deref().copied().filter(|_| !account.is_empty()).unwrap_or(0);
        if self.free <= held_count.saturating_mul(FREE_KEYS_PER_HELD_KEY) {
            return false;
        }
        self.free -= 1;
        match held {
            Some(held) => *held += 1,
            None => _ = self.held.insert(account.into(), 1),
        }
        true
    }

    pub(super) fn release(&mut self, account: &str) {
        let Some(held) = self.held.get_mut(account) else { return };
        self.free += 1;
        *held -= 1;
        if *held == 0 {
            self.held.remove(account);
            self.held.shrink_if_sparse();
        }
    }
}
