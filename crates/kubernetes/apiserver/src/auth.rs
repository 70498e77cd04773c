//! Authenticators and authorizers. Both read objects through [`Reader`](crate::storage::Reader).
//!
//! The filters apply them to every request. The review endpoints and CEL admission policies also query them.

pub(crate) mod authentication;
pub(crate) mod author;
pub(crate) mod authorization;
pub(crate) mod members;
pub(crate) mod workspaces;
