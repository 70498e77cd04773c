//! General-purpose helpers.

pub(crate) mod atomic_file;
pub(crate) mod http;
pub(crate) mod parallel;
pub(crate) mod text;
