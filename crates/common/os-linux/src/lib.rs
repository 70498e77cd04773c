//! The only crate with `unsafe`: Linux calls that the safe wrappers leave out.

pub mod child;
pub mod ext4;
pub mod isolation;
pub mod jail;
pub mod memory;
pub mod namespace;
pub mod passed;
pub mod process;
pub mod randomness;
pub mod socket_filter;
pub mod sparse;
pub mod termination;
pub mod tree;
pub mod turns;
