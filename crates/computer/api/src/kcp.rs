//! The kinds of the kcp project's API groups.

pub mod apis;
