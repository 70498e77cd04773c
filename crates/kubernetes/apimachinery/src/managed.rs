//! Server-side apply and field ownership (`metadata.managedFields`).

mod atomics;
mod compare;
mod element;
mod entries;
mod fields;
mod fields_v1;
mod merge;
mod set;
mod shape;
#[cfg(test)]
mod tests;
mod updater;

pub use atomics::atomics;
pub use compare::{Comparison, compare};
pub use element::Element;
pub use entries::{Entry, ManagedFields, Manager, Operation};
pub use fields::fields_of;
pub use merge::merge;
pub use set::FieldSet;
pub use updater::{Applied, ApplyError, Conflicts, Write};
