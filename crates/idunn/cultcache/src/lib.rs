//! CultCache files: typed records in one small file that is replaced whole, by compare-and-swap, and never half.
//!
//! ```text
//! let file = File::new("/var/lib/lantern/state.cc", Options::default());
//! let snapshot = file.read()?;                       // takes no lock; a missing file has no records
//! let mut change = snapshot.change();
//! change.put("lamp", &Lamp { lit: true })?;          // replaces what the snapshot holds, and nothing newer
//! let snapshot = file.commit(change)?;               // durable, or nothing changed
//! ```
//!
//! A record that this program cannot read stays in the file as it is, through every change of others.

mod change;
mod file;
mod format;
mod lock;
mod record;
mod replace;
mod snapshot;

pub use change::{Change, ChangeError};
pub use file::{CommitError, File, Options, ReadError, Recovery};
pub use format::{FormatError, Id};
pub use lock::{Lock, LockError};
pub use record::{DecodeError, EncodeError, Record, Stored, decode, encode};
pub use snapshot::{Listing, Snapshot, Unreadable};
