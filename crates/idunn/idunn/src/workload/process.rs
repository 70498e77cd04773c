//! The process driver: runs services where no systemd does, behind walls of our own.
//!
//! Each instance has a keeper, a small process that started it, takes its output, sees its end and writes it down. The
//! keeper is the first process of a process namespace, so whatever ends it ends the whole instance. It belongs to
//! nobody: the daemon may be killed or replaced, and finds its instances again by their directories.

mod driver;
mod keeper;
mod output;
mod records;
mod walls;

pub use driver::{Options, Processes};
pub use keeper::{KEEPER, keep};
