//! Entries that were read by their keys lately: what every request asks for is not looked up in the data file each
//! time.
//!
//! An entry here is what a read would find now, or nothing is here. So who writes forgets what it changes before it tells
//! anybody, and who reads leaves what it found only if nobody has written since it began. The same holds of the data file
//! as it is shown, which stays open for the next who looks for a key.

use super::read::Live;
use crate::Entry;
use bytes::Bytes;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// What one more entry takes besides its key and value, bytes.
const OVERHEAD: usize = 128;

/// Bounded by bytes: of two halves, the one that was filled first goes as a whole, but for what was read since.
pub(super) struct Familiar {
    half_bytes: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Counts writes.
    turn: Turn,
    /// Whether the data file is being changed, and nobody knows what a read of it would find.
    closed: bool,
    new: HashMap<Bytes, Option<Entry>>,
    old: HashMap<Bytes, Option<Entry>>,
    /// Bytes of `new`.
    bytes: usize,
    /// The entries of the data file, as it is shown.
    live: Option<Arc<Live>>,
}

/// When a read began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Turn(u64);

/// What is known of a key.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Known {
    /// Its entry, or that it has none.
    Entry(Option<Entry>),
    /// Nothing.
    Unknown(Turn),
}

/// While it lives nothing is familiar.
pub(super) struct Closed<'a>(&'a Familiar);

impl Familiar {
    /// Keeps about so many bytes.
    pub(super) fn new(max_bytes: usize) -> Self {
        Self { half_bytes: max_bytes / 2, state: Mutex::default() }
    }

    pub(super) fn get(&self, key: &[u8]) -> Known {
        let state = &mut *self.state();
        if let Some(entry) = state.new.get(key) {
            return Known::Entry(entry.clone());
        }
        if let Some((key, entry)) = state.old.remove_entry(key) {
            state.put(key, entry.clone(), self.half_bytes);
            return Known::Entry(entry);
        }
        Known::Unknown(state.turn)
    }

    /// Keeps what a read found that began in that turn.
    pub(super) fn put(&self, turn: Turn, key: &[u8], entry: Option<&Entry>) {
        let state = &mut *self.state();
        if turn == state.turn && !state.closed {
            state.put(Bytes::copy_from_slice(key), entry.cloned(), self.half_bytes);
        }
    }

    /// The entries of the data file, for who finds its key nowhere else; or when it begins to read them itself.
    pub(super) fn live(&self) -> Result<Arc<Live>, Turn> {
        let state = self.state();
        state.live.clone().ok_or(state.turn)
    }

    /// Keeps the entries of the data file that a read opened which began in that turn.
    pub(super) fn keep(&self, turn: Turn, live: Arc<Live>) {
        let state = &mut *self.state();
        if turn == state.turn && !state.closed {
            state.live = Some(live);
        }
    }

    /// Another state of the data file is shown. What is returned is to be dropped where nobody waits.
    pub(super) fn renew(&self) -> Option<Arc<Live>> {
        let state = &mut *self.state();
        state.turn.0 += 1;
        state.live.take()
    }

    /// Forgets what is changed.
    pub(super) fn forget<'a>(&self, keys: impl IntoIterator<Item = &'a Bytes>) {
        let state = &mut *self.state();
        state.turn.0 += 1;
        for key in keys {
            state.new.remove(key);
            state.old.remove(key);
        }
    }

    /// Forgets everything, and gives the memory back.
    pub(super) fn clear(&self) {
        let mut state = self.state();
        let old = std::mem::take(&mut *state);
        (state.turn, state.closed) = (Turn(old.turn.0 + 1), old.closed);
        drop(state);
    }

    /// Forgets everything until the data file is changed.
    pub(super) fn close(&self) -> Closed<'_> {
        self.state().closed = true;
        self.clear();
        Closed(self)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn put(&mut self, key: Bytes, entry: Option<Entry>, half_bytes: usize) {
        let bytes = OVERHEAD + key.len() + entry.as_ref().map_or(0, |entry| entry.value.len());
        // A large one would drive out many, and is read seldom.
        if bytes > half_bytes / 8 {
            return;
        }
        if self.bytes + bytes > half_bytes {
            self.old = std::mem::take(&mut self.new);
            self.bytes = 0;
        }
        self.bytes += bytes;
        self.new.insert(key, entry);
    }
}

impl Drop for Closed<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.turn.0 += 1;
        state.closed = false;
    }
}

#[cfg(test)]
mod tests {
    //! What is kept, and what never is.

    use super::*;
    use crate::Revision;

    fn entry(key: &str, value: &str) -> Entry {
        Entry {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            created: Revision(1),
            modified: Revision(1),
        }
    }

    fn turn(familiar: &Familiar, key: &str) -> Turn {
        match familiar.get(key.as_bytes()) {
            Known::Unknown(turn) => turn,
            Known::Entry(entry) => panic!("{key} is known: {entry:?}"),
        }
    }

    #[test]
    fn what_was_read_before_a_write_is_not_kept() {
        let familiar = Familiar::new(1 << 20);
        let before = turn(&familiar, "a");
        familiar.put(before, b"a", Some(&entry("a", "1")));
        familiar.put(before, b"b", None);
        assert_eq!(familiar.get(b"a"), Known::Entry(Some(entry("a", "1"))));
        assert_eq!(familiar.get(b"b"), Known::Entry(None));
        familiar.forget([&Bytes::from("a")]);
        assert_eq!(familiar.get(b"b"), Known::Entry(None));
        familiar.put(before, b"a", Some(&entry("a", "1")));
        assert_ne!(turn(&familiar, "a"), before);
    }

    #[test]
    fn nothing_is_kept_while_the_file_changes() {
        let familiar = Familiar::new(1 << 20);
        familiar.put(turn(&familiar, "a"), b"a", None);
        let closed = familiar.close();
        let during = turn(&familiar, "a");
        familiar.put(during, b"a", None);
        assert_eq!(turn(&familiar, "a"), during);
        drop(closed);
        familiar.put(during, b"a", None);
        familiar.put(turn(&familiar, "a"), b"a", Some(&entry("a", "2")));
        assert_eq!(familiar.get(b"a"), Known::Entry(Some(entry("a", "2"))));
        familiar.clear();
        turn(&familiar, "a");
    }

    #[test]
    fn what_is_read_again_outlives_the_rest() {
        let familiar = Familiar::new(64 << 10);
        let large = "x".repeat(10 << 10);
        familiar.put(turn(&familiar, "large"), b"large", Some(&entry("large", &large)));
        turn(&familiar, "large");
        familiar.put(turn(&familiar, "a"), b"a", None);
        for number in 0..10_000 {
            let key = format!("once-{number}");
            familiar.put(turn(&familiar, &key), key.as_bytes(), Some(&entry(&key, "value")));
            assert_eq!(familiar.get(b"a"), Known::Entry(None));
        }
        turn(&familiar, "once-0");
        let state = familiar.state();
        assert!(state.new.len() + state.old.len() < 1000, "{} and {}", state.new.len(), state.old.len());
    }
}
