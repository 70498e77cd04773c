//! Prepares the files that microVMs boot: the nodes' kernel and initramfs, and the [`GuestImage`] and tools drive of
//! plain VMs. It starts no VM.
//!
//! Programs use the re-exports in `microvm`, which shares this crate's [`Error`]. Log events have targets below
//! `microvm`, so that one filter selects both crates.

mod cache;
mod error;
mod file_system;
#[doc(hidden)]
pub mod files;
mod guest_image;
#[doc(hidden)]
pub mod initramfs;
#[doc(hidden)]
pub mod kernel;
#[doc(hidden)]
pub mod program;
#[doc(hidden)]
pub mod tools_drive;

use node_api::Architecture;

#[doc(hidden)]
pub use cache::CacheOptions;
pub use error::Error;
pub use guest_image::{DebianImageOptions, GuestImage};
#[doc(hidden)]
pub use guest_image::{FileVersion, VerifiedFile};
pub use kernel::{KernelMirror, KernelSource, RefreshedKernel};
