//! Label and field selectors.

mod fields;
mod labels;
mod lexer;
mod nodes;
#[cfg(test)]
mod tests;

pub use fields::{FieldRequirement, FieldSelector};
pub use labels::{LabelSelector, Labels, Operator, Requirement};
pub use nodes::allows_node;
