//! The two TOML files that configure a service or static site.
//!
//! The repository's [`recipe`] requests resources, and the host's [`binding`] grants them. [`admission`] checks that
//! the two match and combines them into a [`plan`].

pub mod admission;
pub mod binding;
pub(crate) mod bindings;
pub(crate) mod declarations;
pub mod document;
pub(crate) mod environment_file;
pub mod plan;
pub(crate) mod recipe;
pub(crate) mod schedule;
