//! CultCache files: typed records in one small file that is replaced atomically, with compare-and-swap semantics.
//!
//! ```text
//! let file = File::new("/var/lib/lantern/state.cc", Options::default());
//! let snapshot = file.read()?;                       // takes no lock; a missing file has no records
//! let mut change = snapshot.change();
//! change.put("lamp", &Lamp { lit: true })?;          // conflicts if the record changed since the snapshot
//! let snapshot = file.commit(change)?;               // atomic and durable
//! ```
//!
//! Records that this program cannot decode are preserved when other records change.

mod change;
mod file;
mod format;
mod lock;
mod record;
mod replace;
mod snapshot;

pub use change::{Change, ChangeError};
pub use file::{CommitError, File, Options, ReadError, Recovery};
pub use format::{FormatError, Id, encode_file};
pub use lock::{Lock, LockError};
pub use record::{DecodeError, EncodeError, Record, Stored, decode, encode};
pub use snapshot::{Listing, Snapshot, Unreadable};
