//! Expressions that users write about objects, and the types that schemas give them.

mod compiler;
mod conditions;
mod costs;
mod inputs;
mod request;
mod rules;
#[cfg(test)]
mod tests;
mod types;
mod wording;

pub(crate) use compiler::{BUDGET, Compiler, Composed, Expression, Failure, Purpose, Scene};
pub(crate) use conditions::Conditions;
pub(crate) use inputs::Inputs;
pub(crate) use request::{CONFIGURATION, PATCHES, Scope};
pub(crate) use rules::{SchemaRules, check_definition};
pub(crate) use types::type_of_kind;
