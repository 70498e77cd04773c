//! Building blocks for [`Store`](crate::Store) drivers in other crates.
//!
//! A driver checks transactions with [`validate`], publishes committed ones to a [`Hub`], and serves each watch with a
//! [`Watch`] over that hub and its [`ChangeLog`].

pub use crate::validate::{Limits, validate};
pub use crate::watch::{ChangeLog, Chunk, Event, Hub, Watch};
