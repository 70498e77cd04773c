//! Prepares the files that microVMs boot: the nodes' kernel and initramfs, and the [`GuestImage`] and tools drive of
//! plain VMs. It starts no VM.
//!
//! Programs use the re-exports in `microvm`, which shares this crate's [`Error`]. Log events have targets below
//! `microvm`, so that one filter selects both crates.

mod cache;
mod error;
mod file_system;
pub mod files;
mod guest_image;
pub mod initramfs;
pub mod kernel;
pub mod program;
pub mod tools_drive;

use node_api::Architecture;

pub use cache::CacheOptions;
pub use error::Error;
pub use guest_image::{DebianImageOptions, GuestImage};
pub use guest_image::{FileVersion, VerifiedFile};
pub use kernel::{KernelMirror, KernelSource, RefreshedKernel};
