//! Deploys several apps together, as the *services* of a *project*.

mod spec;

pub use crate::image_defaults::is_database_port;
pub use spec::*;
