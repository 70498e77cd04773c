//! Helpers for defaulting, validation and table columns that several API groups share.

pub(super) mod columns;
pub(super) mod errors;
pub(super) mod load_balancer;
pub(super) mod names;
pub(super) mod node_selector;
pub(super) mod quantities;
pub(super) mod value;
